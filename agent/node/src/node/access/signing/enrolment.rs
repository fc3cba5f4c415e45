//! The leader's queue of requests to join or to renew. It signs a certificate only for a key that the applied table
//! lists under the open authority, so every certificate can be revoked by its owner's name.

use super::keyring::Keyring;
use crate::machine::access::{AccessChange, AccessCommand, AccessTable, Credential, Detail, Issue, Rejection};
use crate::machine::registry::Command;
use crate::node::access::verdict::{check, rejected, unix_time, write};
use crate::node::context::{Context, Finding, Requester, Timer};
use crate::node::failures::{not_applied, unknown_outcome};
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::message::LeaderResponse;
use crate::node::namesakes;
use crate::node::queue::{Pending, Queue, Verdict};
use crate::node::signing_io::{Certified, EnrolCall, JoiningAgent, Secret, Signer};
use quorate_protocol::access::CredentialId;
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::codec;
use quorate_protocol::limits::printable;
use quorate_protocol::wire::enrol::NAMESAKE_PHRASE;
use quorate_raft::{Mono, NodeId, Now};
use serde_bytes::ByteBuf;
use std::time::Duration;

const PENDING_MAX: usize = 1_024;
/// A client's request is refused if this many are pending. The remainder is reserved for agents.
const PENDING_FOR_CLIENTS_MAX: usize = 768;
/// The maximum number of pending requests with one proof, so that one token or client cannot delay all renewals.
const PENDING_PER_PROOF_MAX: usize = 32;
/// The maximum number of validations in one tick. Each may sign a certificate.
const VALIDATIONS_MAX: usize = 8;
/// Longer than any valid name.
const NAME_BYTES_MAX: usize = 255;
/// For how long after a key was listed a retry needs no entry. Its certificate is shorter by as much.
const RETRY_WINDOW_SECS: u64 = 60;
const NEW_TOKEN_HINT: &str = "ask an admin for a new token: `quorate token create`";

/// The pending requests, oldest first. Only the first is validated and proposed.
#[derive(Debug, Default)]
pub(super) struct Enrolments {
    queue: Queue<Enrolment>,
}

#[derive(Debug)]
struct Enrolment {
    call: EnrolCall,
    /// The key in the CSR.
    key: CredentialId,
    /// The time of its first validation, in Unix seconds. With a later one, the applied command would again change the
    /// table.
    time: Option<i64>,
    /// Whether the requester has run beside the holder of the name that it asks for.
    is_namesake: bool,
}

impl Enrolments {
    pub(super) fn add(
        &mut self,
        cx: &mut Context,
        now: Now,
        signer: &dyn Signer,
        from: (Requester, Mono),
        call: EnrolCall,
        agent: Option<JoiningAgent>,
    ) {
        let mut accepted = None;
        self.queue.add(cx, now, from, |queue, cx| {
            if cx.state.access.authority().is_none() {
                return Err(rejected(&Rejection::OutsideAuthority));
            }
            let with_proof = queue.iter().filter(|other| other.request.call.proof == call.proof).count();
            let max = if cx.state.access.is_for_agent(&call.proof) { PENDING_MAX } else { PENDING_FOR_CLIENTS_MAX };
            if queue.len() >= max || with_proof >= PENDING_PER_PROOF_MAX {
                return Err(not_applied(Code::Busy, "too many requests to join or renew are pending", "retry later"));
            }
            if call.agent_name.as_ref().is_some_and(|name| name.len() > NAME_BYTES_MAX) {
                return Err(not_applied(
                    Code::Invalid,
                    "the name of the agent is too long",
                    "choose another with --name",
                ));
            }
            let key = signer.requested_key(&call.csr).map_err(|why| not_applied(Code::Invalid, why, ""))?;
            // An earlier version sends no node id, but repeats its key, so use the hash of that key as its id.
            let node = agent.map_or_else(
                || NodeId::new(xxhash_rust::xxh3::xxh3_64(&key.0)).unwrap_or(NodeId::MAX),
                |agent| agent.node,
            );
            let is_namesake = agent.is_some_and(|agent| agent.is_namesake) || cx.applicants.is_namesake(node);
            accepted = joining_name(&cx.state.access, &call, key).map(|name| (node, name, is_namesake));
            Ok(Enrolment { call, key, time: None, is_namesake })
        });
        if let Some((node, name, is_namesake)) = accepted
            && let Some(applicant) = namesakes::on_request(cx, now.mono, node, &name)
        {
            applicant.unreported = agent.map(|agent| agent.addr);
            if is_namesake {
                applicant.finding = Finding::Namesake;
            }
        }
    }

