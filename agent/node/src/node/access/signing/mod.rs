//! The cluster's own authority in the node: which agents hold its key, and what the leader signs with it.
//!
//! | part | runs on | job |
//! |---|---|---|
//! | `keyring` | every agent | the keys that this agent has, and their file |
//! | `exchange` | every agent | fetching, giving, accepting and deleting keys |
//! | `recipient` | every holder | which peers may be sent a key |
//! | `holders` | the leader | naming holders, and tracking which have stored the key |
//! | `founding` | the first leader | recording a cluster that a token founds |
//! | `rotation` | the leader | replacing the authority |
//! | `enrolment` | the leader | requests to join or to renew |
//! | `api_certificate` | the leader | certificates for the HTTP API |

mod api_certificate;
mod enrolment;
mod exchange;
mod founding;
mod holders;
mod keyring;
mod recipient;
mod rotation;

use super::verdict::{change, check};
use crate::bootstrap::InitialMember;
use crate::machine::access::{AccessChange, AccessCommand, AccessTable};
use crate::machine::registry::Command;
use crate::node::context::{Context, KeyCopies, Requester};
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::signing_io::{
    Certified, EnrolCall, Founding, InitialAuthority, JoiningAgent, KeyMessage, Signer, SigningBoot, SigningKey,
};
use enrolment::Enrolments;
use exchange::Exchange;
use holders::Holders;
use keyring::Keyring;
use quorate_protocol::access::ApiCertificateRequest;
use quorate_protocol::api::Failure;
use quorate_raft::{Mono, NodeId, Now, Term};
use rotation::Rotation;
use std::sync::Arc;

/// The components that concern the signing key.
#[derive(Debug)]
pub(super) struct Signing {
    signer: Arc<dyn Signer>,
    initial: Option<InitialAuthority>,
    pub(super) founding: Option<Founding>,
    keyring: Keyring,
    /// Whether the file of the keys has changed, and no leader could be informed yet.
    is_report_due: bool,
    exchange: Exchange,
    enrolments: Enrolments,
    /// `None` until this agent is a ready leader, and once its term is over.
    leading: Option<Leading>,
}

/// The state of one term as the leader.
#[derive(Debug)]
struct Leading {
    term: Term,
    holders: Holders,
    rotation: Rotation,
}

impl Signing {
    pub(super) fn new(SigningBoot { signer, keys, initial, founding }: SigningBoot) -> Self {
        let (keyring, exchange, enrolments) = (Keyring::new(keys), Exchange::default(), Enrolments::default());
        Self { signer, initial, founding, keyring, is_report_due: false, exchange, enrolments, leading: None }
    }

    pub(super) fn on_saved(&mut self, host: &Host, cx: &mut Context, now: Now, result: Result<(), String>) {
        self.keyring.on_saved(cx, now.mono, result);
        self.report(host, cx);
        cx.request_tick(now);
    }

    /// Handles the content of the key file. `table` is this agent's copy.
    pub(super) fn on_read(
        &mut self,
        cx: &mut Context,
        now: Now,
        table: Option<&AccessTable>,
        result: Result<Vec<SigningKey>, String>,
    ) {
        self.keyring.on_read(cx, now.mono, table.and_then(AccessTable::authority), result);
    }

    /// Reports the stored keys to the leader, or defers that until there is one. The leader does not probe a former
    /// voter again once that has reported no key.
    fn report(&mut self, host: &Host, cx: &mut Context) {
        let leader = cx.reachable_leader(host);
        self.is_report_due = leader.is_none();
        if let Some(leader) = leader {
            self.keyring.report(cx, leader);
        }
    }

    /// Handles a message from `node`. `table` is this agent's copy.
    pub(super) fn on_message(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        table: &AccessTable,
        (node, message): (NodeId, KeyMessage),
    ) {
        if let KeyMessage::Stored(keys) = message {
            if self.leading.as_mut().is_some_and(|leading| leading.holders.on_report(node, keys)) {
                cx.request_tick(now);
            }
            return;
        }
        self.exchange.on_message(host, cx, now, (&mut self.keyring, &*self.signer), table, (node, message));
        self.keyring.save(cx, now.mono);
    }

