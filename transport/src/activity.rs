//! Notices when a steady flow of frames from a peer stops.
//!
//! A host reports a closed port only in response to a packet. A follower sends nothing unless its leader does, so it
//! has to probe the port when the leader falls silent.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::lock::lock;

/// The longest gap between the frames of a steady flow. Heartbeats are further apart, so an idle peer is never probed.
const GAP_MAX: Duration = Duration::from_millis(10);
/// The times after the last frame at which the port is probed. A killed process keeps its port open until its memory is
/// freed and its disk writes have returned.
const PROBES_AFTER: [Duration; 5] = [
    Duration::from_millis(10),
    Duration::from_millis(20),
    Duration::from_millis(35),
    Duration::from_millis(60),
    Duration::from_millis(120),
];

/// The times of the frames that were received on one connection.
#[derive(Debug)]
pub(crate) struct Activity {
    flow: Mutex<Flow>,
    became_steady: Notify,
}

/// A sequence of frames without a gap.
#[derive(Clone, Copy, Debug)]
struct Flow {
    first: Instant,
    last: Instant,
    is_steady: bool,
}

impl Activity {
    pub(crate) fn new() -> Self {
        let now = Instant::now();
        Self { flow: Mutex::new(Flow { first: now, last: now, is_steady: false }), became_steady: Notify::new() }
    }

    pub(crate) fn record_frame(&self) {
        let (now, mut flow) = (Instant::now(), lock(&self.flow));
        if now - flow.last > GAP_MAX {
            (flow.first, flow.is_steady) = (now, false);
        }
        flow.last = now;
        if !flow.is_steady && now - flow.first > GAP_MAX {
            flow.is_steady = true;
            self.became_steady.notify_one();
        }
    }

    /// Calls `probe` a few times after each steady flow, until the next frame arrives. Never returns.
    pub(crate) async fn probe_when_silent(&self, probe: impl Fn()) {
        loop {
            self.became_steady.notified().await;
            let (Flow { mut last, is_steady, .. }, mut probes) = (*lock(&self.flow), PROBES_AFTER.iter());
            // A flow that became steady during the previous round was covered by that round.
            if !is_steady || last.elapsed() > PROBES_AFTER[PROBES_AFTER.len() - 1] / 2 {
                continue;
            }
            while let Some(delay) = probes.next() {
                sleep_until(last + *delay).await;
                let flow = *lock(&self.flow);
                match flow {
                    flow if flow.last == last => probe(),
                    flow if flow.is_steady => (last, probes) = (flow.last, PROBES_AFTER.iter()),
                    _ => break,
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;
    use tokio::time::sleep;

    /// Returns the times of the probes, in milliseconds, for frames at the given times.
    async fn probes_for(frames_ms: impl IntoIterator<Item = u64>) -> Vec<u128> {
        let (activity, probes) = (Activity::new(), RefCell::new(Vec::new()));
        sleep(Duration::from_secs(1)).await;
        let start = Instant::now();
        let receive = async {
            for at in frames_ms {
                sleep_until(start + Duration::from_millis(at)).await;
                activity.record_frame();
            }
            sleep(Duration::from_secs(10)).await;
        };
        tokio::select! {
            () = receive => {}
            () = activity.probe_when_silent(|| probes.borrow_mut().push(start.elapsed().as_millis())) => {}
        }
        probes.take()
    }

    #[tokio::test(start_paused = true)]
    async fn port_is_probed_after_steady_flow_until_next_frame() {
        assert_eq!(probes_for(0..=100).await, [110, 120, 135, 160, 220]);
        assert_eq!(probes_for((0..=100).chain([125])).await, [110, 120]);
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_cause_no_probe_even_in_bursts() {
        assert!(probes_for((0..20).flat_map(|round| [round * 50, round * 50 + 1, round * 50 + 2])).await.is_empty());
    }
}