    /// Answers the requests that are complete, refused or late, up to the first that needs an entry.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now, (keyring, signer): (&Keyring, &dyn Signer)) {
        if self.queue.is_empty() {
            return;
        }
        let unknown = || unknown_outcome("the new key was not committed in time", "retry");
        if !cx.raft.is_leader() {
            return self.queue.leadership_lost(cx, |_| unknown());
        }
        let secret = cx.state.access.authority().and_then(|open| keyring.secret_of(open));
        let (mut is_due, mut validations) = (cx.is_ready_leader() && cx.is_applied(), 0);
        let advance = |cx: &mut Context, pending: &mut Pending<Enrolment>| {
            let secret = secret.filter(|_| is_due && validations < VALIDATIONS_MAX)?;
            let verdict = pending.request.validate(&Group::new(host, cx, now), (secret, signer));
            let result = pending.follow(cx, verdict);
            (is_due, validations) = (result.is_some(), validations + 1);
            Some(result?.map(|it| LeaderResponse::Machine(codec::encode_named(&it))))
        };
        self.queue.tick(cx, (now, Timer::Access), advance, |_, pending| match secret {
            _ if pending.is_proposed => unknown(),
            Some(_) => not_applied(Code::Busy, "earlier changes took too long", "retry later"),
            None => not_applied(Code::Unavailable, "the leader does not have the signing key", "see the leader's log"),
        });
        if is_due && validations == VALIDATIONS_MAX {
            cx.timers.rearm(Timer::Access, Some(now.mono));
        }
    }

    pub(super) fn next_command(&mut self) -> Option<(Command, String)> {
        self.queue.next_command()
    }
}

impl Enrolment {
    fn validate(&mut self, group: &Group<'_>, keys: (&Secret, &dyn Signer)) -> Verdict<Certified> {
        let (table, time) = (&group.state.access, *self.time.get_or_insert_with(|| unix_time(group)));
        let change = |command| AccessChange { by: group.host.options.name.clone(), now: time, command };
        let (proof, name) = (self.call.proof, self.call.agent_name.clone().unwrap_or_default());
        let origin = table.credential(&proof);
        if let Some(Err(failure)) = origin.map(|origin| self.check_kind(table, origin)) {
            return Verdict::Refused(failure);
        }
        let issue = change(AccessCommand::Issue(Issue { proof, key: self.key, name }));
        match (check(group, &issue).map(|changes| changes && !self.is_recent_retry(group, &issue)), origin) {
            (Ok(false), _) => self.sign(table, keys, time).map_or_else(Verdict::Refused, Verdict::Done),
            (Ok(true), Some(origin)) => match self.describe(group, origin, time) {
                Ok(why) => write(issue, why),
                Err(failure) => Verdict::Refused(failure),
            },
            // A late duplicate of the renewal itself is no sign of a copied key.
            (Err(Rejection::AlreadyRenewed), Some(origin)) if origin.successor().is_some_and(|it| it != self.key) => {
                let (reused, name) = (change(AccessCommand::Reused(proof)), &origin.owner.name);
                match check(group, &reused) {
                    Ok(true) => write(reused, format!("recording a second renewal of the key {proof} of {name}")),
                    _ => Verdict::Refused(self.refusal(table, &Rejection::AlreadyRenewed)),
                }
            }
            (Ok(true), None) => Verdict::Refused(self.refusal(table, &Rejection::Unknown)),
            (Err(rejection), _) => Verdict::Refused(self.refusal(table, &rejection)),
        }
    }

    /// Returns whether `issue` would only extend a key that has just been listed. If each retry needed an entry, none
    /// would succeed while a commit takes longer than an attempt.
    fn is_recent_retry(&self, group: &Group<'_>, issue: &AccessChange) -> bool {
        let listed =
            group.state.access.credential(&self.key).and_then(|it| Some((it.expires, it.key()?.cert_ttl_secs)));
        listed.is_some_and(|(expires, ttl)| {
            let listed_at = expires.saturating_sub_unsigned(ttl);
            (listed_at..listed_at.saturating_add_unsigned(RETRY_WINDOW_SECS.min(ttl / 16))).contains(&issue.now)
                && check(group, &AccessChange { now: listed_at, ..issue.clone() }) == Ok(false)
        })
    }

    /// Refuses a token whose certificate the requester could not use, before that costs a use.
    fn check_kind(&self, table: &AccessTable, origin: &Credential) -> Result<(), Failure> {
        let invalid = |what: String, hint: &str| Err(not_applied(Code::Invalid, what, hint));
        let listed_name = table.credential(&self.key).filter(|it| it.is_agent_key()).map(|it| &it.owner.name);
        match (&self.call.agent_name, listed_name) {
            _ if !matches!(origin.detail, Detail::JoinToken { .. } | Detail::ClusterToken { .. }) => Ok(()),
            (None, _) if origin.owner.is_agent() => {
                invalid("this token is for an agent".into(), "make one for a client: `quorate token create client`")
            }
            (Some(_), _) if !origin.owner.is_agent() => {
                invalid("this token is for a client".into(), "make one for an agent: `quorate token create agent`")
            }
            (Some(name), Some(listed)) if name != listed => invalid(
                format!("this key has already joined as {listed}"),
                "use that name, or start with an empty data directory and a new token",
            ),
            _ => Ok(()),
        }
    }

