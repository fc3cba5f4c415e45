//! `quorate revoke`: permanently revokes a name, a key or a token, and reports which agents have confirmed that.

use super::rows::{CredentialObject, credentials_table};
use crate::cli::find::{self, AgentTarget};
use crate::cli::output::{CliError, Exit, Outcome, Ui};
use crate::cli::{Global, confirm};
use clap::{ArgGroup, Args};
use quorate_certs::{Identity, KeyHash, Principal};
use quorate_client::client::{Client, ClientError};
use quorate_protocol::access::{
    CredentialId, CredentialInfo, CredentialKind, CredentialState, Owner, OwnerRole, RevokeTarget, Revoked,
};
use quorate_protocol::api::{Code, Effect, Failure};
use quorate_protocol::fields;
use quorate_protocol::limits::printable;
use quorate_protocol::spelling;
use quorate_protocol::unlisted_variant;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// Arguments of `quorate revoke`.
#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("target").required(true)),
    after_help = "A revocation is permanent, and closes the affected connections. A revoked agent is also removed from the \
                  cluster. With an outside authority, a revoked name can never be used again."
)]
pub(crate) struct RevokeArgs {
    /// Revoke all keys and tokens of this agent or client, and the unused join tokens that it created
    #[arg(group = "target", value_name = "NAME")]
    name: Option<String>,
    /// Revoke one key or token, by the id that `quorate access list` shows
    #[arg(long, group = "target", value_name = "ID")]
    id: Option<String>,
    /// Revoke the key of this certificate: a file, or a directory with cert.pem
    #[arg(long, group = "target", value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Serialize)]
struct RevokedObject<'a> {
    v: u32,
    revoked: Vec<CredentialObject<'a>>,
    confirmed: &'a [String],
    silent: &'a [String],
    rotated: bool,
    made: Vec<CredentialObject<'a>>,
}

impl RevokeArgs {
    fn target(&self, identity: &Identity) -> Result<RevokeTarget, CliError> {
        if let Some(path) = &self.cert {
            return key_of(path, identity);
        }
        let text = self.id.as_ref().or(self.name.as_ref()).map_or("", String::as_str);
        let usage = |what: String| CliError::new(Exit::Usage, what, "`quorate access list` shows names and ids");
        // The usual errors would quote the secret.
        if ["qj1_", "qa1_"].iter().any(|prefix| text.contains(prefix)) {
            return Err(usage("this is a token, not its name or id".into()));
        }
        if self.id.is_some() {
            let mut id = [0; 8];
            hex::decode_to_slice(text, &mut id).map_err(|_| usage("an id has 16 hexadecimal digits".into()))?;
            return Ok(RevokeTarget::Id(id));
        }
        let target = RevokeTarget::Name(text.into());
        target.check().map_err(usage)?;
        Ok(target)
    }
}

/// Returns the key of the certificate at `path`, which must belong to the same cluster as `identity`.
fn key_of(path: &Path, identity: &Identity) -> Result<RevokeTarget, CliError> {
    let der = quorate_certs::read_certificate(path).map_err(|error| find::identity_error(&error))?;
    let expires = quorate_certs::inspect(path).map_err(|error| find::identity_error(&error))?.not_after.unix();
    let (Ok(principal), Some(key)) = (Principal::from_der(&der), KeyHash::of_certificate(&der)) else {
        let what = format!("{} is not the certificate of an agent or a client", path.display());
        return Err(CliError::new(Exit::Usage, what, "give the file cert.pem of the identity to revoke"));
    };
    let (theirs, ours) = (principal.subject().cluster, identity.cluster());
    if theirs != ours {
        let what = format!("{} belongs to the cluster {theirs}, not to {ours}", path.display());
        return Err(CliError::new(Exit::Usage, what, "run the command against that cluster"));
    }
    let role = if principal.is_agent() { OwnerRole::Agent } else { principal.role().into() };
    Ok(RevokeTarget::Key { id: CredentialId(key.to_bytes()), owner: Owner::new(principal.name(), role), expires })
}

pub(crate) async fn run(global: &Global, args: &RevokeArgs, ui: &Ui) -> Result<(), CliError> {
    let identity = find::route(global, AgentTarget::Any)?.identity;
    let target = args.target(&identity)?;
    let client = find::client(global, AgentTarget::Any)?;
    let revoked = revoke(&client, &target, &identity, args.yes, ui).await;
    client.close().await;
    print(&ui.record_write(revoked)?, ui)
}

async fn revoke(
    client: &Client,
    target: &RevokeTarget,
    identity: &Identity,
    yes: bool,
    ui: &Ui,
) -> Result<Revoked, CliError> {
    let is_own = is_identity(target, identity);
    let mut listed = Vec::new();
    if is_own || confirm::would_prompt(yes) {
        let read = client.access_list().await;
        listed = read.map_err(|error| find::error(error, false).outcome(Outcome::NotApplied))?.credentials;
        listed.retain(|info| info.state != CredentialState::Revoked && is_affected(target, info));
        let is_outside = identity.renews_at().is_none();
        // Otherwise there is nothing to confirm: the target is unknown, or revoked already.
        if !listed.is_empty() || matches!(target, RevokeTarget::Key { .. }) || is_outside && is_name(target) {
            let what = describe(client, target, &listed, (is_own, is_outside)).await;
            let table = (!listed.is_empty()).then(|| credentials_table(&CredentialObject::sorted(&listed)));
            let details: Vec<String> = table.iter().flat_map(|table| table.lines()).map(str::to_owned).collect();
            confirm::deletion_with_details(&details, &what, yes, ui)?;
        }
    }
    match client.revoke(target).await {
        Ok(revoked) => Ok(revoked),
        // The agents have accepted this identity a moment ago, and close its connection before they respond.
        Err(
            ClientError::NotAuthorised { .. }
            | ClientError::Failed(Failure { code: Code::NotAuthorised, effect: Effect::Unknown, .. }),
        ) if is_own => {
            let what = "this command's own certificate is revoked, so it cannot see which agents have confirmed that";
            ui.warn("unconfirmed", &format!("{what}; to see them, repeat it with another certificate"));
            listed.iter_mut().for_each(|info| info.state = CredentialState::Revoked);
            let (confirmed, silent, made) = Default::default();
            Ok(fields::Revoked { revoked: listed, confirmed, silent, rotated: false, is_rotation_due: false, made }
                .build())
        }
        Err(error) => Err(explain(client, target, find::idempotent_error(error)).await),
    }
}

