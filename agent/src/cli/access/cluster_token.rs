//! `quorate token generate` and `quorate token add`, and the warning that a cluster token outlives a stolen machine.

use super::rows::date;
use crate::cli::Global;
use crate::cli::find::{self, AgentTarget};
use crate::cli::output::{CliError, Exit, Ui};
use quorate_certs::ClusterToken;
use quorate_cli::secret::protect_stdout;
use quorate_client::client::Client;
use quorate_protocol::access::{CredentialId, CredentialInfo, CredentialState};
use quorate_server::config::token::{TOKEN_VARIABLE, TokenSource};
use serde_json::json;
use std::path::PathBuf;

pub(super) fn generate(is_light: bool, ui: &Ui) -> Result<(), CliError> {
    protect_stdout()?;
    let token =
        ClusterToken::generate(is_light).map_err(|error| CliError::from_parts(Exit::Error, error.what_and_next()))?;
    if ui.is_json() {
        return ui.json(&json!({ "v": 1, "id": id(&token), "token": token.reveal(), "light": is_light }));
    }
    ui.line(&token.reveal())?;
    ui.note(&format!(
        "this token has the id {}; it is an admin's credential, so keep it in a secret store",
        id(&token)
    ));
    Ok(())
}

pub(super) async fn add(global: &Global, file: Option<PathBuf>, ui: &Ui) -> Result<(), CliError> {
    let tokens = TokenSource::new(file, std::env::var_os(TOKEN_VARIABLE)).read_cluster_tokens();
    let tokens = tokens.map_err(|error| CliError::from_parts(Exit::Usage, error.what_and_next()))?;
    if tokens.is_empty() {
        let hint = "make one with `quorate token generate`; the cluster knows its join tokens already";
        return Err(CliError::new(Exit::Usage, "this is a join token, not a cluster token", hint));
    }
    let client = find::client(global, AgentTarget::Any)?;
    let added = add_all(&client, &tokens, ui).await;
    client.close().await;
    let added = ui.record_write(added)?.into_iter();
    if ui.is_json() {
        let object = |(token, expires)| json!({ "id": id(token), "light": token.is_light(), "expires": date(expires) });
        return ui.json(&json!({ "v": 1, "tokens": Vec::from_iter(added.map(object)) }));
    }
    for (token, expires) in added {
        let kind = if token.is_light() { "light token" } else { "token" };
        ui.line(&format!("the {kind} {} is valid until {}", id(token), date(expires)))?;
    }
    ui.note("machines can join with a token only through agents that have it in their own --token-file");
    Ok(())
}

/// Returns the tokens that the cluster accepts, each with its expiry. A revoked token may linger in the servers' file, so
/// it is an error only if all are revoked.
async fn add_all<'a>(
    client: &Client,
    tokens: &'a [ClusterToken],
    ui: &Ui,
) -> Result<Vec<(&'a ClusterToken, i64)>, CliError> {
    let listed = client.access_list().await.map_err(find::idempotent_error)?.credentials;
    let (mut added, mut revoked) = (Vec::new(), Vec::new());
    for token in tokens {
        let own = Some(CredentialId(token.key_hash().to_bytes()));
        if listed.iter().any(|it| it.id == own && it.state == CredentialState::Revoked) {
            revoked.push(id(token));
            continue;
        }
        let result = client.add_cluster_token(token).await.map_err(find::idempotent_error);
        let with_id =
            |error: CliError| CliError { message: format!("token {}: {}", id(token), error.message), ..error };
        added.push((token, result.map_err(with_id)?));
    }
    let what = format!("a revoked token cannot be added again ({})", revoked.join(", "));
    if added.is_empty() {
        return Err(CliError::new(Exit::NotAuthorised, what, "make another with `quorate token generate`"));
    }
    if !revoked.is_empty() {
        ui.warn("token_revoked", &format!("{what}; remove it from the file"));
    }
    Ok(added)
}

/// Warns that the cluster tokens among `listed` stay valid, although the command may be a response to a theft.
pub(super) fn warn_of_valid_tokens(listed: &[CredentialInfo], ui: &Ui) {
    let ids = listed.iter().filter(|it| it.is_cluster_token && it.state == CredentialState::Active);
    let ids = ids.filter_map(|it| Some(it.id?.to_string()));
    let ids = Vec::from_iter(ids).join(", ");
    if !ids.is_empty() {
        let what = format!(
            "a stolen machine can still join, or pose as this cluster to new machines, with a cluster token ({ids})"
        );
        let next = "after a theft, replace its tokens: `quorate token generate`, `quorate token add` and `quorate revoke --id`";
        ui.warn("cluster_token_valid", &format!("{what}; {next}"));
    }
}

fn id(token: &ClusterToken) -> String {
    CredentialId(token.key_hash().to_bytes()).to_string()
}
