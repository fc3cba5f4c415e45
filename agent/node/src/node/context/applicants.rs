//! The agents that have asked for a name that another node holds. `namesakes.rs` decides which are other machines.

use quorate_raft::{Mono, NodeId};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The maximum number of applicants. The one that has not asked for the longest time is evicted.
const APPLICANTS_MAX: usize = 1_024;

/// The applicants by node id.
#[derive(Debug, Default)]
pub(crate) struct Applicants(pub(crate) BTreeMap<NodeId, Applicant>);

#[derive(Debug)]
pub(crate) struct Applicant {
    /// The node that holds the name.
    pub(crate) holder: NodeId,
    pub(crate) asked_at: Mono,
    /// The address of a request for a certificate that has not been reported to operators yet.
    pub(crate) unreported: Option<SocketAddr>,
    pub(crate) finding: Finding,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The applicant may be the holder's machine with a wiped disk. `since` is the time of its first request, or of the
    /// latest challenge to the holder.
    Open { since: Mono, challenge: Option<u64> },
    /// The applicant and the holder have run at the same time.
    Namesake,
}

impl Applicants {
    /// Records a request of `node` for the name of `holder`.
    pub(crate) fn record(&mut self, node: NodeId, holder: NodeId, now: Mono) -> &mut Applicant {
        if self.0.get(&node).is_some_and(|known| known.holder != holder) {
            self.0.remove(&node);
        }
        if self.0.len() >= APPLICANTS_MAX && !self.0.contains_key(&node) {
            let oldest = self.0.iter().min_by_key(|(_, applicant)| applicant.asked_at).map(|(node, _)| *node);
            oldest.and_then(|node| self.0.remove(&node));
        }
        let finding = Finding::Open { since: now, challenge: None };
        let applicant = self.0.entry(node).or_insert(Applicant { holder, asked_at: now, unreported: None, finding });
        applicant.asked_at = now;
        applicant
    }

    pub(crate) fn is_namesake(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|applicant| applicant.finding == Finding::Namesake)
    }

    pub(crate) fn namesakes(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied().filter(|node| self.is_namesake(*node))
    }
}
