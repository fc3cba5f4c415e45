//! Executes the outputs that concern the catalog file and the folders of shards, as the server does.
//!
//! Each operation takes several steps with delays, so that a machine can crash between any two.

use super::boot::CLUSTER;
use super::event::{FolderStep, ProcessEvent};
use super::exit_reason::ExitReason;
use super::invariant::Invariant;
use super::logs::Durable;
use super::logs::{LogName, OpenLog, StoredLog};
use super::machine::Machine;
use super::plan::{MS, letter};
use super::recovery::wal_options;
use super::shard_files;
use super::world::World;
use crate::node::{Input, OpenedShard, ShardInput, ShardKey, ShardOutput};
use quorate_raft::wal::{self, Batch, Meta, Start};

/// The minimum and maximum delay before each step, in microseconds.
const STEP_US: (u64, u64) = (200, 40 * MS);

impl World {
    /// Checks that the node may start an operation, and schedules its first step.
    pub(super) fn folder_output(&mut self, machine: usize, output: ShardOutput) {
        let step = match output {
            ShardOutput::Routes(_) | ShardOutput::Leaderless(_) => return,
            ShardOutput::SetAside(key) => {
                let what = format!("{} sets the folder {key} aside, although no shard was recovered", letter(machine));
                return self.checker.report_violation(Invariant::NoCrash, what);
            }
            ShardOutput::SaveCatalog(catalog) => {
                self.checker.on_catalog_save(&self.machines[machine], &catalog);
                FolderStep::SaveCatalog(catalog)
            }
            ShardOutput::Create(key, batch) => {
                self.checker.on_folder_create(&self.machines[machine], key);
                self.check_further_folder(machine, key, &batch);
                FolderStep::Build(key, batch)
            }
            ShardOutput::Open { key, log_id, reset } => {
                self.checker.on_folder_open(&self.machines[machine], key, reset.is_some());
                self.machines[machine].close_shard(key);
                reset.map_or(FolderStep::Open(key), |start| FolderStep::Reset(key, log_id, start))
            }
            ShardOutput::Release(key) => {
                self.checker.on_folder_release(&self.machines[machine], key);
                self.check_log(LogName::Shard(key), |checker, machines| checker.on_replica_release(&machines[machine]));
                self.counters.count("replicas released");
                self.machines[machine].close_shard(key);
                FolderStep::RenameAway(key)
            }
            ShardOutput::Delete(key) => {
                self.checker.on_folder_delete(&self.machines[machine], key);
                self.machines[machine].close_shard(key);
                FolderStep::RenameAway(key)
            }
        };
        self.push_folder_step(machine, step);
    }

    /// Checks that a new folder keeps the promises of those that this disk has had for the shard.
    fn check_further_folder(&mut self, machine: usize, key: ShardKey, batch: &Batch) {
        let Machine { shards, disk, node, catalog, .. } = &mut self.machines[machine];
        let earlier = shards.get_mut(&key).filter(|folder| folder.was_opened && !shard_files::exists(disk, key));
        let (Some(folder), Some(checker)) = (earlier, self.shard_checkers.get(&key)) else { return };
        folder.promises.extend(checker.promises_of(&folder.log.durable));
        let readmitted_in = catalog.as_ref().and_then(|saved| {
            let (version, _) = (*saved.catalog.content().shards.get(&key.number)?.rebuilds.get(node)?)?;
            (version > folder.readmitted_in).then_some(version)
        });
        if let (Some(version), Some(promises)) = (readmitted_in, checker.promises_of_removal(*node)) {
            self.counters.count("lost replicas rebuilt");
            (folder.readmitted_in, folder.promises, folder.log.durable) = (version, promises, Durable::default());
        }
        let promises = folder.promises;
        self.counters.count("replicas returned");
        self.check_log(LogName::Shard(key), |checker, all| checker.on_further_folder(&all[machine], promises, batch));
    }

    fn push_folder_step(&mut self, machine: usize, step: FolderStep) {
        let at = self.at + self.streams.timing[machine].log_between(STEP_US.0, STEP_US.1);
        self.push_to(at, machine, self.machines[machine].start_count, ProcessEvent::Folder(step));
    }

    /// Performs one step and schedules the next, unless a planned power loss comes first.
    pub(super) fn folder_step(&mut self, machine: usize, step: FolderStep) {
        if let Some((steps_left, down_us)) = self.machines[machine].crash_at_folder_step.take() {
            if steps_left == 0 {
                self.log(format_args!("{} loses power before it {step}", letter(machine)));
                self.count_fault("crashes between folder steps", machine);
                self.crash(machine, down_us);
                return;
            }
            self.machines[machine].crash_at_folder_step = Some((steps_left - 1, down_us));
        }
        self.log(format_args!("{} {step}", letter(machine)));
        let disk = self.machines[machine].disk.clone();
        let answer = |input| Some(FolderStep::Answer(input));
        let next = match step {
            FolderStep::SaveCatalog(catalog) => {
                let saved = shard_files::save_catalog(&disk, &catalog);
                if saved.is_ok() {
                    self.machines[machine].replaced_catalog = self.machines[machine].catalog.replace(catalog);
                }
                self.survive(machine, saved).map(ShardInput::CatalogSaved).and_then(answer)
            }
            FolderStep::Build(key, batch) => {
                let built = self.build_folder(machine, key, &batch);
                match self.survive(machine, built) {
                    Some(Ok(())) => Some(FolderStep::RenameIntoPlace(key)),
                    failed => failed.and_then(|result| answer(ShardInput::Created(key, result))),
                }
            }
            FolderStep::RenameIntoPlace(key) => {
                let renamed = shard_files::rename_into_place(&disk, key);
                self.counters.add("shard folders created", u64::from(renamed.is_ok()));
                self.survive(machine, renamed).and_then(|result| answer(ShardInput::Created(key, result)))
            }
            FolderStep::Reset(key, log_id, start) => self.start_shard_reset(machine, key, log_id, start),
            FolderStep::Open(key) => self.open_folder(machine, key),
            FolderStep::RenameAway(key) => {
                let is_deleted = self.machines[machine].saved_shard(key).is_none_or(|shard| shard.is_deleted);
                self.machines[machine].shards.entry(key).or_default().is_deleted = is_deleted;
                match self.survive(machine, shard_files::rename_away(&disk, key)) {
                    Some(Ok(())) => Some(FolderStep::RemoveFiles(key)),
                    failed => failed.and_then(|result| answer(ShardInput::Deleted(key, result))),
                }
            }
            FolderStep::RemoveFiles(key) => {
                let removed = shard_files::remove_temporary(&disk, key);
                self.counters.add("shard folders deleted", u64::from(removed.is_ok()));
                self.survive(machine, removed).and_then(|result| answer(ShardInput::Deleted(key, result)))
            }
            FolderStep::Answer(input) => return self.answer_folder_output(machine, input),
        };
        if let Some(next) = next {
            self.push_folder_step(machine, next);
        }
    }

