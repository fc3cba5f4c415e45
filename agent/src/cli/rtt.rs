//! `quorate rtt A [B]`: shows the round-trip time between two agents, as measured on their connection.

use super::Global;
use super::find::{self, AgentTarget};
use super::listing;
use super::measuring::measure;
use super::output::{CliError, Exit, Ui};
use clap::Args;
use quorate_client::client::Client;
use quorate_protocol::cluster_size::IMMEDIATE_MESH_MAX;
use quorate_protocol::limits::printable;
use serde::Serialize;

/// Arguments of `quorate rtt`.
#[derive(Debug, Args)]
pub(crate) struct RttArgs {
    /// The first agent
    #[arg(value_name = "A", value_parser = super::name)]
    a: String,
    /// The second agent [default: the agent that this command connects to]
    #[arg(value_name = "B", value_parser = super::name)]
    b: Option<String>,
}

#[derive(Serialize)]
struct RttObject {
    v: u32,
    rtt_ms: f64,
    measured: bool,
}

/// Prints the measured or estimated round-trip time in milliseconds.
pub(crate) async fn run(global: &Global, args: &RttArgs, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, AgentTarget::Any)?;
    let (rtt_ms, measured) = rtt(&client, args, ui).await?;
    client.close().await;
    let rtt_ms = (rtt_ms * 1_000.0).round() / 1_000.0;
    if ui.is_json() { ui.json(&RttObject { v: 1, rtt_ms, measured }) } else { ui.line(&rtt_ms.to_string()) }
}

async fn rtt(client: &Client, args: &RttArgs, ui: &Ui) -> Result<(f64, bool), CliError> {
    let mut members = listing::members(client, ui).await?.items;
    let named = members.iter().filter(|it| it.name == args.a || args.b.as_ref() == Some(&it.name));
    let unconnected: Vec<String> =
        named.filter(|it| it.state == "alive" && it.rtt_ms.is_none()).map(|it| it.name.clone()).collect();
    // A member connects to the queried agent in order to reply. Only an admin may send the query.
    if members.len() > IMMEDIATE_MESH_MAX && !unconnected.is_empty() && measure(client, unconnected).await.is_ok() {
        members = client.members().await.map_err(|error| find::error(error, false))?;
    }
    let rtt_from_queried = |name: &str| members.iter().find(|member| member.name == name).map(|member| member.rtt_ms);
    let unknown = |name: &str| {
        CliError::new(
            Exit::NotFound,
            format!("no agent {} is known", printable(name)),
            "list all with `quorate members`",
        )
    };
    let a = rtt_from_queried(&args.a).ok_or_else(|| unknown(&args.a))?;
    let not_connected = |b: &str| {
        let what = format!("{} and {} are not connected", printable(&args.a), printable(b));
        CliError::new(Exit::NotFound, what, "in a large cluster, agents connect to each other only on demand")
    };
    let Some(b) = &args.b else {
        return a.map(|ms| (ms, true)).ok_or_else(|| not_connected("the agent that was asked"));
    };
    let b_rtt = rtt_from_queried(b).ok_or_else(|| unknown(b))?;
    let (seen, _) = measure(client, vec![args.a.clone()]).await?;
    let measured = seen.values().flat_map(|seen| &seen.to).find(|to| to.name == *b).and_then(|to| to.rtt_ms);
    // If A and B are not connected, estimate an upper bound: the sum of their round-trip times to the agent that this
    // command is connected to.
    let estimated = || a.zip(b_rtt).map(|(a, b)| a + b);
    measured.map(|ms| (ms, true)).or_else(|| estimated().map(|ms| (ms, false))).ok_or_else(|| not_connected(b))
}
