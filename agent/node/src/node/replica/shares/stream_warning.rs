//! Detects that a log, or a team in it, has used most of its stream names.

use super::count_cache::{CountCache, TableVersion};
use super::share::{Scope, Share};
use crate::machine::log::LogMachine;
use crate::node::host::Host;
use quorate_protocol::access::Resource;
use quorate_protocol::capacity::NEARLY_FULL_PERCENT;
use quorate_protocol::limits::STREAMS_MAX;
use std::collections::BTreeSet;

/// The number of streams from which a log has a notice. A team's threshold is its share of this number.
pub(crate) const STREAMS_WARNING: u64 = STREAMS_MAX as u64 / 100 * NEARLY_FULL_PERCENT;
/// The number of teams that one check examines, because counting a team's streams can take milliseconds.
const TEAMS_PER_CHECK: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct StreamWarning {
    counts: CountCache,
    /// Rotates through the teams, and stays at one that has reached its threshold.
    cursor: usize,
}

impl StreamWarning {
    /// Returns the text of the notice, if one is due. `writers` adds the teams that the access table does not list.
    pub(crate) fn check(&mut self, host: &Host, log: &LogMachine, writers: &CountCache) -> Option<String> {
        let used = log.streams() as u64;
        if used >= STREAMS_WARNING {
            return Some(format!("the log has used 80% or more of its {STREAMS_MAX} stream names"));
        }
        // All teams have shares of the same size.
        let threshold = Some(Share::of_team(host, "").limit(STREAMS_WARNING)).filter(|it| used >= *it)?;
        let teams: BTreeSet<&str> = host.access.iter().flat_map(|it| it.teams()).chain(writers.teams()).collect();
        for _ in 0..teams.len().min(TEAMS_PER_CHECK) {
            let share = Share::of_team(host, teams.iter().nth(self.cursor % teams.len())?);
            for (scope, under) in [(Scope::Own, "its name"), (Scope::Granted, "its granted prefixes")] {
                let count = || log.count_streams(&share.prefixes(scope, Resource::Stream, ""));
                let table = TableVersion { added: used, removals: 0 };
                if !self.counts.is_at_most((&share, scope), table, threshold as i64 - 1, count) {
                    let max = share.limit(STREAMS_MAX as u64);
                    return Some(format!("a team has used 80% or more of the {max} stream names under {under}"));
                }
            }
            self.cursor = (self.cursor + 1) % teams.len();
        }
        None
    }
}
