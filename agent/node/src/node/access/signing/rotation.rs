//! The leader replaces the authority: it generates a key, offers it to the voters, and proposes the switch once a
//! majority has stored it.
//!
//! An offer makes a voter delete earlier candidates. The leader therefore generates a key only while no entry that names
//! an earlier one can still be committed. A new leader never continues with the candidate of an old one, because it
//! cannot know who has received that.

use super::holders::{Holders, eligible_name};
use super::keyring::Keyring;
use super::recipient::Recipient;
use crate::machine::access::{AccessChange, AccessCommand, AccessTable, Authority, Field};
use crate::node::access::verdict::{change, check, unix_time};
use crate::node::context::{Context, LOG_REPEAT_INTERVAL};
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::io::Level;
use crate::node::signing_io::{KeyMessage, Secret, Signer, SigningKey};
use quorate_protocol::access::{CredentialId, outdated_generation};
use quorate_raft::{Mono, NodeId, Now};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const OFFER_INTERVAL: Duration = Duration::from_millis(250);
/// A voter ignores an offer until it has applied the record of the founding, and the cluster serves nothing meanwhile.
const FOUNDING_OFFER_INTERVAL: Duration = Duration::from_millis(10);
/// How long a rotation waits before it abandons a lost key, so that the voters find one that was just restored.
const RESTORE_WAIT: Duration = Duration::from_secs(1);
/// An authority is replaced two years before it expires, so that a cluster that is stopped for a year still starts.
const EXPIRY_MARGIN_SECS: i64 = 2 * 365 * 86_400;
/// How long the expiry must have been near. A clock that is briefly years ahead must not cause a rotation.
const EXPIRY_CONFIRMATION: Duration = Duration::from_hours(1);
/// The maximum skew of the leader's own clock, by which the expiry of the new authority is dated.
const SKEW_MAX_US: u64 = 600_000_000;

/// The rotations of one term as the leader.
#[derive(Debug, Default)]
pub(super) struct Rotation {
    candidate: Option<Candidate>,
    attempts: u64,
    /// Since when the open authority has been near its expiry.
    expiring_since: Option<Mono>,
    /// Since when a rotation has been due without a candidate.
    due_since: Option<Mono>,
    /// What a due rotation waits for.
    obstacle: Option<String>,
}

/// A new authority that the table does not have yet.
#[derive(Debug)]
struct Candidate {
    authority: Authority,
    secret: Secret,
    cause: Cause,
    /// All nodes that may have the key, with their names.
    recipients: BTreeMap<NodeId, String>,
    /// Whether the switch is proposed. Its entry lists the recipients as the holders, so there must be no further ones.
    is_proposed: bool,
    /// The keys of agents that were already revoked when this one was generated.
    revoked: BTreeSet<CredentialId>,
    offer_at: Mono,
}

#[derive(Clone, Debug)]
enum Cause {
    RequestedBy(String),
    Founding,
    HolderRevoked,
    Expiry,
}

impl Rotation {
    pub(super) fn obstacle(&self) -> Option<&str> {
        self.obstacle.as_deref()
    }

