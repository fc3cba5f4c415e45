//! `quorate recover --shard` and `--all-shards`: turn surviving replicas into new logs, which the agent offers to the cluster.

use super::arguments::{RecoverArgs, confirm};
use super::steps::{plan, refuse_if_unnecessary, server_error, with_progress};
use super::summary::{self, RecoverObject};
use crate::cli::output::{CliError, Exit, Ui};
use crate::cli::stopped_log;
use quorate_protocol::limits::printable;
use quorate_server::server::OfflineDataDir;
use quorate_server::server::offline::recovery::{self, RecoveryPlan};
use quorate_server::server::offline::shard_target::ShardTarget;
use quorate_server::server::offline::shards::{FolderState, ShardFolder, StoredShards};
use serde::Serialize;

type Replica = (OfflineDataDir, RecoveryPlan);

#[derive(Serialize)]
struct AllShardsObject {
    v: u32,
    recovered: bool,
    main_log_id: String,
    shards: Vec<RecoverObject>,
}

/// Recovers the replica of the shard `number`. The operator confirms with its log id.
pub(super) fn one(
    dir: &OfflineDataDir,
    stored: &StoredShards,
    number: u32,
    args: &RecoverArgs,
    ui: &Ui,
) -> Result<(), CliError> {
    let replicas = [read(dir, stored, stopped_log::folder(&args.data, stored, number)?)?];
    let [(_, plan)] = &replicas;
    let object = |new_ids: &[[u8; 16]]| summary::object(plan, new_ids.first(), None);
    recover(dir, &replicas, (&hex::encode(plan.log_id), args), object, ui)
}

/// Recovers each shard that has a replica in the directory. The operator confirms with the id of the main log.
pub(super) fn all(dir: &OfflineDataDir, stored: &StoredShards, args: &RecoverArgs, ui: &Ui) -> Result<(), CliError> {
    let folders = stored.catalog.content().live_shards().filter_map(|(number, _)| stored.folder(number));
    let mut replicas = Vec::new();
    for folder in folders {
        match read(dir, stored, folder) {
            Ok(replica) => replicas.push(replica),
            Err(error) => {
                ui.warn("not_recovered", &format!("shard {} is skipped: {}", folder.key.number, error.message))
            }
        }
    }
    let Some(main_log) = stored.main_log.filter(|_| !replicas.is_empty()).map(hex::encode) else {
        let what = format!("{} has no replica to recover", printable(&args.data.display().to_string()));
        return Err(CliError::new(Exit::NotFound, what, "`quorate doctor --data DIR` describes the directory"));
    };
    let object = |new_ids: &[[u8; 16]]| AllShardsObject {
        v: 1,
        recovered: !new_ids.is_empty(),
        main_log_id: main_log.clone(),
        shards: replicas.iter().enumerate().map(|(n, (_, plan))| summary::object(plan, new_ids.get(n), None)).collect(),
    };
    if !ui.is_json() {
        ui.line(&format!("main log  {main_log}"))?;
        ui.line("")?;
    }
    recover(dir, &replicas, (&main_log, args), object, ui)
}

fn read(dir: &OfflineDataDir, stored: &StoredShards, folder: &ShardFolder) -> Result<Replica, CliError> {
    if folder.state == FolderState::Offered {
        let what = format!("the shard is recovered already, in shards/{}", folder.key);
        return Err(CliError::new(Exit::Refused, what, "start the agent, which offers it to the cluster"));
    }
    let replica = dir.shard(&folder.path).map_err(server_error)?;
    let mut plan = plan(&replica, Some((folder, &stored.catalog)))?;
    plan.name_members(&stored.catalog);
    // A log that the catalog does not list is used only after it was offered.
    if folder.state == FolderState::Listed {
        refuse_if_unnecessary(&plan)?;
    }
    Ok((replica, plan))
}

/// Shows the plans, and executes them if the operator confirms with `id`. `object` builds the JSON output from the ids of
/// the new logs.
fn recover<T: Serialize>(
    dir: &OfflineDataDir,
    replicas: &[Replica],
    (id, args): (&str, &RecoverArgs),
    object: impl Fn(&[[u8; 16]]) -> T,
    ui: &Ui,
) -> Result<(), CliError> {
    if !ui.is_json() {
        for (_, plan) in replicas {
            summary::lines(plan).iter().try_for_each(|line| ui.line(line))?;
            ui.line("")?;
        }
        ui.flush()?;
    }
    replicas.iter().for_each(|(_, plan)| summary::warn_of_losses(plan, ui));
    if let Err(error) = confirm(args, id, ui) {
        if ui.is_json() {
            ui.json(&object(&[]))?;
        }
        return Err(error);
    }
    let target = ShardTarget::claim(dir).map_err(server_error)?;
    let new_ids = with_progress(|progress| recovery::recover_shards(&target, replicas, progress))?;
    if ui.is_json() {
        return ui.json(&object(&new_ids));
    }
    for ((_, plan), new_id) in replicas.iter().zip(&new_ids) {
        ui.line(&format!("new log   {} for shard {}", hex::encode(new_id), plan.last.shard))?;
    }
    ui.note("start this agent now: the cluster adopts a new log if its shard has no leader, and then adds replicas");
    Ok(())
}