    /// Converts the result of a step for the node. Returns `None` if the step failed because the machine lost power.
    pub(super) fn survive<T>(&mut self, machine: usize, result: Result<T, wal::Error>) -> Option<Result<T, String>> {
        match result {
            Ok(value) => Some(Ok(value)),
            Err(error)
                if self.machines[machine].had_disk_fault() && !self.pending_power_loss.contains_key(&machine) =>
            {
                self.log(format_args!("{}: {error}", letter(machine)));
                self.counters.count("folder steps failed");
                Some(Err(error.to_string()))
            }
            Err(error) => {
                self.handle_fatal_error(machine, ExitReason::Log(error));
                None
            }
        }
    }

    fn build_folder(&mut self, machine: usize, key: ShardKey, batch: &Batch) -> Result<(), wal::Error> {
        let m = &mut self.machines[machine];
        if shard_files::exists(&m.disk, key) {
            return Ok(());
        }
        let folder = m.shards.entry(key).or_default();
        folder.log = StoredLog { archive: batch.append.clone(), ..StoredLog::default() };
        let options = wal_options(&self.plan.knobs, self.streams.ids[machine].next(), m.start_count);
        shard_files::build(&m.disk, key, (Meta::new(CLUSTER, m.node), options), batch)
    }

    fn start_shard_reset(
        &mut self,
        machine: usize,
        key: ShardKey,
        log_id: [u8; 16],
        start: Start,
    ) -> Option<FolderStep> {
        let log = LogName::Shard(key);
        let archive = self.entries_up_to(machine, log, start)?;
        self.count_fault("shard replicas reset", machine);
        let Machine { shards, disk, .. } = &mut self.machines[machine];
        let started = shards.entry(key).or_default().log.start_reset(&*log.folder(disk), (log_id, start), archive);
        Some(match self.survive(machine, started)? {
            Ok(()) => FolderStep::Open(key),
            Err(why) => FolderStep::Answer(ShardInput::Opened(key, Err(why))),
        })
    }

    fn open_folder(&mut self, machine: usize, key: ShardKey) -> Option<FolderStep> {
        let options =
            wal_options(&self.plan.knobs, self.streams.ids[machine].next(), self.machines[machine].start_count);
        let opened = match self.machines[machine].open_shard(key, options) {
            Ok(opened) => Ok(opened),
            Err(ExitReason::Log(error)) => self.survive(machine, Err(error))?,
            Err(reason) => {
                self.handle_fatal_error(machine, reason);
                return None;
            }
        };
        Some(FolderStep::Answer(ShardInput::Opened(key, opened)))
    }

    fn answer_folder_output(&mut self, machine: usize, input: ShardInput) {
        let opened = if let ShardInput::Opened(key, result) = &input { Some((*key, result.is_ok())) } else { None };
        let Some((key, is_open)) = opened else { return self.feed(machine, Input::Shards(input)) };
        let m = &mut self.machines[machine];
        let Some(process) = &mut m.process else { return };
        process.shards.extend(process.opening.remove_entry(&key));
        m.shards.entry(key).or_default().was_opened |= is_open;
        let size = shard_files::size(&m.disk, key);
        self.count_checkpoint_recovery(machine, LogName::Shard(key));
        self.feed(machine, Input::Shards(input));
        if is_open {
            self.report_space_to(machine, LogName::Shard(key));
            self.feed(machine, Input::Shards(ShardInput::Size(key, size)));
        }
    }
}

impl Machine {
    /// Opens a shard's folder. The log counts as open once the node has received the result.
    fn open_shard(&mut self, key: ShardKey, options: wal::Options) -> Result<Box<OpenedShard>, ExitReason> {
        let (folder, stored) = (LogName::Shard(key).folder(&self.disk), &mut self.shards.entry(key).or_default().log);
        stored.finish_reset(&folder).map_err(ExitReason::Log)?;
        let (found, checked) = stored.recover(&folder, options, self.corrupted)?;
        let (opened, writer, reader) = found.into_shard();
        if let Some(process) = &mut self.process {
            // The boot epoch is not unique, because it starts again when a replica returns.
            process.openings += 1;
            process.opening.insert(key, OpenLog { epoch: process.openings, ..checked.with_handles(writer, reader) });
        }
        Ok(Box::new(opened))
    }
}
