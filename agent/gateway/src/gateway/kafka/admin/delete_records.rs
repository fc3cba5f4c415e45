//! Serves DeleteRecords, by trimming shards.

use super::cleanup::only_compacts;
use super::rights::Rights;
use crate::gateway::caller::Caller;
use crate::gateway::kafka::codec::request::ByTopic;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::names::change_failed;
use crate::gateway::kafka::partition::{Partition, map_partitions, serve_partitions};
use quorate_client::client::Client;
use quorate_protocol::retention::RetentionRequest;

/// Deletes the records before each offset, and returns the partitions' first offsets.
pub(crate) async fn delete(rights: Rights<'_>, offsets: ByTopic<i64>, timeout_ms: i32) -> ByTopic<Result<u64, Error>> {
    match rights.admin(timeout_ms) {
        Ok(admin) => {
            serve_partitions(offsets, |name, index, offset| trim(rights.caller, &admin, name, index, offset)).await
        }
        Err(error) => map_partitions(offsets, |_, _, _| Err(error.clone())),
    }
}

async fn trim(caller: &Caller, admin: &Client, name: String, index: i32, offset: i64) -> Result<u64, Error> {
    let Partition { log, .. } = Partition::find(caller, &name, index).await?;
    if log.shard_number() == 0 {
        let why =
            format!("{name} is a stream, which shares the main log; delete the topic, or see `quorate stream keep`");
        return Err(Error::new(ErrorCode::PolicyViolation, why));
    }
    let end = log.barrier().await.map_err(Error::of_read)?;
    let before = if offset == -1 { Some(end) } else { u64::try_from(offset).ok().filter(|before| *before <= end) };
    let before = before.ok_or(ErrorCode::OffsetOutOfRange)?;
    let shard = admin.shard(log.shard_number()).await.map_err(Error::of_read)?;
    if only_compacts(&shard).await.map_err(Error::of_read)? {
        return Err(Error::new(
            ErrorCode::PolicyViolation,
            format!("{name} is compacted; delete its keys with tombstones"),
        ));
    }
    Ok(shard.keep(RetentionRequest::Trim { before }).await.map_err(change_failed)?.first)
}
