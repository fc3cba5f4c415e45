//! `quorate leave`: makes one agent leave the cluster permanently.
//!
//! If several agents run on this machine, the operator must name one.

use super::Global;
use super::departure::{Departed, depart, join_flags};
use super::find::{self, AgentTarget};
use super::output::{CliError, Ui};
use serde::Serialize;

#[derive(Serialize)]
struct LeftObject {
    v: u32,
    left: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    certificate_revoked: bool,
}

/// Asks the agent to leave and waits until its removal is committed.
pub(crate) async fn run(global: &Global, ui: &Ui) -> Result<(), CliError> {
    let request = async |global: &Global| {
        let client = find::client(global, AgentTarget::One)?;
        let left = client.leave().await;
        client.close().await;
        ui.record_write(left.map_err(find::idempotent_error))
    };
    let Departed { is_revoked, .. } = depart(global, ui, None, request).await?;
    if ui.is_json() {
        ui.json(&LeftObject { v: 1, left: true, certificate_revoked: is_revoked })?;
    } else {
        ui.line("left")?;
    }
    ui.note("this is final: the agent is removed; it moves its data into left-TIME in its data directory, and stops");
    let flags = join_flags(is_revoked);
    ui.note(&format!("to let it join again, start it with {flags}: it joins as a new node, under the same name"));
    Ok(())
}