    /// Offers the candidate to the voters that have not stored it.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now, holders: &Holders) {
        let group = Group::new(host, cx, now);
        let Some(open) = group.state.access.authority() else { return };
        let is_expiring = open.expires.saturating_sub(unix_time(&group)) < EXPIRY_MARGIN_SECS;
        self.expiring_since = is_expiring.then(|| self.expiring_since.unwrap_or(now.mono));
        self.candidate.take_if(|candidate| candidate.authority.generation <= open.generation);
        let Some(candidate) = self.candidate.as_mut().filter(|candidate| candidate.offer_at <= now.mono) else {
            return;
        };
        candidate.offer_at =
            now.mono.after(if open.is_provisional() { FOUNDING_OFFER_INTERVAL } else { OFFER_INTERVAL });
        let mut lacking = group.group(host).0;
        lacking.retain(|voter| !holders.has_stored(*voter, &candidate.authority.key));
        let names: Vec<_> = lacking.iter().map(|voter| group.name_of(*voter)).collect();
        self.obstacle = Some(format!("most voters to store the new signing key (not yet: {})", names.join(", ")));
        lacking.remove(&host.me);
        lacking.retain(|voter| !candidate.is_proposed || candidate.recipients.contains_key(voter));
        for voter in lacking {
            let Some(recipient) = Recipient::of(host, &cx.state.access, now, voter) else { continue };
            candidate.recipients.insert(voter, recipient.name.clone());
            let (term, generation) = (cx.raft.term().0, candidate.authority.generation);
            let secret = candidate.secret.clone();
            recipient.send(cx, KeyMessage::Offer { term, attempt: self.attempts, generation, secret });
        }
    }

    /// Generates a candidate if a rotation is due, or if the present one may have reached a revoked agent. Every change
    /// that this leader has proposed must be applied.
    pub(super) fn start_if_due(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (keyring, signer): (&mut Keyring, &dyn Signer),
        holders: &Holders,
        requested_by: Option<&str>,
    ) {
        let table = cx.state.access.clone();
        let Some(open) = table.authority() else { return };
        let exposed = self.candidate.take_if(|candidate| candidate.is_exposed(&table));
        if let Some(candidate) = &mut self.candidate {
            // An earlier proposal has had no effect, or the candidate would be gone.
            candidate.is_proposed = false;
            return;
        }
        let cause = match requested_by {
            Some(name) => Some(Cause::RequestedBy(name.to_owned())),
            None if table.head().is_rotation_due && open.is_provisional() => Some(Cause::Founding),
            None if table.head().is_rotation_due => Some(Cause::HolderRevoked),
            None if self.expiring_since.is_some_and(|at| now.mono.since(at) >= EXPIRY_CONFIRMATION) => {
                Some(Cause::Expiry)
            }
            None => exposed.map(|candidate| candidate.cause),
        };
        self.obstacle = None;
        let due_since = self.due_since.take().unwrap_or(now.mono);
        let Some(cause) = cause else { return };
        match generate(&Group::new(host, cx, now), (keyring, signer), holders, open, due_since) {
            Ok((authority, secret)) => {
                let (generation, id) = (authority.generation, authority.key);
                keyring.insert_candidate(SigningKey { generation, id, secret: secret.clone() });
                let recipients = [(host.me, host.options.name.clone())].into();
                let revoked = table.revocations().filter(|it| it.owner.is_agent()).map(|it| it.id).collect();
                let (is_proposed, offer_at) = (false, now.mono);
                self.candidate =
                    Some(Candidate { authority, secret, cause, recipients, is_proposed, revoked, offer_at });
                self.attempts += 1;
                cx.request_tick(now);
            }
            Err(obstacle) => {
                if cx.notes.is_due(now.mono, None, &obstacle, LOG_REPEAT_INTERVAL) {
                    cx.note(Level::Warn, format!("the rotation of the certificate authority waits for {obstacle}"));
                }
                (self.obstacle, self.due_since) = (Some(obstacle), Some(due_since));
            }
        }
    }

    /// Returns the switch to the candidate once a majority has stored its key, with a description for operators.
    pub(super) fn next_change(&mut self, group: &Group<'_>, holders: &Holders) -> Option<(AccessChange, String)> {
        let Candidate { authority, cause, recipients, is_proposed, .. } =
            self.candidate.as_mut().filter(|candidate| holders.is_durable(group, &candidate.authority.key))?;
        let own_name = group.host.options.name.as_str();
        let (by, reason) = match cause {
            Cause::RequestedBy(name) => (name.as_str(), format!("as {name} asked")),
            Cause::Founding => (own_name, "because the cluster token reveals the key of the provisional one".into()),
            Cause::HolderRevoked => (own_name, "because an agent that held its key was revoked".into()),
            Cause::Expiry => (own_name, "because it expires within two years".into()),
        };
        let loss = if authority.link.is_empty() { "; its key is lost, so all clients must log in again" } else { "" };
        let mut why =
            format!("rotating the certificate authority to generation {}, {reason}{loss}", authority.generation);
        if let Some(outdated) = outdated_generation(authority.generation, !authority.link.is_empty()) {
            why +=
                &format!("; HTTP and Kafka clients with a ca.pem of generation {outdated} or older need the new one");
        }
        let command = AccessCommand::Rotate { authority: authority.clone(), holders: recipients.clone() };
        let change = change(group, by, command);
        *is_proposed = check(group, &change) == Ok(true);
        is_proposed.then_some((change, why))
    }
}

impl Candidate {
    /// Returns whether a key of a recipient was revoked after this candidate was generated.
    fn is_exposed(&self, table: &AccessTable) -> bool {
        let mut revocations = self.recipients.values().flat_map(|name| table.revocations_by(Field::Owner(name)));
        revocations.any(|it| it.owner.is_agent() && !self.revoked.contains(&it.id))
    }
}

/// Generates the successor of `open`, or returns what that must wait for.
fn generate(
    group: &Group<'_>,
    (keyring, signer): (&Keyring, &dyn Signer),
    holders: &Holders,
    open: &Authority,
    due_since: Mono,
) -> Result<(Authority, Secret), String> {
    let secret = keyring.secret_of(open);
    if eligible_name(group, group.host.me).is_none() {
        return Err("a leader whose own key is listed".into());
    }
    let lacks_key = secret.is_none() && !open.is_provisional();
    if lacks_key && (!holders.is_lost(group, open) || group.now.mono.since(due_since) < RESTORE_WAIT) {
        let names: Vec<_> = holders.sources(group, open).into_iter().map(|node| group.name_of(node)).collect();
        let sources = if names.is_empty() { "the other holders".to_owned() } else { names.join(" or ") };
        return Err(format!("the leader to fetch the signing key from {sources}"));
    }
    if group.own_skew(group.host, group.now).is_none_or(|skew| skew.unsigned_abs() > SKEW_MAX_US) {
        return Err("a leader whose clock agrees with those of the voters".into());
    }
    signer.successor(open, secret).map_err(|why| format!("a new key: {why}"))
}
