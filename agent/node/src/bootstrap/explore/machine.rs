//! The machines of the model, each machine's view of its peers, and the safety invariants.
//!
//! State transitions are in `full_model` and `reduced_model`.

use super::super::content::InitialMember;
use super::super::keys::{Keys, SymbolicKeys};
use super::super::member::Member;
use super::super::proposal::ProposalId;
use super::super::record::Record;
use super::super::report::Report;
use super::super::view::{BootstrapPreconditions, PeerReport, PeerView};
use super::bounds::{Bounds, Visibility};
use quorate_raft::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3;

const CLUSTER: [u8; 16] = *b"explored cluster";
const RECORD_BYTES_MAX: u64 = 1 << 20;
/// The node id of the first machine.
const FIRST_NODE: u64 = 100;

/// The initial members of every log that was ever created.
pub(super) type Logs = BTreeMap<ProposalId, BTreeSet<NodeId>>;

/// A modelled machine that runs one agent.
#[derive(Clone, Debug)]
pub(super) struct Machine {
    pub(super) member: Member,
    pub(super) up: bool,
    /// A hash of the machine's complete state.
    pub(super) fingerprint: u64,
}

impl Machine {
    pub(super) fn new(member: Member, up: bool) -> Self {
        let fingerprint = fingerprint_of(&(member.me().node, member.record(), member.log(), up));
        Self { member, up, fingerprint }
    }

    pub(super) fn node(&self) -> NodeId {
        self.member.me().node
    }
}

pub(super) fn fingerprint_of(what: &impl Hash) -> u64 {
    let mut hasher = Xxh3::new();
    what.hash(&mut hasher);
    hasher.finish()
}

pub(super) fn member_of(name: String, node: NodeId, expect: usize, record: Record, log: Option<[u8; 16]>) -> Member {
    let keys = SymbolicKeys(node);
    let me = InitialMember { node, key: keys.public(), name };
    let mut member = Member::restore(Arc::new(keys), me, CLUSTER, (expect, RECORD_BYTES_MAX), record, log);
    save(&mut member);
    member
}

pub(super) fn save(member: &mut Member) {
    if let Some((change, _)) = member.poll_save() {
        member.saved(change);
    }
}

/// Returns the member as it is restored from disk after a restart.
pub(super) fn restart(member: &Member) -> Member {
    let me = member.me();
    member_of(me.name.clone(), me.node, member.expect(), member.record().clone(), member.log())
}

/// Returns the machines in their initial state.
pub(super) fn initial_machines(bounds: &Bounds, up: bool) -> Vec<Arc<Machine>> {
    let fresh = |at: usize| {
        let node = NodeId::new(FIRST_NODE + at as u64).expect("not zero");
        Arc::new(Machine::new(member_of(format!("m{at}"), node, bounds.expect, Record::default(), None), up))
    };
    (0..bounds.machines).map(fresh).collect()
}

/// Returns the member after its disk is lost: same name, new node id. `left` is the number of wipes that may still
/// follow.
pub(super) fn wiped(member: &Member, left: u8, bounds: &Bounds) -> Member {
    let node = if bounds.reborn_low { 10 + u64::from(left) } else { 1000 - u64::from(left) };
    member_of(member.me().name.clone(), NodeId::new(node).expect("not zero"), bounds.expect, Record::default(), None)
}

/// Clears the `expect`, `floor` and `log` fields of a sent report. The model reads these values from the sender's
/// current state, never from a delayed message.
pub(super) fn strip_current_state(report: Report) -> Report {
    Report { expect: 0, floor: 0, log: None, ..report }
}

/// Iterates over all sets of peers that machine `at` may be unable to see, as bitmasks.
fn hidden(machines: &[Arc<Machine>], at: usize) -> impl Iterator<Item = u32> + use<> {
    (0_u32..1 << machines.len()).filter(move |set| set & (1 << at) == 0)
}

/// Returns what machine `at` knows about its peers, and their reports, when the peers in the bitmask `hidden` are
/// unreachable.
pub(super) fn peer_view(machines: &[Arc<Machine>], at: usize, hidden: u32) -> (PeerView, BTreeMap<NodeId, PeerReport>) {
    let (mut peer_view, mut reports) = (PeerView::default(), BTreeMap::new());
    for (other, machine) in machines.iter().enumerate().filter(|(other, _)| *other != at) {
        let (name, node) = (machine.member.me().name.clone(), machine.node());
        match machine.member.report().filter(|_| machine.up && hidden & (1 << other) == 0) {
            Some(report) => {
                peer_view.peers.insert(node, name.clone());
                reports.insert(node, PeerReport { name, report });
            }
            None => peer_view.silent.push(name),
        }
    }
    (peer_view, reports)
}

