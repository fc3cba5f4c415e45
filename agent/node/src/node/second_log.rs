//! Stops the service of a log that `--bootstrap` has created beside the cluster's real one.
//!
//! A machine that has lost its disk may create such a log, and clients that know its address would use both. The other
//! log still has a voter with this agent's name, and its leader reports that.

use super::context::Context;
use super::host::Host;
use super::io::{Level, Output};
use super::light;
use super::lineage_io::LineageOutput;
use quorate_protocol::api::log_id;
use quorate_raft::{NodeId, Now, mutant};

/// What an operator reads about such a log.
pub(super) const PROBLEM: &str = "this agent serves no clients, because it has created its log with --bootstrap, and its name votes in another log of this cluster: stop it, move its data directory away, and start it with --join; if its log is the right one, stop the other agents, delete the file `second-log` there, and restart this one";

/// On a leader, returns whether the peer `node` belongs to another log, and has the name of a voter.
pub(super) fn has_name_of_voter(host: &Host, cx: &Context, node: NodeId) -> bool {
    let peer = host.peers.get(node).filter(|_| cx.is_of_another_log(host, node));
    let holder = peer.and_then(|peer| cx.state.registry.holder(&peer.name));
    holder.is_some_and(|holder| cx.raft.configuration().is_voter(holder.node))
}

/// Handles the report of the peer `from` that this agent's name votes in the log `theirs`.
pub(super) fn on_name_votes(host: &Host, cx: &mut Context, now: Now, from: NodeId, theirs: [u8; 16]) {
    let is_credible = host.peers.get(from).is_some_and(|peer| peer.log_id == Some(theirs));
    let is_sole_voter = cx.raft.configuration().voters.iter().eq([&host.me]);
    let Some(own) = cx.log_id.filter(|id| log_id::is_bootstrapped_by(id, host.me.get())) else { return };
    let must_stop = is_credible && !light::is_light_peer(host, cx, from) && is_sole_voter;
    if must_stop && !cx.is_second_log && !mutant!(SecondLogServes) {
        cx.is_second_log = true;
        cx.note(Level::Error, PROBLEM);
        cx.emit(Output::Lineage(LineageOutput::SaveSecondLog(own)));
        cx.request_tick(now);
    }
}
