//! `quorate forget NAME`: permanently removes a failed agent.
//!
//! It never removes a live agent, which should use `quorate leave` instead.

use super::Global;
use super::departure::{Departed, depart};
use super::find::{self, AgentTarget};
use super::operate::tolerance;
use super::output::{CliError, Exit, Ui};
use super::remove::note_removal;
use clap::Args;
use quorate_protocol::limits::{check_name, printable};
use serde::Serialize;

/// Arguments of `quorate forget`.
#[derive(Debug, Args)]
pub(crate) struct ForgetArgs {
    /// The name of the failed agent
    #[arg(value_name = "NAME")]
    name: String,
}

#[derive(Serialize)]
struct ForgottenObject<'a> {
    v: u32,
    forgotten: &'a str,
    nodes: Vec<String>,
    certificate_revoked: bool,
    /// The number of failures that all logs tolerate, if the agent has reported it.
    tolerates: Option<u32>,
}

/// Asks the leader to remove the agent, and waits until the removal is committed and its replicas are replaced.
pub(crate) async fn run(global: &Global, args: &ForgetArgs, ui: &Ui) -> Result<(), CliError> {
    let name = &args.name;
    check_name(name).map_err(|e| CliError::new(Exit::Usage, e.to_string(), "list names with `quorate members`"))?;
    let request = async |global: &Global| {
        let client = find::client(global, AgentTarget::Any)?;
        let nodes = client.forget(name).await;
        let status = if nodes.is_ok() { client.status().await.ok() } else { None };
        client.close().await;
        Ok((ui.record_write(nodes.map_err(find::idempotent_error))?, status.map(|status| status.tolerates)))
    };
    let Departed { response: (nodes, main_tolerates), is_revoked, shards_tolerate } =
        depart(global, ui, Some(name), request).await?;
    let tolerates = main_tolerates.map(|main| shards_tolerate.map_or(main, |shards| shards.min(main)));
    if ui.is_json() {
        let nodes = nodes.iter().map(|node| format!("{node:016x}")).collect();
        ui.json(&ForgottenObject { v: 1, forgotten: name, nodes, certificate_revoked: is_revoked, tolerates })?;
    } else {
        let tolerance = tolerates.map(|failures| format!("; {}", tolerance(failures))).unwrap_or_default();
        ui.line(&format!("{} is forgotten{tolerance}", printable(name)))?;
    }
    note_removal(name, is_revoked, ui);
    Ok(())
}