fn is_name(target: &RevokeTarget) -> bool {
    matches!(target, RevokeTarget::Name(_))
}

/// Returns whether `target` includes the key of `identity`.
fn is_identity(target: &RevokeTarget, identity: &Identity) -> bool {
    let own = CredentialId(identity.key_hash().to_bytes());
    #[deny(clippy::wildcard_enum_match_arm)]
    match target {
        RevokeTarget::Name(name) => *name == identity.principal().name(),
        RevokeTarget::Id(short) => *short == own.short(),
        RevokeTarget::Key { id, .. } => *id == own,
        _ => unlisted_variant(),
    }
}

fn is_affected(target: &RevokeTarget, info: &CredentialInfo) -> bool {
    let is_unused_token = info.kind == CredentialKind::JoinToken && info.state != CredentialState::Used;
    #[deny(clippy::wildcard_enum_match_arm)]
    match target {
        RevokeTarget::Name(name) => info.name == *name || is_unused_token && info.by == *name,
        RevokeTarget::Id(short) => info.id.is_some_and(|id| id.short() == *short),
        RevokeTarget::Key { id, .. } => info.id == Some(*id),
        _ => unlisted_variant(),
    }
}

/// Describes the effects of revoking `target`, for the confirmation. `listed` are the affected credentials.
async fn describe(
    client: &Client,
    target: &RevokeTarget,
    listed: &[CredentialInfo],
    (is_own, is_outside): (bool, bool),
) -> String {
    #[deny(clippy::wildcard_enum_match_arm)]
    let (mut what, agent) = match target {
        RevokeTarget::Name(name) if is_outside => (format!("every certificate and token of {name}"), Some(name)),
        RevokeTarget::Name(name) => (name.clone(), Some(name)),
        RevokeTarget::Key { id, owner, .. } => {
            (format!("the key {id} of {}", owner.name), owner.is_agent().then_some(&owner.name))
        }
        RevokeTarget::Id(short) => {
            let is_agent = |info: &&CredentialInfo| info.role == Some(OwnerRole::Agent);
            let current = listed.iter().filter(is_agent).find(|info| info.state != CredentialState::Renewed);
            (hex::encode(short), current.map(|info| &info.name))
        }
        _ => unlisted_variant(),
    };
    let members = client.members().await.unwrap_or_default();
    if let Some(member) = members.iter().find(|member| Some(&member.name) == agent) {
        what += &format!(", and removes the agent {} from the cluster", member.name);
    }
    if is_outside && is_name(target) {
        what += "; the name can never be used again";
    }
    if is_own {
        what += "; this command itself uses that certificate";
    }
    format!("this permanently revokes {what}")
}

/// Adds a hint to the error for an unknown target.
async fn explain(client: &Client, target: &RevokeTarget, error: CliError) -> CliError {
    let (Exit::NotFound, RevokeTarget::Name(name)) = (error.exit, target) else { return error };
    let listed = client.access_list().await.map(|listed| listed.credentials).unwrap_or_default();
    match spelling::nearest(name, listed.iter().map(|info| info.name.as_str()).filter(|known| !known.is_empty())) {
        Some(nearest) => CliError { hint: format!("did you mean {nearest}?"), ..error },
        None => error,
    }
}

fn print(result: &Revoked, ui: &Ui) -> Result<(), CliError> {
    let Revoked { confirmed, silent, rotated, .. } = result;
    let (revoked, made) = (CredentialObject::sorted(&result.revoked), CredentialObject::sorted(&result.made));
    if ui.is_json() {
        ui.json(&RevokedObject { v: 1, revoked, confirmed, silent, rotated: *rotated, made })?;
    } else {
        if !revoked.is_empty() {
            ui.line(&credentials_table(&revoked))?;
        }
        if !confirmed.is_empty() {
            ui.line(&format!("confirmed by {}", printable(&confirmed.join(", "))))?;
        }
        if *rotated {
            ui.line("the authority is rotated, because the agent held its key; join tokens are void")?;
        }
        if !made.is_empty() {
            ui.line(
                "\nthese were created with what is revoked, and stay valid; revoke those that you do not recognise:",
            )?;
            ui.line(&credentials_table(&made))?;
        }
    }
    if !silent.is_empty() {
        let what = format!("these agents have not confirmed the revocation: {}", silent.join(", "));
        ui.warn("unconfirmed", &format!("{what}; they may not enforce it until they reach the leader"));
    }
    if result.is_rotation_due {
        let what = "the agent held the signing key, and the authority is not rotated yet";
        ui.warn("rotation_pending", &format!("{what}; the leader continues, and `quorate doctor` reports until then"));
    }
    Ok(())
}
