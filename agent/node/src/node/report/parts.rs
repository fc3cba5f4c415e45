//! The node components from which reports are built.

use crate::node::context::Context;
use crate::node::formation::Formation;
use crate::node::host::Host;
use crate::node::links::Links;
use crate::node::replica::appends::Appends;
use crate::node::replica::leadership::Leadership;
use crate::node::replica::log::Log;
use quorate_raft::Now;

/// Shared references to the node's components, and the current time, for building a report.
#[derive(Clone, Copy)]
pub(crate) struct ReportSources<'a> {
    pub(crate) now: Now,
    pub(crate) host: &'a Host,
    pub(crate) cx: &'a Context,
    pub(crate) log: &'a Log,
    pub(crate) appends: &'a Appends,
    pub(crate) links: &'a Links,
    pub(crate) formation: &'a Formation,
    pub(crate) leadership: &'a Leadership,
}

impl ReportSources<'_> {
    /// Returns whether this agent has a copy of the replicated state, and keeps it up to date.
    pub(super) fn has_current_state(self) -> bool {
        self.cx.in_raft(self.host) && !self.cx.applied.lacks_state && self.cx.applied.halted.is_none()
    }
}