    /// Describes the change for operators. Fails if it would take the name of an agent that may still be alive.
    fn describe(&self, group: &Group<'_>, origin: &Credential, time: i64) -> Result<String, Failure> {
        let (key, proof) = (self.key, origin.id);
        Ok(match (group.state.access.credential(&key), origin.key(), &self.call.agent_name) {
            (Some(listed), ..) => format!("repeating the certificate for the key {key} of {}", listed.owner.name),
            (None, Some(_), _) => format!("renewing the certificate of {} with the key {key}", origin.owner.name),
            (None, None, None) => format!("{} logs in with the token {proof} and the key {key}", origin.owner.name),
            (None, None, Some(name)) => {
                if self.is_namesake {
                    check_holder_is_gone(group, name)?;
                }
                check_name_is_free(group, name, time)?;
                format!("{name} joins with the token {proof} and the key {key}")
            }
        })
    }

    fn sign(
        &self,
        table: &AccessTable,
        (secret, signer): (&Secret, &dyn Signer),
        time: i64,
    ) -> Result<Certified, Failure> {
        let listed = table.credential(&self.key).and_then(|it| Some((it, it.key()?)));
        let (open, (Credential { owner, expires, .. }, issued)) =
            table.authority().zip(listed).ok_or_else(|| self.refusal(table, &Rejection::Unknown))?;
        // The row is valid for longer if a clock that was ahead has written it.
        let validity = time..=time.saturating_add_unsigned(issued.cert_ttl_secs).min(*expires);
        let certificate = signer.sign((open, secret), &self.call.csr, owner, validity);
        let certificate = certificate.map_err(|why| not_applied(Code::Unavailable, why, "retry"))?;
        let chain = [certificate.as_slice()].into_iter().chain(table.all_links()).map(ByteBuf::from).collect();
        Ok(Certified { chain, authority: open.certificate.clone() })
    }

    fn refusal(&self, table: &AccessTable, rejection: &Rejection) -> Failure {
        let is_new_key_revoked = table.credential(&self.call.proof).is_some() && table.revocation(&self.key).is_some();
        let new_key_hint = "retry with another key";
        match rejection {
            Rejection::Unknown => not_applied(Code::NotAuthorised, rejection.to_string(), NEW_TOKEN_HINT),
            Rejection::Duplicate => not_applied(Code::Invalid, "the new key is already in use", new_key_hint),
            Rejection::Revoked if is_new_key_revoked => {
                not_applied(Code::Invalid, "the new key was revoked", new_key_hint)
            }
            _ => rejected(rejection),
        }
    }
}

/// Returns the name that `call` asks for, if it presents a token for an agent and a new key.
fn joining_name(table: &AccessTable, call: &EnrolCall, key: CredentialId) -> Option<String> {
    let origin = table.credential(&call.proof)?;
    let is_joining = origin.owner.is_agent() && origin.key().is_none() && table.credential(&key).is_none();
    call.agent_name.clone().filter(|_| is_joining)
}

/// Fails if the holder of `name` keeps it against a namesake.
fn check_holder_is_gone(group: &Group<'_>, name: &str) -> Result<(), Failure> {
    let holder = group.state.registry.holder(name).map(|holder| holder.node);
    let Some(holder) = holder.filter(|holder| namesakes::keeps_name(group.host, group, group.now, *holder)) else {
        return Ok(());
    };
    let name = printable(name);
    let state = if group.is_present(holder) { "alive" } else { "silent" };
    let what = format!("the name {name} belongs to an agent that is {state} {NAMESAKE_PHRASE}");
    let hint = format!("choose another name with --name, or replace that agent: `quorate remove {name}`");
    Err(not_applied(Code::Conflict, what, hint))
}

/// Fails if another agent has `name`, unless it has been silent for as long as a name is reserved.
fn check_name_is_free(group: &Group<'_>, name: &str, time: i64) -> Result<(), Failure> {
    let (host, table, hold) = (group.host, &group.state.access, group.host.options.name_hold);
    let is_connected = name == host.options.name || host.peers.up().any(|peer| peer.name == name);
    let keys = table.keys_of_agent(name).filter_map(|it| Some((it.created, it.key()?.node)));
    let silences = keys.filter_map(|(created, node)| match node {
        Some(node) if table.head().departed.contains(&node) => None,
        Some(node) if group.is_alive(node) => Some(Duration::ZERO),
        Some(node) => Some(group.silent_for(node)),
        // The agent has its certificate, and has not connected yet.
        None => Some(Duration::from_secs(time.abs_diff(created))),
    });
    let Some(silent) = if is_connected { Some(Duration::ZERO) } else { silences.min() }.filter(|it| *it < hold) else {
        return Ok(());
    };
    let (name, hold) = (printable(name), hold.as_secs());
    let state =
        if silent.is_zero() { "is alive".to_owned() } else { format!("has been silent for less than {hold} s") };
    let hint = format!("choose another name with --name, or wait until that agent has been stopped for {hold} s");
    Err(not_applied(Code::Conflict, format!("the name {name} belongs to an agent that {state}"), hint))
}
