//! Validates revocations, which also remove a revoked agent, and revokes the keys of agents that have departed.

use super::verdict::{Pending, Verdict, change, check, rejected, unix_time, write};
use crate::machine::access::{AccessChange, AccessCommand, AccessTable, Credential, Field, Rejection, Revocation};
use crate::node::failures::not_applied;
use crate::node::group::Group;
use quorate_protocol::access::{AccessResponse, RevokeTarget, Revoked};
use quorate_protocol::api::Code;
use quorate_protocol::limits::printable;
use quorate_raft::{Mono, NodeId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum length of each list of credentials in a response.
const LISTED_MAX: usize = 1_000;
/// How long a departed agent that is still connected may take to learn of its removal, and to announce it by gossip.
const DEPARTURE_GRACE: Duration = Duration::from_secs(3);
/// Below feature level 10, a clock that was ahead may have removed the row of a certificate that is still valid.
const UNKNOWN_HINT: &str = "`quorate access list` shows the names and ids; if an own authority has issued a certificate \
                            that is not listed and still connects, `quorate ca rotate` locks it out";

pub(super) fn revoke(group: &Group<'_>, pending: &Pending, target: &RevokeTarget) -> Verdict {
    // After the revocation is applied, the name may be given to a new key, which this request must not revoke.
    if pending.request.applied.is_some() {
        return applied(group, target);
    }
    let agent = agent_of(group, target);
    let command = AccessCommand::Revoke { target: target.clone(), agent: agent.clone() };
    let change = change(group, &pending.request.caller, command);
    match check(group, &change) {
        Err(Rejection::Unknown) => {
            let what = format!("the cluster knows no key or token of {}", describe(target));
            Verdict::Refused(not_applied(Code::NotFound, what, UNKNOWN_HINT))
        }
        Err(rejection) => Verdict::Refused(rejected(&rejection)),
        Ok(false) if agent.is_none() => applied(group, target),
        Ok(_) => {
            let cut_off = agent.or_else(|| leaving_voter_of(group, target));
            cut_off.and_then(|(node, name)| obstacle(group, pending, node, &name)).unwrap_or_else(|| {
                write(change, format!("revoking {}, as {} asked", describe(target), pending.request.caller))
            })
        }
    }
}

fn describe(target: &RevokeTarget) -> String {
    match target {
        RevokeTarget::Name(name) => printable(name),
        RevokeTarget::Id(short) => format!("the id {}", hex::encode(short)),
        RevokeTarget::Key { id, owner, .. } => format!("the key {id} of {}", printable(&owner.name)),
    }
}

/// Returns the name of the agent that cannot connect or renew once `target` is revoked.
///
/// With an outside authority, the cluster does not know which key an agent uses. Revoking one key then removes no member.
fn agent_name(group: &Group<'_>, target: &RevokeTarget) -> Option<String> {
    if let RevokeTarget::Name(name) = target {
        return Some(name.clone());
    }
    let table = &group.state.access;
    let covered = table.covered_by(target, group.state.registry.level());
    let mut keys = covered.iter().filter_map(|id| table.credential(id));
    keys.find(|it| it.is_agent_key() && it.successor().is_none()).map(|it| it.owner.name.clone())
}

/// Returns the registered member that `target` belongs to, with its name.
fn agent_of(group: &Group<'_>, target: &RevokeTarget) -> Option<(NodeId, String)> {
    let name = agent_name(group, target)?;
    Some((group.state.registry.holder(&name)?.node, name))
}

/// Returns the voter that `target` belongs to, if that voter is leaving and so no longer registered.
fn leaving_voter_of(group: &Group<'_>, target: &RevokeTarget) -> Option<(NodeId, String)> {
    let name = printable(&agent_name(group, target)?);
    let mut voters = group.status().configuration.voters.iter().copied();
    let node = voters.find(|node| group.state.registry.has_departed(*node) && group.name_of(*node) == name)?;
    Some((node, name))
}

/// Returns why the agent cannot be revoked now. It is cut off at once, so the other voters must be able to remove it.
fn obstacle(group: &Group<'_>, pending: &Pending, node: NodeId, name: &str) -> Option<Verdict> {
    // Outgoing voters need no check, because the leader proposes no revocation during a joint configuration.
    let voters = &group.status().configuration.voters;
    if !voters.contains(&node) {
        return None;
    }
    if !group.is_health_known_since(pending.since) {
        return Some(Verdict::Wait("the voters to respond".into()));
    }
    let is_usable =
        |voter: &&NodeId| **voter != node && group.is_healthy(**voter) && !group.state.registry.has_departed(**voter);
    let (others, needed) = (voters.iter().filter(is_usable).count(), voters.len() / 2 + 1);
    if others < needed {
        let total = voters.len();
        let what = format!("without {name}, {others} of the {total} voters would respond, but {needed} are needed");
        let hint = format!("start the other voters or add agents first; or stop {name}, and see `quorate recover`");
        return Some(Verdict::Refused(not_applied(Code::Refused, what, hint)));
    }
    match node == group.host.me {
        true if !pending.has_transferred && group.successor().is_some() => Some(Verdict::TransferFirst),
        true => Some(Verdict::Wait("another voter to take over as the leader".into())),
        false => None,
    }
}

/// Returns the verdict for a revocation that is in the table. The queue adds the confirmations.
fn applied(group: &Group<'_>, target: &RevokeTarget) -> Verdict {
    let (table, now) = (&group.state.access, unix_time(group));
    let open = table.authority().map(|authority| authority.generation);
    let closes = table.revocations_of(target).filter_map(|it| it.closes).max();
    let ban = if let RevokeTarget::Name(name) = target { table.ban(name).and_then(|row| row.info(now)) } else { None };
    let mut rows: Vec<_> = table.revocations_of(target).collect();
    // A long chain of expired keys must not displace the valid ones from the response.
    rows.sort_by_key(|it| Reverse(it.expires));
    let covers_renewals = !matches!(target, RevokeTarget::Name(_)) && rows.iter().any(|it| it.chain.is_some());
    let revoked = ban.into_iter().chain(rows.into_iter().map(Revocation::info));
    Verdict::Done(AccessResponse::Revoked(Revoked {
        revoked: revoked.take(LISTED_MAX).collect(),
        confirmed: Vec::new(),
        silent: Vec::new(),
        rotated: closes.is_some() && closes < open,
        is_rotation_due: closes.is_some() && closes == open,
        covers_renewals,
        made: made_by(table, target)
            .into_iter()
            .filter(|it| it.expires >= now)
            .map(|it| table.info_of(it, now))
            .take(LISTED_MAX)
            .collect(),
    }))
}

/// Returns the credentials that are not revoked, but stem from `target` or precede it.
fn made_by<'a>(table: &'a AccessTable, target: &RevokeTarget) -> Vec<&'a Credential> {
    if let RevokeTarget::Name(name) = target {
        let made = table.credentials_by(Field::Creator(name));
        return made.filter(|it| it.successor().is_none() && !it.is_used_up()).collect();
    }
    let revoked = table.revocations_of(target).map(|it| it.id);
    let with_exchanged = |id| table.credentials_by(Field::Origin(id)).map(|it| it.id).chain([id]);
    let ids: BTreeSet<_> = revoked.flat_map(with_exchanged).collect();
    table.with_renewals(ids).iter().filter_map(|id| table.credential(id)).collect()
}

/// Revokes the keys of the agents that have left or were removed, once the Raft group no longer needs them.
#[derive(Debug, Default)]
pub(super) struct Departures {
    /// When this leader first found each departed node outside the group.
    outside_since: BTreeMap<NodeId, Mono>,
}

impl Departures {
    pub(super) fn next_change(&mut self, group: &Group<'_>) -> Option<(AccessChange, String)> {
        let (table, now) = (&group.state.access, group.now.mono);
        self.outside_since.retain(|node, _| table.head().departed.contains(node));
        let mut outside = table.head().departed.iter().copied().filter(|node| !group.is_in_configuration(*node));
        outside.find_map(|node| {
            let since = *self.outside_since.entry(node).or_insert(now);
            if group.host.peers.is_up(node) && now.since(since) < DEPARTURE_GRACE {
                return None;
            }
            let change = change(group, &group.host.options.name, AccessCommand::Retire { node });
            let why = format!("revoking the keys of {}, which is no longer a member", group.name_of(node));
            (check(group, &change) == Ok(true)).then_some((change, why))
        })
    }
}
