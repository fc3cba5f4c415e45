//! `quorate demo --topics`: grows a cluster from three agents to six under load, shows how the replicas and leaders of
//! a topic spread, and verifies its records.

use super::grid;
use crate::cli::find;
use crate::cli::output::{CliError, Exit, thousands};
use crate::cli::tools::cluster::Cluster;
use crate::cli::tools::keyed_load::{KeyedLoad, Verdict};
use crate::cli::tools::spread::{MoveWatch, is_even, share_of};
use crate::cli::tools::timeline::Timeline;
use quorate_client::client::Client;
use quorate_protocol::topics::{TopicInfo, TopicOptions};
use serde::Serialize;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const TOPIC: &str = "orders";
const SHARDS: u32 = 12;
/// The number of agents that join the first three.
const ADDED_AGENTS: usize = 3;
/// How long a new agent must be healthy before it gets replicas. The default would make the viewer wait.
const STABILIZATION: &str = "1s";
/// The interval between two rounds of the load.
const LOAD_INTERVAL: Duration = Duration::from_millis(100);
/// How long the load runs before and after the growth, so that there are records from both periods to verify.
const LOAD_ALONE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of each step. It is reached only on an overloaded machine.
const STEP_TIMEOUT: Duration = Duration::from_mins(2);

/// The summary that the demo prints as its last line in JSON mode.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    v: u32,
    agents: Vec<Share>,
    moved: usize,
    spread_ms: u128,
    longest_pause_ms: u128,
    records: u64,
    lost: u64,
    duplicated: u64,
    reordered: u64,
    seconds: f64,
}

#[derive(Debug, Serialize)]
struct Share {
    name: String,
    replicas: usize,
    leaders: usize,
}

/// Runs the steps of the demo on three agents that have not started yet.
pub(super) async fn run_steps(cluster: &mut Cluster, narrator: &Timeline<'_>) -> Result<Report, CliError> {
    let (client, topic) = create_topic(cluster, narrator).await?;
    let handle = client.topic(TOPIC).await.map_err(|error| find::error(error, false))?;
    let load = KeyedLoad::start(handle, LOAD_INTERVAL);
    narrator.step("a client appends numbered records with 100 keys; each key belongs to one shard");
    narrator.wait("appending");
    sleep(LOAD_ALONE).await;

    let began = Instant::now();
    let added = cluster.add_agents(ADDED_AGENTS, STEP_TIMEOUT).await?;
    narrator.step(&format!("started {}; they get replicas without any command", added.join(" ")));
    let mut watch = MoveWatch::new(&topic);
    let topic = wait_until_even(cluster, &client, |topic, agents| {
        for moved in watch.observe(topic) {
            let (from, to) = (moved.from.join(" "), moved.to.join(" "));
            narrator.step(&format!("  shard {:>2} moved from {from} to {to}", moved.shard));
        }
        narrator.show(&format!("{} records so far", thousands(load.acked())), &grid::draw(topic, agents));
    })
    .await?;
    let spread = began.elapsed();
    narrator.done(&format!(
        "{} replicas moved in {:.1} s, while the client was appending; all six agents have an equal share",
        watch.replicas_moved,
        spread.as_secs_f64()
    ));
    narrator.figure(&grid::draw(&topic, &cluster.names()));
    narrator.wait("appending");
    sleep(LOAD_ALONE).await;

    narrator.wait("reading all shards");
    let verdict = load.finish().await.map_err(|error| CliError::new(Exit::Error, error.to_string(), ""))?;
    report_verdict(&verdict, narrator)?;
    let seconds = (narrator.elapsed().as_secs_f64() * 10.0).round() / 10.0;
    narrator.step(&format!("done in {seconds:.1} s"));
    let share = |name: String| {
        let (replicas, leaders) = share_of(&topic, &name);
        Share { name, replicas, leaders }
    };
    let Verdict { records, lost, duplicated, reordered, longest_pause } = verdict;
    Ok(Report {
        v: 1,
        agents: cluster.names().into_iter().map(share).collect(),
        moved: watch.replicas_moved,
        spread_ms: spread.as_millis(),
        longest_pause_ms: longest_pause.as_millis(),
        records,
        lost,
        duplicated,
        reordered,
        seconds,
    })
}

/// Starts the first agents, and creates the topic on them.
async fn create_topic(cluster: &mut Cluster, narrator: &Timeline<'_>) -> Result<(Client, TopicInfo), CliError> {
    let names = cluster.names().join(" ");
    narrator.step(&format!("starting 3 agents: {names} (separate processes, each with its own TLS certificate)"));
    narrator.wait("waiting for the agents to find each other and elect a leader");
    cluster.start_all(STEP_TIMEOUT).await?;
    cluster.wait_for_voters(STEP_TIMEOUT).await?;
    let client = cluster.admin_client(STEP_TIMEOUT)?;
    narrator.wait("creating a topic");
    let settings = vec![("stabilization".into(), STABILIZATION.into())];
    client.autopilot_config(settings).await.map_err(|error| find::error(error, true))?;
    client.create_topic(TOPIC, TopicOptions::new(SHARDS)).await.map_err(|error| find::error(error, true))?;
    let topic = wait_until_even(cluster, &client, |_, _| {}).await?;
    narrator.done(&format!("created the topic {TOPIC}: {SHARDS} shards, each a Raft log with 3 replicas"));
    narrator.figure(&grid::draw(&topic, &cluster.names()));
    Ok((client, topic))
}

/// Polls the topic until all agents have equal shares of it. Passes each description to `observe`.
async fn wait_until_even(
    cluster: &mut Cluster,
    client: &Client,
    mut observe: impl FnMut(&TopicInfo, &[String]),
) -> Result<TopicInfo, CliError> {
    let (agents, mut targets, mut deadline) = (cluster.names(), Vec::new(), Instant::now() + STEP_TIMEOUT);
    while Instant::now() < deadline {
        cluster.ensure_all_running()?;
        if let Some(topic) = client.topics().await.map_err(|error| find::error(error, false))?.pop() {
            observe(&topic, &agents);
            if is_even(&topic, &agents) {
                return Ok(topic);
            }
            // Each move that starts shows that a slow machine still makes progress.
            let current: Vec<_> = topic.shards.into_iter().map(|shard| shard.target).collect();
            if current != targets {
                (targets, deadline) = (current, Instant::now() + STEP_TIMEOUT);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    let what = format!("the replicas and leaders are not even, and nothing has moved for {} s", STEP_TIMEOUT.as_secs());
    Err(CliError::new(Exit::Error, what, ""))
}

fn report_verdict(verdict: &Verdict, narrator: &Timeline<'_>) -> Result<(), CliError> {
    let Verdict { records, lost, duplicated, reordered, longest_pause } = *verdict;
    let counts = format!("{lost} lost, {duplicated} duplicated, {reordered} out of order");
    if !verdict.is_clean() {
        return Err(CliError::new(
            Exit::Corrupt,
            format!("the topic differs from what was acknowledged ({counts})"),
            "",
        ));
    }
    let (records, pause) = (thousands(records), thousands(longest_pause.as_millis() as u64));
    narrator.done(&format!("all {records} records are there once, in order by key: {counts}"));
    narrator.done(&format!("no append failed, and the slowest took {pause} ms"));
    Ok(())
}
