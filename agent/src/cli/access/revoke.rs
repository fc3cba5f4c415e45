//! `quorate revoke`: permanently revokes a name, a key or a token, and reports which agents have confirmed that.

use super::lockout;
use super::names::KnownNames;
use super::rows::{CredentialObject, credentials_table};
use crate::cli::find::{self, AgentTarget, Route};
use crate::cli::output::{CliError, Exit, Outcome, Ui};
use crate::cli::{Global, confirm};
use clap::{ArgGroup, Args};
use quorate_certs::{Identity, KeyHash, Principal};
use quorate_client::client::{Client, ClientError};
use quorate_client::named_file::{self, Rights};
use quorate_protocol::access::{
    CredentialId, CredentialInfo, CredentialKind, CredentialState, Owner, OwnerRole, RevokeTarget, Revoked,
};
use quorate_protocol::api::{Code, Effect, Failure};
use quorate_protocol::limits::printable;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a command that asks no question waits for the list, which it needs only for warnings.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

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
    /// Revoke one token, or one key with its renewals, by the id that `quorate access list` shows
    #[arg(long, group = "target", value_name = "ID")]
    id: Option<String>,
    /// Revoke the key of this certificate with its renewals: a file, or a directory with cert.pem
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
        if quorate_protocol::redaction::PREFIXES.iter().any(|prefix| text.contains(prefix)) {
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
    let file = if named_file::is_dir(path).unwrap_or(false) { path.join("cert.pem") } else { path.into() };
    let rights = Rights::after(&file, &std::fs::File::open(&file)).map_err(|why| CliError::unopened(path, &why))?;
    let der = rights.run(|| quorate_certs::read_certificate(path)).map_err(|error| find::identity_error(&error))?;
    let expires =
        rights.run(|| quorate_certs::inspect(path)).map_err(|error| find::identity_error(&error))?.not_after.unix();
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
    let route = find::route(global, AgentTarget::Any)?;
    let target = args.target(&route.identity)?;
    let client = find::client(global, AgentTarget::Any)?;
    let revoked = revoke(&client, &target, &route, args.yes, ui).await;
    client.close().await;
    let revoked = ui.record_write(revoked)?;
    print(&revoked, ui)?;
    let key = revoked.revoked.iter().find(|info| info.kind == CredentialKind::Key);
    if let Some(key) = key.filter(|_| !is_name(&target) && !revoked.covers_renewals) {
        let what =
            format!("this may not cover the keys that were renewed from it; `quorate revoke {}` covers all", key.name);
        ui.warn("renewals_not_covered", &printable(&what));
    }
    Ok(())
}

async fn revoke(
    client: &Client,
    target: &RevokeTarget,
    route: &Route,
    yes: bool,
    ui: &Ui,
) -> Result<Revoked, CliError> {
    let (is_own, is_outside) = (is_identity(target, &route.identity), route.identity.renews_at().is_none());
    // The command's own key may be a renewal of the one that is named.
    let own_name = route.identity.principal().name();
    let may_be_own =
        is_own || !is_outside && matches!(target, RevokeTarget::Key { owner, .. } if owner.name == own_name);
    let read = async {
        let list = client.access_list().await?;
        let known = KnownNames::collect(client, &list, route).await;
        Ok((
            list.credentials,
            if let RevokeTarget::Name(name) = target { known.doubt_about_client(name) } else { None },
        ))
    };
    let (mut listed, doubt) = match may_be_own || confirm::would_prompt(yes) {
        true => read.await.map_err(|error| find::error(error, false).outcome(Outcome::NotApplied))?,
        // A busy leader serves revocations first, so the list must not delay one for long.
        false => tokio::time::timeout(LIST_TIMEOUT, read).await.ok().and_then(Result::ok).unwrap_or_default(),
    };
    let is_agent_key = |info: &CredentialInfo| info.kind == CredentialKind::Key && info.role == Some(OwnerRole::Agent);
    if listed.iter().any(|info| is_agent_key(info) && is_affected(target, info)) {
        super::cluster_token::warn_of_valid_tokens(&listed, ui);
    }
    listed.retain(|info| info.state != CredentialState::Revoked && is_affected(target, info));
    let may_be_own = may_be_own || listed.iter().any(|info| info.name == own_name);
    // An unlisted name has nothing to lose under an own authority. An unlisted key may have expired after a renewal.
    if !listed.is_empty() || !is_name(target) || is_outside {
        let what = describe(client, target, &listed, (is_own, may_be_own, is_outside));
        let what = if confirm::would_prompt(yes) { what.await } else { String::new() };
        let table = (!listed.is_empty()).then(|| credentials_table(&CredentialObject::sorted(&listed)));
        let rows = table.iter().flat_map(|table| table.lines()).map(str::to_owned);
        let details: Vec<String> = rows.chain(doubt.iter().map(ToString::to_string)).collect();
        confirm::deletion_with_details(&details, &what, yes, ui)?;
    }
    match client.revoke(target).await {
        Ok(revoked) => {
            // The list omits expired keys and tokens.
            let was_known = revoked.revoked.iter().any(|info| info.kind != CredentialKind::Name);
            doubt
                .filter(|doubt| doubt.is_team || !was_known)
                .inspect(|doubt| ui.warn("unknown_name", &doubt.to_string()));
            if revoked.rotated || revoked.is_rotation_due {
                warn_of_rotation(client, revoked.is_rotation_due, ui).await;
            }
            Ok(revoked)
        }
        // The agents have accepted this identity a moment ago, and close its connection before they respond.
        Err(
            ClientError::NotAuthorised { .. }
            | ClientError::Failed(Failure { code: Code::NotAuthorised, effect: Effect::Unknown, .. }),
        ) if may_be_own => {
            let what = "this command's own certificate is revoked, so it cannot see which agents have confirmed that";
            ui.warn("unconfirmed", &format!("{what}; to see them, repeat it with another certificate"));
            if !is_outside && route.identity.principal().is_agent() {
                lockout::warn_of_unknown_rotation(ui);
            }
            listed.iter_mut().for_each(|info| info.state = CredentialState::Revoked);
            let (confirmed, silent, made, rotated, is_rotation_due, covers_renewals) = Default::default();
            Ok(Revoked { revoked: listed, confirmed, silent, rotated, is_rotation_due, made, covers_renewals })
        }
        Err(error) => Err(match (find::idempotent_error(error), doubt.and_then(|doubt| doubt.hint)) {
            (error, Some(hint)) if error.exit == Exit::NotFound => CliError { hint, ..error },
            (error, _) => error,
        }),
    }
}

