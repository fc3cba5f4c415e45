//! Requests the agents' broker ids from the main log, and caches them.

use super::brokers::{Brokers, Ids, TAG, has_leader};
use quorate_client::client::{Client, ClientError, Member};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// How long a request waits for the main log. Topics must be served without it.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long a leader that has not assigned the ids is not asked again.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The number of names that fit into a command.
const COMMAND_NAMES_MAX: usize = 256;

/// The known ids, and after the first request, the earliest time of the next.
#[derive(Default)]
pub(super) struct IdCache(Mutex<(Ids, Option<Instant>)>);

impl IdCache {
    /// Returns the brokers among `members`. `own` has the agent's identity.
    pub(super) async fn brokers(&self, own: &Client, members: &[Member]) -> Brokers {
        let (ids, due_at) = &mut *self.0.lock().await;
        let names = members.iter().filter(|it| it.tags.contains_key(TAG) || it.raft != "none").map(|it| &it.name);
        let missing = Vec::from_iter(names.filter(|name| !ids.assigned.contains_key(*name)).cloned());
        if !missing.is_empty() && due_at.is_none_or(|at| has_leader(members) && at <= Instant::now()) {
            let request = Box::pin(async {
                for names in missing.chunks(COMMAND_NAMES_MAX) {
                    let assigned = own.assign_broker_ids(names.to_vec()).await?;
                    ids.assigned.extend(names.iter().cloned().zip(assigned));
                }
                Ok::<_, ClientError>(())
            });
            let has_failed = timeout(TIMEOUT, request).await != Ok(Ok(())) && has_leader(members);
            *due_at = Some(Instant::now() + if has_failed { RETRY_DELAY } else { Duration::ZERO });
        }
        Brokers::among(members, ids.clone())
    }
}
