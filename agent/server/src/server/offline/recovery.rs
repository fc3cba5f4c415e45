//! Disaster recovery: after a permanent loss of quorum, turns one member's log into a new log with that member as the
//! only voter.
//!
//! Recovery never guesses what other members stored. It drops everything after the first corrupt entry, because offsets
//! cannot have gaps. `salvage` handles the logs for which that does not work. The old log is archived, not deleted. No
//! agent runs on the directory meanwhile.
//!
//! Every entry keeps its index, term, offset, time and payload. Its checksum and chain hash are recomputed for a new
//! log id, so that no agent of the old log can exchange Raft messages with the new one. If the old log is trimmed, its
//! newest matching checkpoint is carried over to cover the trimmed entries. Two kinds of entries are then appended: one
//! removal for every other registered node, and valid configuration changes that make this node the only voter.
//!
//! If there are topics, no node is removed: any of them may hold replicas, also if this log's catalog does not say so.
//! The log of a shard is recovered in the same way, but into a new folder.

use super::access::{self, AuthorityOutcome, SoleVoter};
use super::key_losses::KeyLosses;
use super::log_scan::{Control, LogScan, each_entry};
use super::losses::Losses;
use super::newer_catalog;
use super::rebuild::{LogBuilder, fields_of};
use super::salvage::Salvage;
use super::shard_target::{NewShardLog, ShardTarget};
use super::shards::ShardFolder;
use super::stopped_dir::{OfflineDataDir, save_staged_checkpoint};
use super::survey::Survey;
use crate::server::access::cluster_token;
use crate::server::data_dir::archive::{IDENTITY, RECOVERING};
use crate::server::error::Error;
use crate::server::wall_clock::now_us;
use quorate_certs::{ClusterId, Identity};
use quorate_node::checkpoint::Checkpoint;
use quorate_node::machine::access::{AccessChange, AccessCommand, AccessTable, Credential, Delta};
use quorate_node::machine::catalog::Catalog;
use quorate_node::machine::internal_command;
use quorate_node::machine::old_levels::{LEVEL_ACCESS, LEVEL_TOPICS};
use quorate_node::machine::registry::{Command, Registration, Registry};
use quorate_node::machine::retention::RetentionState;
use quorate_node::node::Bootstrap;
use quorate_node::node::level::FEATURE_LEVEL;
use quorate_protocol::codec;
use quorate_raft::wal::{Damage, Entry, EntryHeader, EntryKind, Meta, Start};
use quorate_raft::{Configuration, HardState, NodeId, Term, Wall};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The maximum number of rows of the access table in one entry: about 300 KiB if all are grants with the longest prefix.
const IMPORTED_ROWS_MAX: usize = 256;

/// The result of scanning a log for recovery: what would be kept and what would be lost.
#[derive(Debug)]
pub struct RecoveryPlan {
    /// The log's metadata: node identity, term and vote.
    pub meta: Meta,
    /// The id of the old log.
    pub log_id: [u8; 16],
    /// Number of entries that are kept.
    pub entries: u64,
    /// Number of records in the kept entries.
    pub records: u64,
    /// The header of the last kept entry.
    pub last: EntryHeader,
    /// The time of the last kept record. Later leaders may have appended entries without records after it.
    pub last_record: Option<Wall>,
    /// Total size of the kept entries in bytes.
    pub bytes: u64,
    /// The Raft configuration as of the last kept entry.
    pub(crate) configuration: Configuration,
    /// The registered members and their names as of the last kept entry.
    pub(crate) registry: Registry,
    /// The catalog as of the last kept entry, or a newer copy.
    pub catalog: Catalog,
    /// Whether `catalog` is a newer copy.
    pub has_newer_catalog: bool,
    /// The access table as of the last kept entry.
    pub(crate) access: AccessTable,
    /// The directory's own copy of that table, if it is newer.
    newer_access: Option<AccessTable>,
    /// What becomes of the authority. `None` if the access table was never used.
    pub authority: Option<AuthorityOutcome>,
    /// Number of entries that are lost because they follow the first corruption.
    pub entries_after_damage: u64,
    /// Number of records in the lost entries.
    pub records_after_damage: u64,
    /// The first corruption in the log, if any.
    pub damage: Option<Damage>,
    /// How the recovery affects keys and locks.
    pub keys: KeyLosses,
    /// The offsets and the state that are lost although the log continues after them. For a compacted shard, also the
    /// offsets of a damaged end.
    pub losses: Losses,
    pub is_compacted: bool,
    /// The plan for a log that cannot be copied entry by entry.
    salvage: Option<Box<Salvage>>,
    /// The checkpoint that covers the trimmed entries, if the log is trimmed.
    checkpoint: Option<Box<Checkpoint>>,
}

