//! `quorate recover --rejoin`: lets an agent with shards join a recovered or restored main log.

use super::steps::{archive_time, server_error};
use crate::cli::output::{CliError, Exit, Ui};
use quorate_protocol::limits::printable;
use quorate_server::server::OfflineDataDir;
use quorate_server::server::offline::rejoin;
use quorate_server::server::offline::shards::StoredShards;
use serde::Serialize;

#[derive(Serialize)]
struct RejoinObject {
    v: u32,
    log_id: String,
    /// The main log that was archived. Null if the agent had none.
    old_log_id: Option<String>,
    node: String,
    old_history: String,
    /// The numbers of the shards that have a folder.
    shards: Vec<u32>,
}

pub(super) fn run(dir: OfflineDataDir, stored: &StoredShards, log_id: &[u8; 16], ui: &Ui) -> Result<(), CliError> {
    let (meta, id) = (dir.meta().map_err(server_error)?, hex::encode(log_id));
    let refused = |what: String, next: &str| Err(CliError::new(Exit::Refused, what, next));
    if meta.log_id.as_ref() == Some(log_id) {
        let next = "if that is the new log, start the agent; otherwise give the id that `recover` or `restore` printed";
        return refused(format!("this agent belongs to the log {id} already"), next);
    }
    if rejoin::has_archived(dir.path(), log_id) {
        let what = format!("this agent has left the log {id}, and would return without its votes and entries");
        let next = "give the id of the new log; if this is the current one, move the data directory away and join as a new node";
        return refused(what, next);
    }
    if !stored.has_topics() {
        let what = "this agent knows no topic and has no replica of a shard".into();
        return refused(what, "move its data directory away, and start it with --join");
    }
    let archive = rejoin::rejoin(dir, log_id, &archive_time()).map_err(server_error)?;
    let archive = printable(&archive.display().to_string());
    let shards: Vec<u32> = stored.folders.iter().map(|folder| folder.key.number).collect();
    if ui.is_json() {
        let (old_log_id, node) = (meta.log_id.map(hex::encode), meta.node.to_string());
        return ui.json(&RejoinObject { v: 1, log_id: id, old_log_id, node, old_history: archive, shards });
    }
    ui.line(&format!("new log   {id}"))?;
    if meta.log_id.is_some() {
        ui.line(&format!("old log   kept in {archive}"))?;
    }
    ui.line(&format!("replicas  {}, unchanged", shards.len()))?;
    ui.note("start this agent now, with --join and the address of the agent that has the new log");
    Ok(())
}
