//! The end of a run: waits for the healed cluster to converge, then reads and checks every replica.
//!
//! The checks do not trust the agents' status reports. They use the entries that each agent sends and the files on its
//! disk.

use super::fleet::{AgentDirectory, Fleet};
use super::keys::KeyRecording;
use super::nemesis::Nemesis;
use super::payload::number;
use super::watch::StatusMonitor;
use crate::cli::find;
use crate::cli::output::{CliError, Exit};
use crate::cli::tools::replica;
use crate::cli::tools::timeline::Timeline;
use quorate_node::machine::settings::Settings;
use quorate_protocol::api::AutopilotMember;
use quorate_protocol::history::Replica;
use quorate_protocol::record::Record;
use quorate_raft::wal;
use quorate_server::server::OfflineDataDir;
use quorate_server::server::offline::shards::StoredShards;
use std::cell::RefCell;
use std::time::{Duration, Instant};

/// Timeout for all agents to recover. It is long because of agents that have lost their data directory. Such an agent
/// must wait 30 seconds before it can rejoin under its old name, and then has to copy a large log.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_mins(2);
/// Interval at which the agents' status is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for a request for the autopilot's state.
const AUTOPILOT_TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest valid `flap_window`.
const SHORT_WINDOW: &str = "10s";
/// Timeout for reading one replica's whole log.
const READ_TIMEOUT: Duration = Duration::from_mins(2);

/// Waits until every agent is a healthy voter with the complete log, and returns how long that took.
pub(super) async fn wait_for_convergence(
    nemesis: &mut Nemesis<'_>,
    watch: &StatusMonitor,
    narrator: &Timeline<'_>,
) -> Result<Duration, CliError> {
    let began = Instant::now();
    let goal = watch.committed();
    let mut is_window_shortened = false;
    loop {
        nemesis.supervise().await?;
        let nodes = nemesis.fleet.len();
        let problems: Vec<_> = (0..nodes)
            .filter_map(|agent| Some(format!("{}: {}", nemesis.fleet.name(agent), watch.problem(agent, goal)?)))
            .chain(nemesis.topic_problem())
            .collect();
        let voters = (0..nodes).filter_map(|agent| watch.of(agent)).all(|status| status.voters.len() == nodes);
        let is_recovered = nemesis.all_replicas_recovered();
        if problems.is_empty() && voters && is_recovered {
            return Ok(began.elapsed());
        }
        if began.elapsed() > CONVERGENCE_TIMEOUT {
            let why = if problems.is_empty() {
                "the voters differ from the running agents".into()
            } else {
                problems.join("; ")
            };
            let what = format!("the agents did not recover within {} s ({why})", CONVERGENCE_TIMEOUT.as_secs());
            return Err(CliError::new(Exit::Error, what, ""));
        }
        // The autopilot promotes an unstable learner only once its failures have expired, which takes 10 minutes by
        // default. The check that the cluster settles restores that default.
        let directory = &nemesis.fleet.directory;
        if !is_window_shortened && let Some(name) = find_unstable_learner(directory, watch).await? {
            narrator
                .step(&format!("{name} has failed too often to be promoted; setting flap_window to {SHORT_WINDOW}"));
            directory.configure(&[("flap_window", SHORT_WINDOW)]).await?;
            is_window_shortened = true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Asks the leader for a learner that has failed too often to be promoted. Returns `None` if no leader responds.
async fn find_unstable_learner(directory: &AgentDirectory, watch: &StatusMonitor) -> Result<Option<String>, CliError> {
    let Some(leader) = watch.leader() else { return Ok(None) };
    let client = directory.operator(leader, AUTOPILOT_TIMEOUT)?;
    let state = client.autopilot_state().await;
    client.close().await;
    Ok(state.into_iter().flat_map(|state| state.members).find(is_unstable_learner).map(|member| member.name))
}

fn is_unstable_learner(member: &AutopilotMember) -> bool {
    member.raft == "learner" && member.flaps >= Settings::default().flaps_max
}

/// Reads one agent's log from offset `first`, including every acknowledged record. Also returns the first offset that
/// the agent reports. Adds the changes of keys in that log, and the agent's final keys, to `keys`.
pub(super) async fn read(
    directory: &AgentDirectory,
    agent: usize,
    name: &str,
    first: u64,
    keys: &mut KeyRecording,
) -> Result<(Replica<u64>, u64), CliError> {
    let client = directory.operator(agent, READ_TIMEOUT)?;
    let keys = RefCell::new(keys);
    let observe = |record: &Record, offset| {
        keys.borrow_mut().observe(offset, record);
        number(record, offset)
    };
    let sent = replica::read(&client, name, first, &observe).await?;
    keys.into_inner().read_store(&client, name).await?;
    let status = client.status().await.map_err(|e| find::error(e, false))?;
    client.close().await;
    Ok((sent.replica, status.first))
}

/// Verifies every checksum on the disks of the stopped agents and describes each corruption found.
pub(super) fn damaged(fleet: &Fleet) -> Result<Vec<String>, CliError> {
    let mut all = Vec::new();
    for agent in &fleet.agents {
        let failed = |error: quorate_server::server::Error| CliError::from_parts(Exit::Error, error.what_and_next());
        let shards = StoredShards::read(&agent.data).map_err(failed)?.folders;
        let shards =
            shards.into_iter().map(|folder| (format!("{}, shard {}", agent.name, folder.key.number), folder.path));
        for (name, folder) in [(agent.name.clone(), agent.data.clone())].into_iter().chain(shards) {
            let Some(offline_dir) = OfflineDataDir::open_folder(&agent.data, &folder).map_err(failed)? else {
                all.push(format!("{name} has no log"));
                continue;
            };
            let verified = wal::verify(offline_dir.log(), &mut |_| None);
            let verified = verified.map_err(|e| CliError::system(&format!("cannot verify {name}"), &e, ""))?;
            all.extend(verified.damaged.iter().map(|d| format!("{name}: {} at byte {}: {}", d.file, d.offset, d.what)));
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_learner_that_has_reached_flaps_max_is_unstable() {
        let members = [("learner", 2), ("learner", 3), ("voter", 3), ("none", 3)];
        let members = members.map(|(raft, flaps)| AutopilotMember { raft: raft.into(), flaps, ..Default::default() });
        assert_eq!(members.each_ref().map(is_unstable_learner), [false, true, false, false]);
    }
}
