//! `quorate access list` shows the keys, tokens, revocations and grants of the cluster, and `token list` only the tokens.

use super::rows::{CredentialObject, GrantObject, credentials_table, grants_table};
use crate::cli::Global;
use crate::cli::find::{self, AgentTarget};
use crate::cli::output::{CliError, Ui};
use quorate_protocol::access::CredentialKind;
use serde::Serialize;

#[derive(Serialize)]
struct ListObject<'a> {
    v: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    grants: Option<Vec<GrantObject<'a>>>,
    credentials: Vec<CredentialObject<'a>>,
}

pub(super) async fn run(global: &Global, only_tokens: bool, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, AgentTarget::Any)?;
    let listed = client.access_list().await;
    client.close().await;
    let mut listed = listed.map_err(|error| find::error(error, false))?;
    if only_tokens {
        listed.grants.clear();
        listed.credentials.retain(|it| matches!(it.kind, CredentialKind::JoinToken | CredentialKind::ApiToken));
    }
    let grants: Vec<_> = listed.grants.iter().map(GrantObject::of).collect();
    let credentials = CredentialObject::sorted(&listed.credentials);
    if ui.is_json() {
        return ui.json(&ListObject { v: 1, grants: (!only_tokens).then_some(grants), credentials });
    }
    let credentials = (!credentials.is_empty()).then(|| credentials_table(&credentials));
    let grants = (!grants.is_empty()).then(|| grants_table(&grants));
    let tables: Vec<String> = credentials.into_iter().chain(grants).collect();
    if tables.is_empty() {
        let all = "there are no tokens, revocations or grants; certificates of an outside authority are not listed";
        ui.note(if only_tokens { "there are no tokens" } else { all });
        return Ok(());
    }
    ui.line(&tables.join("\n\n"))
}
