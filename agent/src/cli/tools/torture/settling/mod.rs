//! The check that the cluster has settled after the last fault, and is fit for use.
//!
//! Every fault of a run is healed, so nothing is exempt. The check adds a topic and an agent, and therefore follows the
//! comparison of the replicas. [`Load::probe`](super::load::Load::probe) checks earlier that ready agents serve.
//!
//! The system tests of `procedures` include the submodules, which therefore use nothing else of this program.

mod addresses;
mod growth;
mod stability;
mod steps;

pub(super) use growth::NEW_SHARDS;

use super::fleet::Fleet;
use super::watch::StatusMonitor;
use crate::cli::output::CliError;
use crate::cli::tools::timeline::Timeline;
use serde::Serialize;
use std::time::Duration;
use steps::eventually;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The default of `flap_window`. A run shortens it while it injects faults into a topic, or waits for an unstable learner.
const FLAP_WINDOW: &str = "10m";

/// The result of the check.
#[derive(Debug, Default, Serialize)]
pub(super) struct Settling {
    /// Whether every step succeeded.
    good: bool,
    /// For how long no leader and no voter changed.
    stable_ms: u64,
    /// Number of logs that the new agent has copied, including the main log.
    logs_copied: usize,
}

impl Settling {
    pub(super) fn line(&self) -> String {
        if !self.good {
            return "no".into();
        }
        format!(
            "leaders and voters stayed for {:.1} s; a new topic took records, and a new agent copied {} logs",
            self.stable_ms as f64 / 1e3,
            self.logs_copied
        )
    }
}

/// Runs all steps after a run of length `span`, and adds a finding for each that fails.
pub(super) async fn check(
    fleet: &mut Fleet,
    watch: &StatusMonitor,
    span: Duration,
    narrator: &Timeline<'_>,
    findings: &mut Vec<String>,
) -> Result<Settling, CliError> {
    let directory = fleet.directory.clone();
    directory.configure(&[("flap_window", FLAP_WINDOW)]).await?;
    let clients = (0..fleet.len()).map(|agent| directory.operator(agent, REQUEST_TIMEOUT));
    let clients = clients.collect::<Result<Vec<_>, _>>()?;

    // The topic is created first, so that the stability check covers its shards. The new agent could otherwise also
    // replace an agent that is wrongly considered unusable.
    narrator.wait("creating a topic");
    let topic = eventually(async || growth::fill_topic(&clients[0]).await).await;
    narrator.wait("checking that leaders and voters stay");
    let stable = stability::wait(async || watch.of(watch.leader()?), &clients[0], span).await;
    narrator.wait("checking the addresses");
    let agents = directory.public.iter().enumerate().map(|(agent, addr)| (fleet.name(agent).to_owned(), addr.clone()));
    let agents: Vec<_> = agents.collect();
    let addresses = eventually(async || addresses::check(&agents, &clients).await).await;
    narrator.wait("adding an agent");
    directory.configure(&[("stabilization", "0s")]).await?;
    let newcomer = directory.operator_at(&fleet.start_newcomer()?, REQUEST_TIMEOUT)?;
    let copied = growth::wait_for_copies(&fleet.newcomer.name, &newcomer, &clients[0], topic.is_ok()).await;
    fleet.newcomer.kill().await?;

    let problems = [topic.as_ref().err(), stable.as_ref().err(), addresses.as_ref().err(), copied.as_ref().err()];
    findings.extend(problems.iter().flatten().map(|problem| format!("the cluster has not settled: {problem}")));
    Ok(Settling {
        good: problems.iter().all(Option::is_none),
        stable_ms: stable.map_or(0, |time| time.as_millis() as u64),
        logs_copied: copied.unwrap_or(0),
    })
}
