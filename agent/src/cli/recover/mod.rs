//! `quorate recover`: turns one surviving data directory into a single-voter cluster after the quorum is permanently
//! lost. It also recovers shards, and lets their holders rejoin.
//!
//! Nothing changes until the operator confirms with the old log's id. The old log is archived, never deleted.

mod arguments;
mod rejoin;
mod shards;
mod steps;
mod summary;

pub(crate) use arguments::RecoverArgs;
pub(super) use steps::{entropy, server_error, with_progress};

use super::Global;
use super::output::{CliError, Ui};
use arguments::confirm;
use quorate_protocol::limits::printable;
use quorate_server::server::OfflineDataDir;
use quorate_server::server::offline::access::AuthorityOutcome;
use quorate_server::server::offline::newer_catalog::CatalogSource;
use quorate_server::server::offline::recovery;
use quorate_server::server::offline::shards::StoredShards;
use steps::{archive_time, no_log_error, plan, refuse_if_unnecessary};

/// Opens the data directory, and runs the selected kind of recovery.
pub(crate) fn run(_global: &Global, args: &RecoverArgs, ui: &Ui) -> Result<(), CliError> {
    super::as_owner::for_directory(&args.data)?;
    let catalog = args.catalog.as_deref().map(CatalogSource::read).transpose().map_err(server_error)?;
    let dir = OfflineDataDir::open(&args.data).map_err(server_error)?.ok_or_else(|| no_log_error(&args.data))?;
    if !dir.supports_locks() {
        let data = printable(&args.data.display().to_string());
        ui.note(&format!("the file system of {data} does not support locks: make sure that no agent on any machine uses the directory"));
    }
    let stored = StoredShards::read(&args.data).map_err(server_error)?;
    match (args.rejoin, args.shard) {
        (Some(log_id), _) => rejoin::run(dir, &stored, &log_id, ui),
        (None, Some(number @ 1..)) => shards::one(&dir, &stored, number, args, ui),
        _ if args.all_shards => shards::all(&dir, &stored, args, ui),
        _ => recover_main_log(dir, &stored, catalog.as_ref(), args, ui),
    }
}

/// Shows what recovery would keep and may lose, then performs it if the operator confirms with the log id.
fn recover_main_log(
    dir: OfflineDataDir,
    stored: &StoredShards,
    catalog: Option<&CatalogSource>,
    args: &RecoverArgs,
    ui: &Ui,
) -> Result<(), CliError> {
    let mut recoverable = plan(&dir, None)?;
    recoverable.offer_access(dir.path()).map_err(server_error)?;
    if !recoverable.needs_certificate(dir.path()) {
        refuse_if_unnecessary(&recoverable)?;
    }
    // The directory's own file is ahead of a log that is damaged.
    if stored.main_log == Some(recoverable.log_id) {
        recoverable.offer_catalog(&stored.catalog);
    }
    if let Some(source) = catalog {
        recoverable.offer_catalog(source.of_log(&recoverable.log_id).map_err(server_error)?);
    }
    if !ui.is_json() {
        summary::lines(&recoverable).iter().try_for_each(|line| ui.line(line))?;
        ui.flush()?;
    }
    summary::warn_of_losses(&recoverable, ui);
    if recoverable.authority == Some(AuthorityOutcome::New) {
        let what = "this disk has no signing key, or the authority has expired, so a recovery makes a new authority, which all agents and clients must join again";
        ui.warn(
            "authority_replaced",
            &format!("{what}; to avoid that, check the clock, or first copy the file ca.key of a voter here"),
        );
    }
    if let Err(error) = confirm(args, &hex::encode(recoverable.log_id), ui) {
        if ui.is_json() {
            ui.json(&summary::object(&recoverable, None, None))?;
        }
        return Err(error);
    }
    let (new_id, seed) = entropy()?;
    let archive =
        with_progress(|progress| recovery::recover(dir, &recoverable, new_id, seed, &archive_time(), progress))?;
    let archive = printable(&archive.display().to_string());
    if ui.is_json() {
        return ui.json(&summary::object(&recoverable, Some(&new_id), Some(archive)));
    }
    let new_id = hex::encode(new_id);
    ui.line("")?;
    ui.line(&format!("new log   {new_id}"))?;
    ui.line(&format!("old log   kept in {archive}"))?;
    ui.note("start this agent now: it is the only voter");
    if recoverable.has_topics() {
        ui.note(&format!("on every other machine of the old cluster: stop the agent, run `quorate recover --rejoin {new_id} --data DIR`, and start it again"));
    } else {
        ui.note(
            "on every other machine of the old cluster: move the data directory away before you start the agent again",
        );
    }
    if matches!(recoverable.authority, Some(AuthorityOutcome::Kept | AuthorityOutcome::New)) {
        ui.note("an agent with an empty data directory needs a token from `quorate token create agent`");
    }
    Ok(())
}
