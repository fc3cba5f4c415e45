//! Injects the individual faults. Each function returns the state that is needed to end the fault later.
//!
//! The caller chooses the target agent.

use super::{ActiveFault, Nemesis, REQUEST_TIMEOUT};
use crate::cli::output::{CliError, Exit};
use crate::cli::tools::torture::damage::{self, LogPart};
use crate::cli::tools::torture::fleet::copy_dir;
use crate::cli::tools::torture::lost_checkpoints;
use crate::cli::tools::torture::partition::Overlay;
use crate::cli::tools::torture::plan::{CheckpointLoss, Corruption};
use quorate_protocol::api::RetentionRequest;
use quorate_server::server::offline::shards::StoredShards;
use std::path::PathBuf;
use std::time::Duration;

impl Nemesis<'_> {
    pub(super) async fn kill(&mut self, number: usize, agents: &[usize]) -> Result<Option<ActiveFault>, CliError> {
        for agent in agents {
            self.reserve(number, *agent);
            self.fleet.agents[*agent].send_kill()?;
        }
        for agent in agents {
            self.fleet.agents[*agent].kill().await?;
        }
        self.tally.add("kills", agents.len() as u64);
        Ok(Some(ActiveFault::Down(agents.to_vec())))
    }

    /// Kills `victim`, and then lets `damage` change its files.
    pub(super) async fn kill_and_damage(
        &mut self,
        number: usize,
        victim: usize,
        damage: impl FnOnce(&mut Self) -> Result<(), CliError>,
    ) -> Result<Option<ActiveFault>, CliError> {
        self.mark_damaged(victim);
        let active = self.kill(number, &[victim]).await?;
        damage(self).map(|()| active)
    }

    pub(super) fn pause(&mut self, number: usize, agents: &[usize]) -> Result<Option<ActiveFault>, CliError> {
        for agent in agents {
            self.reserve(number, *agent);
            self.fleet.pause(*agent)?;
        }
        self.tally.add("pauses", agents.len() as u64);
        Ok(Some(ActiveFault::Paused(agents.to_vec())))
    }

    /// Requests a leadership transfer and ignores the result, because the test continues either way.
    pub(super) fn transfer(&self, leader: usize) {
        if let Ok(client) = self.fleet.directory.operator(leader, REQUEST_TIMEOUT) {
            tokio::spawn(async move {
                let _ = client.transfer(None).await;
                client.close().await;
            });
        }
    }

    /// Requests a trim of the oldest records through the given agent, without blocking the schedule.
    pub(super) fn trim(&mut self, through: usize, per_mille: u16) -> Result<(), CliError> {
        let (first, next) = (self.watch.first(), self.watch.next());
        let before = first + next.saturating_sub(first) * u64::from(per_mille) / 1_000;
        let client = self.fleet.directory.operator(through, REQUEST_TIMEOUT)?;
        self.trims.record_request(before);
        let trims = self.trims.clone();
        self.trimming.push(tokio::spawn(async move {
            if let Ok(status) = client.keep(RetentionRequest::Trim { before }).await {
                trims.confirm(status.first);
            }
            client.close().await;
        }));
        Ok(())
    }

    pub(super) fn lose_checkpoints(&mut self, victim: usize, loss: CheckpointLoss) -> Result<(), CliError> {
        let lost = lost_checkpoints::lose(&self.fleet.agents[victim].data, loss);
        let lost = lost.map_err(|e| CliError::system("cannot delete or overwrite checkpoints", &e, ""))?;
        self.tally.add("states_lost", lost);
        Ok(())
    }

    pub(super) fn lose_replica(&mut self, victim: usize) -> Result<(), CliError> {
        let stored = StoredShards::read(&self.fleet.agents[victim].data);
        let folders = stored.map_err(|e| CliError::from_parts(Exit::Error, e.what_and_next()))?.folders;
        let Some(folder) = folders.iter().find(|folder| self.shards_with_loss.insert(folder.key.number)) else {
            self.narrator.step("  each of its shards has lost a replica already: nothing is removed");
            return Ok(());
        };
        self.narrator.step(&format!("  {} shards/{}", self.fleet.name(victim), folder.key));
        std::fs::remove_dir_all(&folder.path).map_err(|e| CliError::system("cannot remove a folder", &e, ""))
    }

    pub(super) fn overlay(&mut self, number: usize, overlay: Overlay) -> Option<ActiveFault> {
        self.overlays.insert(number, overlay);
        self.set_network();
        Some(ActiveFault::Network)
    }

    pub(super) fn leave(&mut self, number: usize, victim: usize) -> Result<Option<ActiveFault>, CliError> {
        self.mark_damaged(victim);
        self.reserve(number, victim);
        self.fleet.states[victim].may_leave = true;
        let client = self.fleet.directory.operator(victim, REQUEST_TIMEOUT)?;
        // Leave in the background, because a partition may have to heal before the request can succeed.
        let leaving = tokio::spawn(async move {
            let left = client.leave().await;
            client.close().await;
            left
        });
        self.leaving.push((victim, leaving));
        Ok(Some(ActiveFault::Left(victim)))
    }

    pub(super) async fn copy(&self, victim: usize, to: PathBuf) -> Result<(), CliError> {
        let from = self.fleet.agents[victim].data.clone();
        let copied = tokio::task::spawn_blocking(move || copy_dir(&from, &to)).await;
        let copied = copied.map_err(|e| CliError::system("cannot copy a directory", &e, ""))?;
        copied.map_err(|e| CliError::system("cannot copy a directory", &e, "free some space, or use --dir"))
    }

    /// Restarts the agent on an old copy of its data directory. The first call for an agent makes that copy; later
    /// calls reuse it.
    pub(super) async fn roll_back(&mut self, number: usize, victim: usize) -> Result<Option<ActiveFault>, CliError> {
        self.reserve(number, victim);
        self.fleet.stop(victim).await?;
        let backup = match self.backups.get(&victim) {
            Some(backup) => backup.clone(),
            None => {
                let backup = self.fleet.scratch(&format!("backup-{}", self.fleet.name(victim)));
                self.copy(victim, backup.clone()).await?;
                self.backups.insert(victim, backup.clone());
                // Restart the agent twice, so that the copy becomes outdated.
                for _ in 0..2 {
                    self.fleet.start(victim, false)?;
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    self.fleet.stop(victim).await?;
                }
                backup
            }
        };
        let (data, saved_dir) =
            (self.fleet.agents[victim].data.clone(), self.fleet.scratch(&format!("aside-{number}")));
        let moved = |e| CliError::system("cannot move a directory", &e, "");
        // Copy instead of renaming, because the directory may be on a separate file system.
        copy_dir(&data, &saved_dir).map_err(moved)?;
        self.wipe_data_dir(victim)?;
        copy_dir(&backup, &data).map_err(moved)?;
        self.fleet.start(victim, false)?;
        Ok(Some(ActiveFault::OldCopy(victim, saved_dir)))
    }

    pub(super) fn damage(&mut self, victim: usize, corruption: Corruption, part: LogPart) -> Result<(), CliError> {
        let data = self.fleet.agents[victim].data.clone();
        let corrupted = damage::corrupt(&data, corruption, part, &mut self.rng);
        let corrupted = corrupted.map_err(|e| CliError::system("cannot damage a directory", &e, ""))?;
        for corrupted in &corrupted {
            let file = corrupted.file.strip_prefix(&data).unwrap_or(&corrupted.file).display();
            let (bytes, offset) = (corrupted.bytes, corrupted.offset);
            self.narrator.step(&format!("  {} {file}: {bytes} bytes at {offset}", self.fleet.name(victim)));
        }
        self.tally.add("damages", corrupted.len() as u64);
        self.tally.add("damaged_bytes", corrupted.iter().map(|corrupted| corrupted.bytes).sum());
        Ok(())
    }

    /// Corrupts a different part of each agent's log, so that every lost entry survives on the other agents.
    pub(super) async fn damage_all(
        &mut self,
        number: usize,
        corruption: Corruption,
    ) -> Result<Option<ActiveFault>, CliError> {
        let all = self.free();
        let ongoing = self.kill(number, &all).await?;
        let used = |agent: usize| damage::used(&self.fleet.agents[agent].data).unwrap_or(0);
        let used: Vec<_> = all.iter().map(|agent| used(*agent)).collect();
        let (least, most) = (used.iter().min().copied().unwrap_or(0), used.iter().max().copied().unwrap_or(0));
        // Skip the corruption if the agents' logs differ in length by more than 5 %. Each agent is corrupted in a
        // different part of its log. With unequal lengths those parts could overlap, so the same entry could be
        // corrupted on several agents.
        if most - least > least / 20 {
            self.narrator.step("  their files differ too much: nothing is damaged");
            return Ok(ongoing);
        }
        for agent in &all {
            self.mark_damaged(*agent);
            self.damage(*agent, corruption, LogPart::Nth(*agent as u64, all.len() as u64))?;
        }
        Ok(ongoing)
    }

    pub(super) fn wipe_data_dir(&mut self, victim: usize) -> Result<(), CliError> {
        let data = &self.fleet.agents[victim].data;
        std::fs::remove_dir_all(data).map_err(|e| CliError::system("cannot wipe a directory", &e, ""))
    }

    pub(super) fn fill_disk(&mut self, number: usize) -> Result<Option<ActiveFault>, CliError> {
        let Some(disk) = &self.small_disk else { return Ok(None) };
        let agent = disk.agent();
        disk.fill()?;
        self.reserve(number, agent);
        Ok(Some(ActiveFault::DiskFull(agent)))
    }
}