/// Returns whether there is any set of unreachable peers with which machine `at` would be allowed to sign the proposal.
pub(super) fn may_bootstrap(
    machines: &[Arc<Machine>],
    at: usize,
    proposal_id: &ProposalId,
    visibility: Visibility,
) -> bool {
    visibility == Visibility::Blind
        || hidden(machines, at).any(|hidden| {
            let (peer_view, reports) = peer_view(machines, at, hidden);
            let Some(member) = machines.get(at).map(|m| &m.member) else { return false };
            BootstrapPreconditions { member, scene: &peer_view, reports: &reports }.may_found(Some(proposal_id))
        })
}

/// Returns every set of initial members that machine `at` could propose now. Each set is paired with its round floor:
/// the highest round that, as far as the machine knows, any of those members refuses to sign.
pub(super) fn proposals(
    machines: &[Arc<Machine>],
    at: usize,
    visibility: Visibility,
) -> Vec<(Vec<InitialMember>, u64)> {
    let Some(member) = machines.get(at).map(|m| &m.member).filter(|m| m.is_free()) else { return Vec::new() };
    let mut all: Vec<(Vec<InitialMember>, u64)> = Vec::new();
    match visibility {
        Visibility::True => {
            for hidden in hidden(machines, at) {
                let (peer_view, reports) = peer_view(machines, at, hidden);
                all.extend(BootstrapPreconditions { member, scene: &peer_view, reports: &reports }.founders());
            }
        }
        Visibility::Blind => {
            let everyone: Vec<&InitialMember> = machines.iter().map(|m| m.member.me()).collect();
            let floor = member.record().floor;
            for set in 0_u32..1 << everyone.len() {
                if set.count_ones() as usize == member.expect() && set & (1 << at) != 0 {
                    let chosen = everyone.iter().enumerate().filter(|(i, _)| set & (1 << i) != 0);
                    let chosen: Vec<InitialMember> = chosen.map(|(_, f)| (*f).clone()).collect();
                    // This machine does not check its peers, so it cannot know which rounds they still accept. Try two
                    // rounds: the lowest that the machine itself accepts, and the one after that.
                    all.extend([floor, floor + 1].map(|floor| (chosen.clone(), floor)));
                }
            }
        }
    }
    all.sort();
    all.dedup();
    all
}

/// Returns the round that this member would propose. `floor` is the highest round that any of its peers refuses to
/// sign.
pub(super) fn round_above(member: &Member, floor: u64) -> u64 {
    floor.max(member.record().floor) + 1
}

/// Returns the logs that other machines could join, namely those to which a running machine belongs.
pub(super) fn joinable_logs(machines: &[Arc<Machine>]) -> BTreeSet<[u8; 16]> {
    machines.iter().filter(|m| m.up).filter_map(|m| m.member.log()).collect()
}

/// Returns whether the member is free to join an existing log.
pub(super) fn may_join(member: &Member) -> bool {
    member.log().is_none() && member.record().bootstrap_vote.is_none()
}

/// Returns a description of the safety invariant that these logs violate, if any.
pub(super) fn safety_violation(logs: &Logs, visibility: Visibility) -> Option<String> {
    let mut seen = BTreeSet::new();
    if let Some(node) = logs.values().flatten().find(|node| !seen.insert(**node)) {
        return Some(format!("two logs were created, and node {node} is an initial member of both"));
    }
    (visibility == Visibility::True && logs.len() > 1).then(|| "two logs were created".into())
}

/// Returns whether an undecided proposal has permanently lost a majority of its initial members.
pub(super) fn is_blocked(machines: &[Arc<Machine>]) -> bool {
    let exists = |node: NodeId| machines.iter().any(|m| m.node() == node);
    machines.iter().filter_map(|m| m.member.open()).any(|open| {
        let left = open.proposal.founders().iter().filter(|member| exists(member.node)).count();
        left < open.proposal.quorum()
    })
}

/// Describes a member for a counterexample trace.
pub(super) fn describe(member: &Member) -> String {
    let (node, record) = (member.me().node, member.record());
    match (&record.bootstrap_vote, member.log()) {
        (_, Some(log)) => format!("{node} belongs to log {}", hex::encode(&log[..2])),
        (Some(p), None) => {
            let initial_members: Vec<NodeId> = p.proposal.founders().iter().map(|member| member.node).collect();
            let output = p
                .words
                .of(node)
                .map(|output| (output.promised.map(|(b, v, _)| (b.0, v)), output.voted.map(|(b, v, _)| (b.0, v))));
            format!("{node} has signed for {initial_members:?} in round {} ({output:?})", p.proposal.round())
        }
        (None, None) => format!("{node} is free, with round floor {}", record.floor),
    }
}
