//! `quorate reload`: makes an agent reload its configuration and its certificates, and reports the result.

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{CliError, Exit, Outcome, Ui};
use quorate_protocol::api::control::ReloadReport;
use quorate_protocol::limits::printable;
use serde_json::json;

/// Asks the agent to reload, and fails if it keeps its old configuration or an old certificate.
pub(crate) async fn run(global: &Global, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, AgentTarget::One)?;
    let report = client.reload().await;
    client.close().await;
    let ReloadReport { changed, needs_restart, warnings, errors } = report.map_err(find::idempotent_error)?;
    warnings.iter().for_each(|warning| ui.warn("setting_ignored", &printable(warning)));
    for key in &needs_restart {
        ui.warn("needs_restart", &format!("the change of `{}` takes effect only after a restart", printable(key)));
    }
    let names = printable(&changed.join(", "));
    if !errors.is_empty() {
        let (outcome, next) = match changed.is_empty() {
            true => (Outcome::NotApplied, "then reload again".to_owned()),
            false => (Outcome::Unknown, format!("then reload again; these have changed nevertheless: {names}")),
        };
        return Err(CliError::new(Exit::Config, printable(&errors.join("; ")), next).outcome(outcome));
    }
    if ui.is_json() {
        return ui.json(&json!({ "v": 1, "changed": changed, "needs_restart": needs_restart }));
    }
    ui.line(&format!("reloaded; changed: {}", if changed.is_empty() { "nothing" } else { &names }))
}