/// Warns of what the rotation after a revocation locks out. If it `is_due`, it has not happened yet.
async fn warn_of_rotation(client: &Client, is_due: bool, ui: &Ui) {
    let (open, list) = tokio::join!(
        tokio::time::timeout(LIST_TIMEOUT, client.authority()),
        tokio::time::timeout(LIST_TIMEOUT, client.access_list())
    );
    let Ok(Ok(Some(open))) = open else { return lockout::warn_of_unknown_rotation(ui) };
    let generation = open.generation.saturating_add(is_due.into());
    let is_linked = is_due || open.is_linked;
    lockout::warn_of_ca_files(generation, is_linked, ui);
    let Ok(Ok(list)) = list else { return };
    lockout::warn_of_outdated(&list.credentials, generation, ui);
    if !is_linked {
        lockout::warn_of_clients(&list.credentials, ui);
    }
}

fn is_name(target: &RevokeTarget) -> bool {
    matches!(target, RevokeTarget::Name(_))
}

/// Returns whether `target` includes the key of `identity`.
fn is_identity(target: &RevokeTarget, identity: &Identity) -> bool {
    let own = CredentialId(identity.key_hash().to_bytes());
    match target {
        RevokeTarget::Name(name) => *name == identity.principal().name(),
        RevokeTarget::Id(short) => *short == own.short(),
        RevokeTarget::Key { id, .. } => *id == own,
    }
}

fn is_affected(target: &RevokeTarget, info: &CredentialInfo) -> bool {
    let is_unused_token = info.kind == CredentialKind::JoinToken && info.state != CredentialState::Used;
    match target {
        RevokeTarget::Name(name) => info.name == *name || is_unused_token && info.by == *name,
        RevokeTarget::Id(short) => info.id.is_some_and(|id| id.short() == *short),
        RevokeTarget::Key { id, .. } => info.id == Some(*id),
    }
}

/// Describes the effects of revoking `target`, for the confirmation. `listed` are the affected credentials.
async fn describe(
    client: &Client,
    target: &RevokeTarget,
    listed: &[CredentialInfo],
    (is_own, may_be_own, is_outside): (bool, bool, bool),
) -> String {
    let (mut what, agent) = match target {
        RevokeTarget::Name(name) if is_outside => (format!("every certificate and token of {name}"), Some(name)),
        RevokeTarget::Name(name) => (name.clone(), Some(name)),
        RevokeTarget::Key { id, owner, .. } => {
            (format!("the key {id} of {}", owner.name), (owner.is_agent() && !is_outside).then_some(&owner.name))
        }
        RevokeTarget::Id(short) => {
            let of_agent = listed.iter().find(|info| info.role == Some(OwnerRole::Agent));
            (hex::encode(short), of_agent.map(|info| &info.name))
        }
    };
    let has_renewals = !is_name(target) && !is_outside && listed.iter().all(|info| info.kind == CredentialKind::Key);
    if has_renewals {
        what += " with its renewals";
        if listed.is_empty() && matches!(target, RevokeTarget::Id(_)) {
            what += "; it is not listed, but if it is an expired key of an agent, that agent is removed";
        }
    }
    let members = client.members().await.unwrap_or_default();
    if let Some(member) = members.iter().find(|member| Some(&member.name) == agent) {
        what += &format!(", and removes the agent {} from the cluster", member.name);
    }
    if is_outside && is_name(target) {
        what += "; the name can never be used again";
    }
    if is_own {
        what += "; this command itself uses that certificate";
    } else if may_be_own && has_renewals {
        what += "; this command itself may use one of them";
    }
    format!("this permanently revokes {what}")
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
            ui.note(lockout::DISTRIBUTE_CA);
        }
        if !made.is_empty() {
            ui.line("\nthese stem from what is revoked, and stay valid; revoke those that you do not recognise:")?;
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
