//! Deletes the offsets of the groups that have been idle for the setting `group_expiry`. One broker does that for all.

use super::coordinator::Coordinator;
use quorate_client::client::{Client, ClientError, ConsumerLogs};
use quorate_protocol::api::kafka_lookup::LookupProtocol;
use quorate_protocol::duration::written;
use quorate_protocol::limits::shown;
use quorate_protocol::log;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval at which the setting is read.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A search asks every shard. It is repeated after a quarter of the expiry, and at the latest after this time.
const SEARCH_INTERVAL_MAX: Duration = Duration::from_mins(10);

pub(crate) async fn run(coordinator: &Coordinator) -> ! {
    let main = &coordinator.client;
    let mut searched_at = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        let Ok(lookup) = main.query_machine::<LookupProtocol>(&Vec::new()).await else { continue };
        if let Some(expiry) = lookup.settings.group_expiry
            && searched_at.elapsed() >= (expiry / 4).min(SEARCH_INTERVAL_MAX)
        {
            if let Err(error) = Box::pin(expire(coordinator, expiry)).await {
                log::warn!("some idle Kafka groups were not deleted, and will be tried again: {error}");
            }
            searched_at = Instant::now();
        }
    }
}

async fn expire(coordinator: &Coordinator, expiry: Duration) -> Result<(), ClientError> {
    let main = &coordinator.client;
    if !coordinator.is_first_broker().await? {
        return Ok(());
    }
    let mut result = Ok(());
    // A topic without a leader must not keep the others from being cleaned.
    for (topic, log) in main.logs_with_consumers().await? {
        result = result.and(expire_offsets(&log, topic.as_deref().unwrap_or("the main log"), expiry).await);
    }
    main.drop_idle_groups(&main.idle_groups(expiry).await?, expiry).await?;
    result
}

async fn expire_offsets(log: &Client, place: &str, expiry: Duration) -> Result<(), ClientError> {
    let logs = ConsumerLogs::of(log)?;
    let mut idle = logs.find_idle(expiry).await?;
    idle.retain(|consumer| !consumer.is_protected && !consumer.is_native);
    logs.drop_idle(&idle, expiry, |consumer, is_dropped| {
        if is_dropped {
            log::info!(
                "deleted the Kafka offset {} in {place} after {} without use",
                shown(&consumer.name),
                written(expiry)
            );
        }
    })
    .await
}
