//! `quorate forget NAME`: permanently removes a failed agent.
//!
//! It never removes a live agent, which should use `quorate leave` instead.

use super::Global;
use super::departure::depart;
use super::find::{self, AgentTarget};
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
}

/// Asks the leader to remove the agent, and waits until the removal is committed.
pub(crate) async fn run(global: &Global, args: &ForgetArgs, ui: &Ui) -> Result<(), CliError> {
    let name = &args.name;
    check_name(name).map_err(|e| CliError::new(Exit::Usage, e.to_string(), "list names with `quorate members`"))?;
    let request = async |global: &Global| {
        let client = find::client(global, AgentTarget::Any)?;
        let nodes = client.forget(name).await;
        client.close().await;
        ui.record_write(nodes.map_err(find::idempotent_error))
    };
    let (nodes, is_revoked) = depart(global, ui, Some(name), request).await?;
    if ui.is_json() {
        let nodes = nodes.iter().map(|node| format!("{node:016x}")).collect();
        ui.json(&ForgottenObject { v: 1, forgotten: name, nodes, certificate_revoked: is_revoked })?;
    } else {
        ui.line(&format!("{} is forgotten", printable(name)))?;
    }
    note_removal(name, is_revoked, ui);
    Ok(())
}
