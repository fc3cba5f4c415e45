//! The `clone` fault: runs a copy of an agent's data directory, and fails the run if another agent admits it.
//!
//! The fault avoids the copies that cannot be detected. The clone first runs beside its original, while that is
//! connected to all other agents, and the original stops only after each of them has refused the clone.

use super::{ActiveFault, Nemesis, REQUEST_TIMEOUT};
use crate::cli::output::{CliError, Exit};
use crate::cli::tools::torture::fleet::RunningClone;
use crate::cli::tools::torture::plan::Cloning;
use quorate_client::client::Member;
use quorate_protocol::diagnostics::FailedJoin;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How long the fault waits for the original's connections, and for the refusals of one start of the clone.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Nemesis<'_> {
    /// Copies `original`, starts the clone, stops the original, and restarts the clone and one other agent.
    pub(super) async fn start_clone(
        &mut self,
        number: usize,
        original: usize,
        cloning: Cloning,
    ) -> Result<Option<ActiveFault>, CliError> {
        let data = self.fleet.scratch(&format!("clone-{number}"));
        if cloning.is_stopped {
            self.fleet.stop(original).await?;
            self.copy(original, data.clone()).await?;
            self.fleet.start(original, false)?;
        } else {
            // The pause makes the copy a snapshot of one moment.
            self.fleet.pause(original)?;
            self.copy(original, data.clone()).await?;
            self.fleet.resume(original)?;
        }
        if !self.wait_until_connected().await? {
            self.narrator.step("  the agents are not all connected: no clone is started");
            let _ = std::fs::remove_dir_all(&data);
            return Ok(None);
        }
        self.reserve(number, original);
        let mut clone = self.spawn_clone(original, data)?;
        if !self.wait_until_refused(&mut clone).await? {
            self.narrator.step("  not every agent has met the clone: the original keeps running");
            return Ok(Some(ActiveFault::Clone(clone)));
        }
        self.fleet.agents[original].kill().await?;
        self.tally.add("kills", 1);
        for restart in 1..=cloning.restarts {
            let _ = clone.process.kill();
            let _ = clone.process.reap().await;
            if restart == cloning.restarts {
                self.restart_witness().await?;
            }
            clone = self.spawn_clone(original, clone.data)?;
            if self.wait_until_refused(&mut clone).await? {
                self.tally.add("clones_refused_alone", 1);
            }
        }
        Ok(Some(ActiveFault::Clone(clone)))
    }

    /// Checks the clone for the last time, and removes it.
    pub(super) async fn end_clone(&mut self, mut clone: RunningClone) -> Result<(), CliError> {
        self.is_refused_by_all(&clone).await?;
        let _ = clone.process.kill();
        let _ = clone.process.reap().await;
        let _ = std::fs::remove_dir_all(&clone.data);
        Ok(())
    }

    fn spawn_clone(&mut self, original: usize, data: PathBuf) -> Result<RunningClone, CliError> {
        self.tally.add("clone_starts", 1);
        self.fleet.start_clone(original, data)
    }

    /// Restarts an agent that has refused the clone, and must then remember that.
    async fn restart_witness(&mut self) -> Result<(), CliError> {
        let leader = self.watch.leader();
        let Some(witness) = self.free().into_iter().find(|agent| Some(*agent) != leader) else { return Ok(()) };
        self.fleet.stop(witness).await?;
        self.fleet.start(witness, false)
    }

    /// Waits until each agent is connected to the current process of each other. Returns `false` after the timeout.
    async fn wait_until_connected(&mut self) -> Result<bool, CliError> {
        let (began, nodes) = (Instant::now(), self.fleet.len());
        for agent in 0..nodes {
            let client = self.fleet.directory.operator(agent, REQUEST_TIMEOUT)?;
            let own_name = self.fleet.name(agent).to_owned();
            let is_peer = |member: &&Member| member.name != own_name && member.rtt_ms.is_some();
            while !client.members().await.is_ok_and(|all| all.iter().filter(is_peer).count() == nodes - 1) {
                if began.elapsed() > STEP_TIMEOUT {
                    return Ok(false);
                }
                self.supervise().await?;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(true)
    }

    /// Waits until all other agents have refused this start of the clone. Returns `false` after the timeout.
    async fn wait_until_refused(&mut self, clone: &mut RunningClone) -> Result<bool, CliError> {
        let began = Instant::now();
        while began.elapsed() < STEP_TIMEOUT && clone.process.exit_status().is_none() {
            if self.is_refused_by_all(clone).await? {
                return Ok(true);
            }
            self.supervise().await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }

    /// Returns whether all other agents have refused this start of the clone. Fails if one has admitted it.
    async fn is_refused_by_all(&self, clone: &RunningClone) -> Result<bool, CliError> {
        let client = self.fleet.directory.operator_at(&clone.addr, REQUEST_TIMEOUT)?;
        let Ok(diagnostics) = client.facts(false).await else { return Ok(false) };
        let Ok(members) = client.members().await else { return Ok(false) };
        client.close().await;
        let name = self.fleet.name(clone.original);
        // An agent learns about other members only through a connection, and lists them even after it has ended.
        if let Some(peer) = members.iter().find(|member| member.name != name && member.state != "unseen") {
            let what = format!("a clone of {name} was admitted: it lists {} as {}", peer.name, peer.state);
            return Err(CliError::new(Exit::Error, what, ""));
        }
        let is_refusal = |dial: &&FailedJoin| matches!(dial.trouble.detail.as_str(), "copy" | "stale");
        let has_refused =
            |addr: &String| diagnostics.own.dials.iter().filter(is_refusal).any(|dial| dial.seed == *addr);
        Ok(self.fleet.others(clone.original).iter().all(has_refused))
    }
}
