//! Closes peer connections whose sent data has had no response for too long, and reports when other agents have
//! revoked the local certificate.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use crate::Event;
use crate::inner::Inner;
use crate::table::{Class, Link};

/// Interval between stall checks. One timer serves all connections.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks all peer connections periodically until the endpoint closes, and closes those that have stalled for too long.
///
/// The limit is a number of checks instead of elapsed time, so a pause of this process does not count towards the
/// limit. After a pause, the process receives the waiting packets before it closes any connection.
pub(crate) async fn watch(inner: Arc<Inner>) {
    let checks_max = checks_for_timeout(inner.limits.peer_unanswered);
    let mut timer = interval(CHECK_INTERVAL);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !inner.closing() {
        timer.tick().await;
        let mut links: Vec<Arc<Link>> = inner.table().all().cloned().collect();
        for link in &links {
            // A bulk connection yields to other traffic, and gets more time. It can fail alone if it uses other addresses.
            let limit = if link.class == Class::Bulk { checks_max.saturating_mul(2) } else { checks_max };
            if link.stalled_checks() > limit {
                link.close_stalled();
            }
        }
        links.retain(|link| link.class == Class::Peer);
        let connected: Vec<_> = links.iter().map(|link| &link.info.name).collect();
        if let Some(by) = inner.sessions.revoked_by(&connected) {
            inner.events.try_send(Event::Revoked { by });
        }
    }
}

fn checks_for_timeout(limit: Duration) -> u32 {
    u32::try_from(limit.as_secs()).unwrap_or(u32::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_timeout_is_at_least_one_check_interval() {
        assert_eq!([0, 1, 4].map(|s| checks_for_timeout(Duration::from_secs(s))), [1, 1, 4]);
    }
}
