//! Lets a view keep its tables and continue in a log that was restored or recovered.
//!
//! That is safe only if every record that the view has applied is also in the new log, which reuses the offsets after
//! the end of their common history.

use super::cursor::{Cursor, Position};
use super::definition::Definition;
use super::error::ViewError;
use super::sources::{Source, Sources};
use quorate_protocol::api::log_id::{is_restored, is_same_shard};

/// Binds the view's cursors to the logs of `sources`, and returns the position in each. `common_end` returns the end of
/// the common history that the user has stated for a shard, or for the only log.
pub(super) async fn resume(
    definition: &Definition,
    sources: &Sources,
    common_end: impl Fn(u32) -> Option<u64>,
) -> Result<Vec<Position>, ViewError> {
    let mut live = definition.connect().await?;
    let (mut cursors, mut moved) = (live.cursors().await?, Vec::new());
    for Source { log_id, definition } in &sources.logs {
        let is_of_log = |cursor: &&mut Cursor| cursor.shard == definition.shard && cursor.topic().is_none();
        if let Some(cursor) = cursors.iter_mut().find(is_of_log).filter(|cursor| cursor.log_id != *log_id) {
            let old = std::mem::replace(&mut cursor.log_id, log_id.clone());
            moved.push((definition, cursor.position.offset, descends_from(log_id, &old)));
        }
    }
    let positions = sources.positions(&cursors)?.ok_or(ViewError::NotFound)?;
    for (log, offset, is_descendant) in &moved {
        let stated = common_end(log.client.shard_number());
        check_history(log, *offset, stated, *is_descendant).await.map_err(|error| error.in_shard(log.shard))?;
    }
    // The new build fences a process that still runs the view on the old log.
    if !moved.is_empty() && !live.rebind(cursors, definition.new_cursor("", Position::default())?.build).await? {
        return Err(ViewError::Fenced);
    }
    Ok(positions)
}

/// Returns whether the log `new` was restored from a backup of the log `old`. The ids of a shard show only that both belong
/// to it.
fn descends_from(new: &str, old: &str) -> bool {
    let id = |text| hex::decode(text).ok()?.try_into().ok();
    id(new).zip(id(old)).is_some_and(|(new, old)| is_restored(&new, &old) || is_same_shard(&new, &old))
}

/// Fails unless the records before `offset` are the same in the old log and in that of `definition`.
async fn check_history(
    definition: &Definition,
    offset: u64,
    stated: Option<u64>,
    is_descendant: bool,
) -> Result<(), ViewError> {
    let client = &definition.client;
    let common_end = match stated {
        Some(stated) if stated > client.barrier().await? => {
            return Err(ViewError::invalid(format!(
                "the log has not reached offset {stated}; give the end of the restored or recovered history"
            )));
        }
        Some(stated) => Some(stated),
        None if !is_descendant => None,
        // A restore keeps the view's consumer with the token 0, at a position within the backup. Opening or moving the
        // consumer replaces that token.
        None => {
            let consumer = client.consumer_info(&definition.name_in_log()).await?;
            consumer.filter(|it| it.token == 0 && it.stream == definition.stream).map(|it| it.position)
        }
    };
    if common_end.is_some_and(|end| offset <= end) {
        Ok(())
    } else {
        Err(ViewError::NotInHistory { offset, common_end })
    }
}
