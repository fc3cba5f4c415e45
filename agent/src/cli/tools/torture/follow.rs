//! Runs one reader per agent, each of which follows the whole log. The records that these readers receive form the
//! test's own copy of the log. That copy also keeps records that are trimmed later.
//! The readers bypass the fault-injecting proxy. Otherwise a network fault could delay a reader for so long that
//! records are trimmed before it reads them.

use super::notes::Shared;
use quorate_client::client::{ReadLevel, Start, TailFrom};
use quorate_client::mutex::lock;
use quorate_protocol::api::RecordFilter;
use quorate_protocol::history::{Level, Tail};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Timeout for an unresponsive agent.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a reader checks whether its agent has restarted.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Follows the log of one agent, across restarts, until the run ends.
pub(super) async fn follow(shared: Arc<Shared>, agent: usize) {
    let mut next = None;
    while shared.is_running() {
        let start_count = shared.directory.start_count(agent);
        let Ok(client) = shared.directory.operator(agent, READ_TIMEOUT) else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        let start = next.map_or(Start::First, Start::Offset);
        let request = TailFrom { start, follow: true, read: ReadLevel::Committed, ..TailFrom::default() };
        let mut tail = Tail { asked: shared.now(), level: Level::Committed, from: next, seen: Vec::new(), ended: None };
        let mut items = client.tail_only(request, RecordFilter::with_internal());
        loop {
            match timeout(POLL_INTERVAL, items.next()).await {
                Ok(Some(Ok(item))) => {
                    tail.seen.push(shared.seen(&item));
                    next = Some(item.offset + 1);
                }
                Ok(Some(Err(error))) => {
                    shared.check_error(&error, "a reader");
                    // The next record was trimmed while this agent was offline. The readers of the other agents have
                    // already received the trimmed records, so this reader can restart at the first record that is
                    // still available.
                    if error.is_not_found() {
                        next = None;
                    }
                    break;
                }
                Ok(None) => break,
                Err(_) if !shared.is_running() || shared.directory.start_count(agent) != start_count => break,
                Err(_) => {}
            }
        }
        if !tail.seen.is_empty() {
            lock(&shared.recorder.history).tails.push(tail);
        }
        client.close().await;
        sleep(POLL_INTERVAL).await;
    }
}