impl RecoveryPlan {
    /// Makes the recovered main log use `catalog`, a catalog of the old log, if it is the newest so far.
    pub fn offer_catalog(&mut self, catalog: &Catalog) {
        if catalog.version() > self.catalog.version() {
            (self.catalog, self.has_newer_catalog) = (catalog.clone(), true);
        }
    }

    /// Makes the recovered main log use the access table and the signing key in the data directory `data`. Its file has
    /// changes that the log lacks if the agent was behind, or if the log is damaged.
    pub fn offer_access(&mut self, data: &Path) -> Result<(), Error> {
        cluster_token::refuse_unfounded(data)?;
        self.newer_access = access::stored_table(data).filter(|table| table.version() > self.access.version());
        let table = self.newest_access();
        self.authority = match table.authority() {
            None => (table.version() > 0).then_some(AuthorityOutcome::Outside),
            Some(_) if access::stored_authority(data, table)?.is_some() => Some(AuthorityOutcome::Kept),
            Some(_) => Some(AuthorityOutcome::New),
        };
        Ok(())
    }

    /// Returns whether the agent of `data` cannot start without a certificate that the recovery would issue.
    pub fn needs_certificate(&self, data: &Path) -> bool {
        match self.authority {
            // A holder of the signing key replaces an expired certificate when it starts.
            Some(AuthorityOutcome::Kept) => Identity::load_for_renewal(&data.join(IDENTITY)).is_err(),
            Some(AuthorityOutcome::New) => Identity::load(&data.join(IDENTITY)).is_err(),
            Some(AuthorityOutcome::Outside) | None => false,
        }
    }

    /// Returns the newest access table that the disk has.
    pub fn newest_access(&self) -> &AccessTable {
        self.newer_access.as_ref().unwrap_or(&self.access)
    }

    /// Stores the signing key and the certificate that the agent needs in `data`, and returns the commands that turn the
    /// log's access table into that of the recovered cluster.
    fn hand_over_access(&self, data: &Path) -> Result<Vec<Command>, Error> {
        let (mut table, node) = (self.newest_access().clone(), self.meta.node);
        if self.authority.is_none() {
            return Ok(Vec::new());
        }
        let is_own = |it: &&Credential| it.key().is_some_and(|key| key.node == Some(node));
        let listed = || Some(table.credentials().find(is_own)?.owner.name.clone());
        let name = self.registry.node(node).map(|own| own.name.clone()).or_else(listed).unwrap_or_default();
        let voter = SoleVoter { data, cluster: ClusterId::from_bytes(self.meta.cluster), node, name: &name };
        let authority = access::stored_authority(data, &table)?;
        access::hand_over(&mut table, authority, voter, self.has_topics())?;
        let import = |part: Delta| {
            let command = AccessCommand::Import { delta: codec::encode_named(&part) };
            Command::Access(Box::new(AccessChange { by: name.clone(), now: now_us() / 1_000_000, command }))
        };
        let imports = Delta::between(&self.access, &table).split(IMPORTED_ROWS_MAX).into_iter().map(import);
        let level = (self.registry.level() < LEVEL_ACCESS).then_some(Command::RaiseLevel { level: LEVEL_ACCESS });
        Ok(level.into_iter().chain(imports).collect())
    }

    /// Takes the names of a shard's members from `catalog`. Its own log names only the initial ones.
    pub fn name_members(&mut self, catalog: &Catalog) {
        for (&node, holder) in catalog.content().holders.iter().filter(|(_, holder)| !holder.is_gone) {
            let registration = Registration { node, name: holder.name.clone(), epoch: 0, boot: 0 };
            self.registry.command(Command::Register(registration));
        }
    }

    /// Returns whether this node is the only voter.
    fn is_sole_voter(&self) -> bool {
        voters(self).iter().all(|(node, _)| *node == self.meta.node)
    }

