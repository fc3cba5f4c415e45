//! The rule that distinguishes a second machine with a member's name from that member's machine with a wiped disk.
//!
//! If the holder of a name responds to a challenge that was sent well after an applicant's first request, the applicant is
//! a *namesake*. It does not get the name when the holder is merely silent.

use super::context::{Applicant, Context, Finding, NodeSignal};
use super::denied::Denied;
use super::host::Host;
use super::io::{Class, Output};
use super::message::{LeaderRequest, LogMessage};
use quorate_protocol::wire::enrol::NAMESAKE_PHRASE;
use quorate_raft::{Mono, NodeId, Now, Wall, mutant};
use std::net::SocketAddr;
use std::time::Duration;

/// The time from an applicant's first request to the first challenge, and between challenges. It allows for a
/// replacement that starts while its predecessor is stopping.
const CHALLENGE_INTERVAL: Duration = Duration::from_secs(2);
/// An undecided applicant is forgotten after this long without a request. It retries every few seconds.
const APPLICANT_TIMEOUT: Duration = Duration::from_secs(15);

/// A namesake that has asked for a certificate.
pub(crate) struct Report {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) addr: SocketAddr,
    pub(crate) why: Denied,
}

/// Records that `node` has asked for `name`, if another node holds it.
pub(crate) fn on_request<'a>(cx: &'a mut Context, now: Mono, node: NodeId, name: &str) -> Option<&'a mut Applicant> {
    let holder = cx.state.registry.holder(name).filter(|holder| holder.node != node)?.node;
    Some(cx.applicants.record(node, holder, now))
}

/// Records that `node` was refused under `name`. The reason `why` may rest on a finding that the agent has repeated.
pub(crate) fn on_refusal(cx: &mut Context, now: Mono, node: NodeId, name: &str, why: &str) {
    if let Some(applicant) = on_request(cx, now, node, name).filter(|_| why.contains(NAMESAKE_PHRASE)) {
        applicant.finding = Finding::Namesake;
    }
}

/// Returns whether the registered node `holder` keeps its name against namesakes, however long it has been silent. Outside
/// the Raft group, it does so until it is dropped from the list of members. A light agent stores nothing that its name
/// would protect.
pub(crate) fn keeps_name(host: &Host, cx: &Context, now: Now, holder: NodeId) -> bool {
    // The registry of a former member misses later removals.
    if !cx.in_raft(host) || mutant!(NamesakeTakesName) {
        return false;
    }
    if cx.state.registry.is_light(holder) && !mutant!(LightAgentKeepsName) {
        return false;
    }
    if cx.is_in_configuration(holder) || host.members.state_of(holder).is_some() {
        return true;
    }
    let retention = host.options.membership.tombstone_timeout;
    let age_us = |since: Wall| i128::from(cx.cluster_time(host, now).0) - i128::from(since.0);
    match cx.state.registry.absences.get(holder) {
        Some(absence) => absence.since.is_some_and(|since| age_us(since) < retention.as_micros() as i128),
        None => now.mono.since(cx.counts.started_at()) < retention,
    }
}

/// Challenges the holders of contested names. Returns the namesakes to report.
pub(crate) fn tick(host: &Host, cx: &mut Context, now: Mono) -> Vec<Report> {
    let mut reports = Vec::new();
    let mut applicants = std::mem::take(&mut cx.applicants);
    applicants.0.retain(|&node, applicant| {
        let holder = applicant.holder;
        let Some(registration) = cx.state.registry.node(holder).filter(|_| cx.in_raft(host)) else { return false };
        let Finding::Open { since, challenge } = applicant.finding else {
            let report =
                |addr| Report { node, name: registration.name.clone(), addr, why: Denied::Namesake { holder } };
            reports.extend(applicant.unreported.take().map(report));
            // The applicant learns the finding in its next handshake.
            if host.peers.get(node).is_some_and(|peer| peer.log_id.is_none()) && host.peers.is_up(holder) {
                cx.emit(Output::Release { node });
            }
            return true;
        };
        if now.since(since) >= CHALLENGE_INTERVAL {
            applicant.finding = challenge_holder(host, cx, now, holder, challenge);
        }
        now.since(applicant.asked_at) < APPLICANT_TIMEOUT
    });
    cx.applicants = applicants;
    reports
}

/// Sends the holder a request. Any other message could have been under way since before a wipe.
fn challenge_holder(host: &Host, cx: &mut Context, now: Mono, holder: NodeId, earlier: Option<u64>) -> Finding {
    if holder == host.me {
        return Finding::Namesake;
    }
    let id = earlier.unwrap_or_else(|| cx.token());
    if host.peers.is_up(holder) {
        // Every release responds to this request in every role, and it changes nothing.
        let timeout_ms = CHALLENGE_INTERVAL.as_millis() as u32;
        cx.send_to_replica(holder, Class::Peer, LogMessage::Ask { id, timeout_ms, ask: LeaderRequest::Barrier });
    } else if host.members.is_alive(holder) {
        cx.signal(NodeSignal::Connect { node: holder });
    }
    Finding::Open { since: now, challenge: Some(id) }
}

/// Handles the response `id` of the peer `from`. Returns whether it belongs to a challenge.
pub(crate) fn on_response(cx: &mut Context, from: NodeId, id: u64) -> bool {
    let is_awaited = |it: &&mut Applicant| {
        it.holder == from && matches!(it.finding, Finding::Open { challenge, .. } if challenge == Some(id))
    };
    let Some(applicant) = cx.applicants.0.values_mut().find(is_awaited) else { return false };
    applicant.finding = Finding::Namesake;
    true
}
