//! The access table in the node: this agent's copy and, on the leader, the requests that change it and its distribution.

mod distribution;
mod local_copy;
mod requests;
mod revocation;
mod validate;
mod verdict;

use super::access_io::{AccessFile, AccessInput, AccessMessage};
use super::group::Group;
use super::host::Host;
use super::replica::context::{Context, Requester};
use crate::access::AccessCall;
use crate::machine::access::AccessTable;
use crate::machine::registry::Command;
use distribution::Distribution;
use local_copy::LocalCopy;
use quorate_raft::{Mono, Now};
use requests::Requests;
use revocation::Departures;

/// The components that concern the access table.
#[derive(Debug)]
pub(crate) struct Access {
    copy: LocalCopy,
    distribution: Distribution,
    requests: Requests,
    departures: Departures,
}

impl Access {
    pub(crate) fn restore(host: &Host, cx: &Context, file: AccessFile) -> Self {
        Self {
            copy: LocalCopy::restore(host, cx, file),
            distribution: Distribution::default(),
            requests: Requests::default(),
            departures: Departures::default(),
        }
    }

    /// Returns the table that this agent enforces, or `None` if it has no valid copy.
    pub(crate) fn table(&self) -> Option<&AccessTable> {
        self.copy.table()
    }

    pub(crate) fn handle_input(&mut self, host: &Host, cx: &mut Context, now: Now, input: AccessInput) {
        match input {
            AccessInput::Saved(result) => self.copy.on_saved(host, cx, now.mono, result),
        }
        self.wake_requests(cx, now);
    }

    pub(crate) fn handle_message(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        node: u64,
        message: AccessMessage,
    ) {
        match message {
            AccessMessage::Probe { .. } | AccessMessage::Chunk { .. } => {
                self.copy.on_message(host, cx, now.mono, node, message);
            }
            AccessMessage::Report { .. } => self.distribution.on_report(cx, now.mono, node, &message),
        }
        self.wake_requests(cx, now);
    }

    fn wake_requests(&self, cx: &mut Context, now: Now) {
        if !self.requests.is_empty() {
            cx.request_tick(now);
        }
    }

    /// Handles a new, lost or interrupted connection to `node`.
    pub(crate) fn connection_changed(&mut self, node: u64) {
        self.distribution.reset(node);
    }

    /// Queues a request on the leader.
    pub(crate) fn request(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        from: (Requester, Mono),
        call: AccessCall,
    ) {
        self.requests.add(host, cx, now, from, call);
    }

    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        self.copy.tick(host, cx, now.mono);
        self.distribution.tick(host, cx, now.mono);
        let own = cx.log_id.and_then(|log_id| self.copy.saved_version(log_id));
        let has_confirmed = |node, version| match node == host.me.get() {
            true => own >= Some(version),
            false => self.distribution.has_confirmed(node, version),
        };
        self.requests.tick(host, cx, now, &has_confirmed);
    }

    /// On the leader, returns the next registry command to propose, with a description for operators.
    pub(crate) fn next_command(&mut self, host: &Host, cx: &Context, now: Now) -> Option<(Command, String)> {
        let (change, why) =
            self.requests.next_change().or_else(|| self.departures.next_change(&Group::new(host, cx, now)))?;
        Some((Command::Access(Box::new(change)), why))
    }
}