    /// Returns whether the agent could serve the log as it is, without any other.
    pub fn is_unnecessary(&self) -> bool {
        self.is_sole_voter() && self.damage.is_none() && self.salvage.is_none()
    }

    /// Returns whether the other nodes stay registered, so that they can rejoin with their shards.
    pub fn has_topics(&self) -> bool {
        !self.catalog.content().topics.is_empty()
    }

    /// Returns the registry commands with which the recovered main log ends.
    fn final_commands(&self) -> Vec<Command> {
        let me = self.meta.node;
        let mut commands = if self.has_newer_catalog {
            newer_catalog::commands(&self.catalog, &self.registry, me)
        } else {
            Vec::new()
        };
        let dropped = self.registry.nodes().filter(|r| r.node != me && !self.has_topics());
        commands.extend(dropped.map(|r| Command::Forget { node: r.node, name: r.name.clone() }));
        commands
    }
}

/// Scans a data directory for recovery without changing it. Returns `None` if its log is empty. `progress` receives the
/// bytes read and the total.
pub fn plan_recovery(dir: &OfflineDataDir, progress: &mut dyn FnMut(u64, u64)) -> Result<Option<RecoveryPlan>, Error> {
    plan_log_recovery(dir, None, progress)
}

/// Like [`plan_recovery`], for any log. `shard` describes a folder that is a replica, with the agent's catalog.
pub fn plan_log_recovery(
    dir: &OfflineDataDir,
    shard: Option<(&ShardFolder, &Catalog)>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Option<RecoveryPlan>, Error> {
    let mut scan = LogScan::new(dir)?;
    let verified = scan.run(dir, progress, &mut |_, _| Ok(()))?;
    let Some(meta) = verified.meta.filter(|_| verified.last.is_some()) else { return Ok(None) };
    let base = scan.retention.as_ref().and_then(RetentionState::base).map(|base| (base.size.records, base.boundary));
    let mut is_compacted = base.is_some() || shard.is_some_and(|(folder, _)| folder.is_compacted);
    let mut salvage = None;
    if !scan.is_usable() || scan.entries_lost > 0 {
        let mut survey = Survey::new(dir.path(), meta);
        each_entry(dir, progress, &mut |entry| {
            survey.observe(entry);
            Ok(())
        })?;
        is_compacted |= !survey.rounds.is_empty();
        // A trimmed record stays on the disk while its segment has retained ones.
        let readable_end = scan.last.map_or(0, |last| last.next_offset());
        let has_only_trimmed = survey.retention.as_ref().is_some_and(|it| it.first() >= readable_end.max(1));
        if is_compacted || !scan.is_usable() || has_only_trimmed {
            let level = shard.map(|(_, catalog)| catalog.content().level.max(LEVEL_TOPICS));
            match Salvage::plan(dir, &survey, is_compacted, level, progress)? {
                Some((plan, kept)) => (salvage, scan) = (Some(Box::new(plan)), kept),
                None if meta.start == Start::default() || scan.is_usable() => {}
                None => return Err(state_lost(dir, shard.is_some())),
            }
        }
    }
    let Some(last) = scan.last else { return Ok(None) };
    let mut losses = salvage.as_ref().map(|salvage| salvage.losses.clone()).unwrap_or_default();
    let mut damaged_entries = verified.damaged.iter().filter_map(|damage| damage.entries);
    if is_compacted && verified.damaged.is_empty() && !losses.offsets.is_empty() {
        return Err(base_missing(dir, &losses));
    }
    if is_compacted && (scan.entries_lost > 0 || damaged_entries.any(|(first, _)| first > last.index)) {
        losses.offsets.add_rest(last.next_offset());
    }

    // The checkpoint of a newer log may have sections that this program would drop.
    let level = scan.registry.level();
    if level > FEATURE_LEVEL {
        let what = format!("has feature level {level}, and this program supports only {FEATURE_LEVEL}");
        let next = "recover it with the version that its agent ran";
        return Err(Error::Foreign { path: dir.path().to_path_buf(), what, next });
    }
    let Some(log_id) = meta.log_id else { return Ok(None) };
    let records =
        base.map_or(scan.records, |(carried, boundary)| carried + last.next_offset().saturating_sub(boundary));
    Ok(Some(RecoveryPlan {
        meta,
        log_id,
        entries: scan.entries,
        records: salvage.as_ref().map_or(records, |salvage| salvage.records),
        last,
        last_record: scan.last_record.or((is_compacted && last.next_offset() > 0).then_some(last.time)),
        bytes: scan.bytes,
        configuration: scan.configuration,
        registry: scan.registry,
        catalog: scan.catalog,
        has_newer_catalog: false,
        access: scan.access,
        newer_access: None,
        authority: None,
        entries_after_damage: scan.entries_lost,
        records_after_damage: scan.records_lost,
        damage: verified.damaged.into_iter().next(),
        keys: scan.keys,
        losses,
        is_compacted,
        salvage,
        checkpoint: scan.checkpoint,
    }))
}

/// Describes a trimmed log from which no state can be built.
fn state_lost(dir: &OfflineDataDir, is_shard: bool) -> Error {
    let lacking = if is_shard { "members and settings" } else { "members, topics and keys" };
    let why = format!("none matches the readable part of the log, so this disk lacks the {lacking}");
    Error::StateLost { path: dir.path().into(), why }
}

/// Describes a replica of a compacted shard that was reset, and has not received its whole base.
fn base_missing(dir: &OfflineDataDir, losses: &Losses) -> Error {
    let path = dir.path().into();
    let what = format!("had not yet copied the compacted records at {} from its leader", losses.offsets);
    match losses.state {
        Some(_) => Error::StateLost { path, why: format!("the replica {what}") },
        None => Error::Foreign { path, what, next: "recover another replica, or restore a backup" },
    }
}

/// Builds the new log in a staging directory, then swaps it in. Returns the directory where the old log is archived.
///
/// A crash at any point leaves either the old or the new log; the next start completes an interrupted swap.
pub fn recover(
    dir: OfflineDataDir,
    plan: &RecoveryPlan,
    new_id: [u8; 16],
    seed: u64,
    time: &str,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<PathBuf, Error> {
    dir.prepare_recovery()?;
    let commands = [plan.hand_over_access(dir.path())?, plan.final_commands()].concat();
    rebuild(&dir, plan, dir.path(), (new_id, seed), &commands, progress)?;
    if plan.authority.is_some() {
        // If a crash follows, the next recovery finds this table to be the newest, and it lists the stored keys.
        let mut table = plan.access.clone();
        commands
            .iter()
            .for_each(|command| table.apply_registry_command(plan.last.time, plan.registry.level(), command));
        access::store_table(dir.path(), new_id, &table)?;
    }
    dir.finish_recovery(time)
}

/// Builds a new log for each of `replicas`, which are the folders of shards with their plans. Returns the ids of the new
/// logs. The files of the old logs stay unchanged.
pub fn recover_shards(
    target: &ShardTarget<'_>,
    replicas: &[(OfflineDataDir, RecoveryPlan)],
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Vec<[u8; 16]>, Error> {
    let mut logs = Vec::new();
    for (folder, plan) in replicas {
        target.check(plan.last.shard, &plan.log_id)?;
        if (plan.meta.cluster, plan.meta.node) != (target.cluster, target.node) {
            let (what, next) = ("belongs to another node".into(), "recover it in the data directory that it came from");
            return Err(Error::Foreign { path: folder.path().into(), what, next });
        }
        let log = NewShardLog::stage(target.path(), plan.last.shard, &plan.log_id)?;
        rebuild(folder, plan, log.folder.path(), (log.log_id, log.wal_seed), &[], progress)?;
        logs.push(log);
    }
    let new_ids = logs.into_iter().map(|log| log.folder.install().map(|()| log.log_id)).collect::<Result<_, _>>()?;
    // The only voter would elect itself despite its damage, and the cluster declines to replace a log that has a leader.
    for (folder, _) in replicas.iter().filter(|(_, plan)| plan.is_sole_voter()) {
        target.set_aside(folder.path())?;
    }
    Ok(new_ids)
}

/// Writes the new log and its checkpoint under their staging names in the directory `into`. `commands` follow the kept
/// entries.
fn rebuild(
    dir: &OfflineDataDir,
    plan: &RecoveryPlan,
    into: &Path,
    (new_id, seed): ([u8; 16], u64),
    commands: &[Command],
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(), Error> {
    let staged = into.join(RECOVERING);
    let term = plan.meta.hard_state.term.max(plan.last.term).next();
    let meta = Meta {
        log_id: Some(new_id),
        boot_epoch: plan.meta.boot_epoch,
        hard_state: HardState { term, vote: None },
        start: plan.salvage.as_ref().map_or(plan.meta.start, |salvage| salvage.start()),
        ..Meta::new(plan.meta.cluster, plan.meta.node)
    };
    let mut copy = LogCopier {
        log: LogBuilder::create(&staged, meta, seed, dir.has_shards()?)?,
        new_id,
        referenced_entries: referenced_entries(plan),
    };
    if let Some(salvage) = &plan.salvage {
        let checkpoint = salvage.write(dir, &mut copy.log, &meta, progress)?;
        copy.finish(term, commands, &[])?;
        return save_staged_checkpoint(into, &checkpoint);
    }
    let mut scan = LogScan::new(dir)?;
    scan.run(dir, progress, &mut |entry, payload| copy.copy_entry(entry, payload))?;
    if scan.last != Some(plan.last) {
        let what = "was changed during the recovery".to_owned();
        return Err(Error::Foreign { path: staged, what, next: "run the command again" });
    }
    copy.finish(term, commands, &plan.configuration.steps_to_sole(plan.meta.node))?;
    plan.checkpoint.as_ref().map_or(Ok(()), |state| save_staged_checkpoint(into, &copy.resealed(state)))
}

/// Returns the indexes of the entries whose hashes the checkpoint stores. These are the last entry that the checkpoint
/// covers, and the entries at which the log can be trimmed. Those hashes must be replaced with the ones from the new
/// log.
fn referenced_entries(plan: &RecoveryPlan) -> BTreeMap<u64, Option<EntryHeader>> {
    let Some(state) = &plan.checkpoint else { return BTreeMap::new() };
    let trim_points = state.state.keep.places().flat_map(|point| [point.before.index.0, point.index().0]);
    trim_points.chain([state.index().0]).map(|index| (index, None)).collect()
}

/// Copies the kept entries into the new log.
struct LogCopier {
    log: LogBuilder,
    new_id: [u8; 16],
    referenced_entries: BTreeMap<u64, Option<EntryHeader>>,
}

impl LogCopier {
    fn copy_entry(&mut self, entry: &Entry, control: Control) -> Result<(), Error> {
        let payload = match control {
            Control::Bootstrap(bootstrap) => codec::encode(&Bootstrap { log_id: self.new_id, ..bootstrap }).into(),
            _ => internal_command::resealed(entry, |index| self.log.chain_of(index))?,
        };
        let copied = self.log.push(fields_of(entry.header()), &payload)?;
        if let Some(header) = self.referenced_entries.get_mut(&copied.header().index.0) {
            *header = Some(*copied.header());
        }
        Ok(())
    }

    /// Appends `commands` and the `steps` that make this node the only voter, in the new `term`.
    fn finish(&mut self, term: Term, commands: &[Command], steps: &[Configuration]) -> Result<(), Error> {
        for command in commands {
            self.control(term, EntryKind::Registry, codec::encode(command))?;
        }
        for step in steps {
            self.control(term, EntryKind::Configuration, codec::encode(step))?;
        }
        self.log.flush()
    }

    fn control(&mut self, term: Term, kind: EntryKind, payload: Vec<u8>) -> Result<(), Error> {
        let Some(last) = self.log.last().copied() else { return Ok(()) };
        self.log.push_control(&last, term, kind, &payload.into()).map(drop)
    }

    /// Returns `state` with the log id and entry hashes of the new log.
    fn resealed(&self, state: &Checkpoint) -> Checkpoint {
        let source = |index: u64| self.referenced_entries.get(&index).copied().flatten();
        let mut resealed = state.clone();
        resealed.log_id = self.new_id;
        resealed.last = source(state.index().0).unwrap_or(state.last);
        resealed.state.keep = state.state.keep.resealed(&resealed.last, |index| Some(source(index.0)?.chain));
        resealed
    }
}

/// Returns the voters of the old log, each with its registered name.
pub fn voters(plan: &RecoveryPlan) -> Vec<(NodeId, Option<String>)> {
    let configuration = &plan.configuration;
    let all = configuration.voters.union(&configuration.outgoing);
    all.map(|node| (*node, plan.registry.node(*node).map(|r| r.name.clone()))).collect()
}
