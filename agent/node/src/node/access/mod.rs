//! The access table in the node: this agent's copy and, on the leader, the requests that change it and its distribution.

mod distribution;
mod local_copy;
mod requests;
mod revocation;
mod signing;
mod validate;
mod verdict;

use super::access_io::{AccessFile, AccessInput, AccessMessage};
use super::context::{Context, Requester};
use super::failures::{not_applied, not_leading};
use super::group::Group;
use super::host::Host;
use super::message::LeaderResponse;
use super::signing_io::{EnrolCall, JoiningAgent, KeyMessage, SigningBoot};
use crate::bootstrap::InitialMember;
use crate::machine::access::AccessTable;
use crate::machine::registry::Command;
use distribution::Distribution;
use local_copy::LocalCopy;
use quorate_protocol::access::{AccessCall, AccessRequest};
use quorate_protocol::api::Code;
use quorate_protocol::codec;
use quorate_raft::{Mono, NodeId, Now};
use requests::Requests;
use revocation::Departures;
use signing::Signing;

/// The components that concern the access table.
#[derive(Debug)]
pub(crate) struct Access {
    copy: LocalCopy,
    distribution: Distribution,
    requests: Requests,
    departures: Departures,
    /// `None` if the I/O layer provides no cryptography for an own authority.
    signing: Option<Signing>,
}

impl Access {
    pub(crate) fn restore(cx: &Context, file: AccessFile) -> Self {
        Self {
            copy: LocalCopy::restore(cx, file),
            distribution: Distribution::default(),
            requests: Requests::default(),
            departures: Departures::default(),
            signing: None,
        }
    }

    /// Returns the table that this agent enforces, or `None` if it has no valid copy.
    pub(crate) fn table(&self) -> Option<&AccessTable> {
        self.copy.table()
    }

    pub(crate) fn handle_input(&mut self, host: &Host, cx: &mut Context, now: Now, input: AccessInput) {
        match input {
            AccessInput::Saved(result) => self.copy.on_saved(host, cx, now.mono, result),
            AccessInput::SigningKeysRead(result) => {
                if let Some(signing) = &mut self.signing {
                    signing.on_read(cx, now, self.copy.table_of_own_log(cx), result);
                }
            }
        }
        self.wake_requests(cx, now);
    }

    pub(crate) fn handle_message(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        message: AccessMessage,
    ) {
        match message {
            AccessMessage::Probe { .. } | AccessMessage::Chunk { .. } => {
                self.copy.on_message(host, cx, now.mono, node, message);
            }
            AccessMessage::Report { .. } => self.distribution.on_report(host, cx, now.mono, node, &message),
        }
        if !self.requests.is_empty() {
            cx.request_tick_for(host, now, node);
        }
    }

    /// Records whether a quorum has confirmed this leader. If not, the next periodic tick tries again.
    pub(crate) fn on_confirmation(&mut self, cx: &mut Context, now: Now, ticket: u64, is_confirmed: bool) {
        self.requests.on_confirmation(ticket, is_confirmed);
        if is_confirmed {
            self.wake_requests(cx, now);
        }
    }

    fn wake_requests(&self, cx: &mut Context, now: Now) {
        if !self.requests.is_empty() {
            cx.request_tick(now);
        }
    }

    /// Handles a new, lost or interrupted connection to `node`.
    pub(crate) fn connection_changed(&mut self, node: NodeId) {
        self.distribution.reset(node);
        if let Some(signing) = &mut self.signing {
            signing.connection_changed(node);
        }
    }

    pub(crate) fn start_signing(&mut self, boot: SigningBoot) {
        self.signing = Some(Signing::new(boot));
    }

    pub(crate) fn set_cluster_tokens(&mut self, tokens: Vec<quorate_protocol::access::NewClusterToken>) {
        if let Some(founding) = self.signing.as_mut().and_then(|signing| signing.founding.as_mut())
            && !quorate_raft::mutant!(FoundingTokensStale)
        {
            founding.tokens = tokens;
        }
    }

    pub(crate) fn signing_keys_saved(&mut self, host: &Host, cx: &mut Context, now: Now, result: Result<(), String>) {
        if let Some(signing) = &mut self.signing {
            signing.on_saved(host, cx, now, result);
        }
    }

    pub(crate) fn handle_key_message(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        message: KeyMessage,
    ) {
        if let Some((signing, table)) = self.signing.as_mut().zip(self.copy.table_of_own_log(cx)) {
            signing.on_message(host, cx, now, table, (node, message));
        }
    }

    /// Queues a request to join or to renew on the leader.
    pub(crate) fn enrol(
        &mut self,
        cx: &mut Context,
        now: Now,
        from: (Requester, Mono),
        call: EnrolCall,
        agent: Option<JoiningAgent>,
    ) {
        match &mut self.signing {
            Some(signing) if signing.is_init_due(&cx.state.access) => {
                cx.respond(
                    from.0,
                    Err(not_applied(Code::Unavailable, "the cluster is being founded", "retry in a moment")),
                );
            }
            Some(signing) => signing.enrol(cx, now, from, call, agent),
            None => cx.respond(from.0, Err(not_leading())),
        }
    }

    /// Queues a request on the leader. A certificate for the HTTP API needs no entry, and is signed at once.
    pub(crate) fn request(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        from: (Requester, Mono),
        call: AccessCall,
    ) {
        let Ok(AccessRequest::ApiCertificate(request)) = call.request() else {
            return self.requests.add(cx, now, from, call);
        };
        let signing = self.signing.as_ref().filter(|_| cx.is_ready_leader()).ok_or_else(not_leading);
        let certified = signing.and_then(|it| it.certify_api(&Group::new(host, cx, now), &call.caller, &request));
        cx.respond(from.0, certified.map(|it| LeaderResponse::Machine(codec::encode_named(&it))));
    }

    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        self.copy.tick(host, cx, now.mono);
        self.distribution.tick(host, cx, now.mono, self.requests.awaited_version());
        if let Some(signing) = &mut self.signing {
            let table = self.copy.table_of_own_log(cx);
            signing.tick(host, cx, now, table);
            if let Some(obstacle) = signing.rotation_obstacle() {
                self.requests.explain_rotation(obstacle);
            }
        }
        let own = cx.log_id.and_then(|log_id| self.copy.saved_version(log_id));
        let has_confirmed = |node, version| match node == host.me {
            true => own >= Some(version),
            false => self.distribution.has_confirmed(node, version),
        };
        let is_init_due = self.signing.as_ref().is_some_and(|signing| signing.is_init_due(&cx.state.access));
        self.requests.tick(host, cx, now, &has_confirmed, is_init_due);
    }

    /// On the leader, returns the next registry command to propose, with a description for operators.
    /// `founders` are the initial members of a joint bootstrap.
    pub(crate) fn next_command(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        founders: &[InitialMember],
    ) -> Option<(Command, String)> {
        let requester = cx.state.access.authority().and_then(|open| self.requests.rotation_requester(open.generation));
        // The rotation comes first, so that requests with a forged certificate cannot delay it.
        let own = self.signing.as_mut().and_then(|signing| signing.next_change(host, cx, now, requester, founders));
        let command = |(change, why)| (Command::Access(Box::new(change)), why);
        own.map(command)
            .or_else(|| self.requests.next_command())
            .or_else(|| self.departures.next_change(&Group::new(host, cx, now)).map(command))
            .or_else(|| self.signing.as_mut()?.next_enrolment())
    }
}
