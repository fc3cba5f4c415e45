//! `quorate login`: exchanges a client's token for a certificate.

use super::Global;
use super::find;
use super::output::{self, CliError, Exit, Outcome, Ui};
use clap::Args;
use quorate_certs::{Identity, IdentityDir, JoinToken, Joiner};
use quorate_client::client::ClientError;
use quorate_client::client::enrol::{EnrolError, Enrolment};
use quorate_protocol::limits::printable;
use quorate_server::config::token::{TOKEN_VARIABLE, TokenSource};
use quorate_server::config::{issued, reject_wrong_certs_path};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The interval at which a locked directory is tried again.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);
const REPEAT_HINT: &str = "repeat the command: that costs no further use of the token";

/// Arguments of `quorate login`.
#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// A file with the token from `quorate token create client` [default: the token in the variable QUORATE_TOKEN]
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
}

#[derive(Serialize)]
struct LoginObject<'a> {
    v: u32,
    name: &'a str,
    role: &'a str,
    expires: &'a str,
}

pub(crate) async fn run(global: &Global, args: &LoginArgs, ui: &Ui) -> Result<(), CliError> {
    let (Some(addr), Some(certs)) = (&global.addr, &global.certs) else {
        let next = "add --addr HOST:PORT, the address of an agent, and --certs DIR, the directory to create";
        return Err(CliError::new(Exit::Usage, "login needs --addr and --certs", next));
    };
    let source = TokenSource::new(args.token_file.clone(), std::env::var_os(TOKEN_VARIABLE));
    let token = source.read().map_err(|error| CliError { exit: Exit::Usage, ..error.into() })?;
    reject_wrong_certs_path(certs)?;
    let identity = ui.record_write(exchange(global, &token, certs).await)?;
    let (name, role) = (identity.principal().name(), identity.principal().role().to_string());
    let expires = output::time(identity.not_after().unix().saturating_mul(1_000_000), 0);
    if ui.is_json() {
        return ui.json(&LoginObject { v: 1, name: &name, role: &role, expires: &expires });
    }
    ui.line(&format!("logged in as {name}, with the role {role}; the certificate is valid until {expires}"))?;
    let usage = printable(&format!("quorate --addr {addr} --certs {} status", certs.display()));
    ui.note(&format!("commands renew it automatically; try `{usage}`"));
    Ok(())
}

async fn exchange(global: &Global, token: &JoinToken, certs: &Path) -> Result<Identity, CliError> {
    let dir = loop {
        match IdentityDir::try_lock(certs).map_err(|error| find::identity_error(&error))? {
            Some(dir) => break dir,
            None if global.begun.elapsed() < global.timeout => tokio::time::sleep(LOCK_RETRY_INTERVAL).await,
            None => {
                let what = format!("{} is in use (another process is renewing its certificate)", certs.display());
                return Err(CliError::new(Exit::InUse, what, "repeat the command"));
            }
        }
    };
    refuse_other_files(&dir, certs)?;
    let joiner = Joiner::with_token(token).map_err(|error| find::identity_error(&error))?;
    let enrolment = Enrolment { dir: dir.into(), joiner, agent_name: None, applicant: None, addrs: &global.addrs() };
    enrolment.join(global.timeout).await.map_err(|error| match (login_error(error), Identity::load(certs)) {
        (error, Ok(present)) if error.exit == Exit::NotAuthorised => {
            let (dir, name) = (certs.display(), present.principal().name());
            CliError { hint: format!("{dir} keeps its certificate for {name}; to replace it, {}", error.hint), ..error }
        }
        (error, _) => error,
    })
}

/// Fails if the login would replace files that no earlier login has written.
fn refuse_other_files(dir: &IdentityDir, certs: &Path) -> Result<(), CliError> {
    let has = |name: &str| certs.join(name).symlink_metadata().is_ok();
    let why = if has("cert.pem") {
        match Identity::load_for_renewal(certs) {
            Ok(identity) if identity.renews_at().is_none() => "a certificate of an outside authority",
            Err(error) if issued::dir_to_enrol(&error).is_none() => return Err(find::identity_error(&error)),
            _ if find::is_agent_dir(certs) => "the certificate of an agent",
            _ => return Ok(()),
        }
    } else if (has("key.pem") || has("ca.pem")) && !dir.has_pending_key() {
        "a key.pem or ca.pem"
    } else {
        return Ok(());
    };
    let what = format!("{} is not replaced (it contains {why})", certs.display());
    Err(CliError::new(Exit::Refused, what, "choose another --certs"))
}

fn login_error(error: EnrolError) -> CliError {
    let parts = error.what_and_next();
    match error {
        EnrolError::Unresolved(_) | EnrolError::Unreachable(_) => CliError::from_parts(Exit::Unreachable, parts),
        EnrolError::Unanswered(_) => {
            let [what, _] = parts;
            CliError::new(Exit::Unknown, what, REPEAT_HINT).outcome(Outcome::Unknown)
        }
        EnrolError::Handshake { .. } => CliError::from_parts(Exit::NotAuthorised, parts).outcome(Outcome::NotApplied),
        EnrolError::Failed(failure) => match find::error(ClientError::Failed(failure), true) {
            error if error.exit == Exit::Unknown => CliError { hint: REPEAT_HINT.into(), ..error },
            error => error,
        },
        EnrolError::Unusable(_) => CliError::from_parts(Exit::Error, parts).outcome(Outcome::Unknown),
        EnrolError::Files(error) => find::identity_error(&error),
    }
}