    /// Forgets what `node` has reported, because it may have restarted.
    pub(super) fn connection_changed(&mut self, node: NodeId) {
        if let Some(leading) = &mut self.leading {
            leading.holders.forget(node);
        }
    }

    /// Queues a request for a certificate on the leader.
    pub(super) fn enrol(
        &mut self,
        cx: &mut Context,
        now: Now,
        from: (Requester, Mono),
        call: EnrolCall,
        agent: Option<JoiningAgent>,
    ) {
        self.enrolments.add(cx, now, &*self.signer, from, call, agent);
    }

    /// Signs a certificate for the HTTP API of the agent `name`.
    pub(super) fn certify_api(
        &self,
        group: &Group<'_>,
        name: &str,
        request: &ApiCertificateRequest,
    ) -> Result<Certified, Failure> {
        api_certificate::sign(group, (&self.keyring, &*self.signer), name, request)
    }

    /// `table` is this agent's copy, if it has a valid one of its own log.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now, table: Option<&AccessTable>) {
        if let Some(table) = table {
            self.exchange.tick(host, cx, now.mono, &mut self.keyring, table);
        }
        if self.is_report_due {
            self.report(host, cx);
        }
        let term = cx.raft.is_leader().then(|| cx.raft.term());
        if self.leading.take_if(|leading| Some(leading.term) != term).is_some() {
            cx.leading.signing_key = KeyCopies::default();
        }
        if cx.is_ready_leader() && cx.state.access.authority().is_some() {
            let new = || Leading { term: cx.raft.term(), holders: Holders::default(), rotation: Rotation::default() };
            let Leading { holders, rotation, .. } = self.leading.get_or_insert_with(new);
            holders.tick(host, cx, now, &self.keyring);
            rotation.tick(host, cx, now, holders);
        }
        self.enrolments.tick(host, cx, now, (&self.keyring, &*self.signer));
        self.keyring.save(cx, now.mono);
    }

    /// Returns the next change of the authority or its holders, with a description for operators. `requested_by` is
    /// the name of an admin who waits for a rotation. `founders` are the initial members of a joint bootstrap.
    ///
    /// The caller must be the leader, with every change that it has proposed applied.
    pub(super) fn next_change(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        requested_by: Option<&str>,
        founders: &[InitialMember],
    ) -> Option<(AccessChange, String)> {
        let Some(Leading { holders, rotation, .. }) = &mut self.leading else {
            return match &self.founding {
                Some(it) => founding::next_change(&Group::new(host, cx, now), &*self.signer, it, founders),
                None => init(&Group::new(host, cx, now), self.initial.as_ref()?),
            };
        };
        rotation.start_if_due(host, cx, now, (&mut self.keyring, &*self.signer), holders, requested_by);
        let group = Group::new(host, cx, now);
        rotation.next_change(&group, holders).or_else(|| holders::next_change(&group))
    }

    /// Returns the command that the oldest request for a certificate needs, with a description for operators.
    pub(super) fn next_enrolment(&mut self) -> Option<(Command, String)> {
        self.enrolments.next_command()
    }

    /// Returns whether this agent has created an authority that `table` does not list yet, or is still founding.
    pub(super) fn is_init_due(&self, table: &AccessTable) -> bool {
        (self.initial.is_some() || self.founding.is_some()) && !table.is_founded()
    }

    /// Returns what a rotation waits for. It completes the phrase "waiting for".
    pub(super) fn rotation_obstacle(&self) -> Option<&str> {
        self.leading.as_ref()?.rotation.obstacle()
    }
}

fn init(group: &Group<'_>, initial: &InitialAuthority) -> Option<(AccessChange, String)> {
    let table = &group.state.access;
    if table.authority().is_some() {
        return None;
    }
    let InitialAuthority { authority, agent_key: key, expires, cert_ttl_secs } = initial.clone();
    let command = AccessCommand::Init { authority, cert_ttl_secs, node: group.host.me, key, expires };
    let change = change(group, &group.host.options.name, command);
    (check(group, &change) == Ok(true)).then(|| (change, "recording the cluster's own certificate authority".into()))
}
