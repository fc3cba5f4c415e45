//! Notices when many members join at once, so that their joins need not compete with the handshakes of the mesh.

use quorate_raft::Mono;
use std::time::Duration;

/// A wave has at least this many new members.
const MEMBERS_MIN: usize = 8;
/// A wave ends when no member has joined for this long.
const QUIET: Duration = Duration::from_secs(1);
/// The mesh waits for at most this long, even if members keep joining.
const LENGTH_MAX: Duration = Duration::from_secs(5);
/// The number of connections that an agent opens during a wave. They suffice for gossip to reach everyone.
pub(super) const CONNECTIONS_MIN: usize = 3;

/// The latest run of joins.
#[derive(Debug, Default)]
pub(super) struct JoinWave {
    alive: usize,
    joined: usize,
    /// The times of the first and of the last join.
    times: (Mono, Mono),
}

impl JoinWave {
    /// Records that `alive` members are alive. Returns whether a wave is in progress.
    pub(super) fn update(&mut self, now: Mono, alive: usize) -> bool {
        if now.since(self.times.1) >= QUIET {
            self.joined = 0;
        }
        let new = alive.saturating_sub(std::mem::replace(&mut self.alive, alive));
        if new > 0 {
            self.times = (if self.joined == 0 { now } else { self.times.0 }, now);
            self.joined += new;
        }
        self.joined >= MEMBERS_MIN && now.since(self.times.0) < LENGTH_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wave_needs_many_joins_and_ends_when_they_stop() {
        let mut wave = JoinWave::default();
        let steps = [(0, 3), (2_000, 9), (4_000, 10), (4_500, 17), (5_400, 17), (5_500, 17), (6_000, 18)];
        let active = steps.map(|(ms, alive)| wave.update(Mono(ms * 1_000), alive));
        assert_eq!(active, [false, false, false, true, true, false, false]);
    }

    #[test]
    fn endless_joins_do_not_keep_the_mesh_incomplete() {
        let mut wave = JoinWave::default();
        let active: Vec<bool> = (0..40).map(|step| wave.update(Mono(step * 500_000), 10 + step as usize)).collect();
        assert_eq!(active, [vec![true; 10], vec![false; 30]].concat());
    }
}
