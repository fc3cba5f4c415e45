//! `quorate join`: makes a running agent connect to other agents of its cluster.

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{CliError, Exit, Outcome, Ui};
use clap::Args;
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::limits::printable;
use quorate_server::config::addresses::Addresses;
use serde_json::json;

/// Arguments of `quorate join`.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// The agents to join: HOST, HOST:PORT or srv:NAME. The command succeeds if one of them is reached
    #[arg(value_name = "ADDR", required = true, value_parser = Addresses::to_join)]
    addresses: Vec<Addresses>,
}

/// Asks the agent to connect, and prints the agents that it has reached.
pub(crate) async fn run(global: &Global, args: JoinArgs, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, AgentTarget::One)?;
    let contacts = client.join(args.addresses.into_iter().flatten().collect()).await;
    client.close().await;
    let contacts = contacts.map_err(find::idempotent_error)?;
    let joined: Vec<_> = contacts.iter().filter_map(|it| Some((it.result.as_ref().ok()?, &it.address))).collect();
    let mut failures: Vec<&Failure> = contacts.iter().filter_map(|it| it.result.as_ref().err()).collect();
    // All agents may be given the same list, so the agent's own address matters only if there is no other.
    if failures.len() < contacts.len() || failures.iter().any(|failure| failure.code != Code::Invalid) {
        failures.retain(|failure| failure.code != Code::Invalid);
    }
    // A refusal says more than silence.
    failures.sort_by_key(|failure| failure.code != Code::Unavailable);
    let fatal = failures.pop_if(|_| joined.is_empty());
    for Failure { what, hint, .. } in failures {
        ui.warn("not_joined", &printable(&format!("{what}; {hint}")));
    }
    if let Some(failure) = fatal {
        return Err(error(failure));
    }
    if ui.is_json() {
        let joined: Vec<_> = joined.iter().map(|(name, address)| json!({ "name": name, "address": address })).collect();
        return ui.json(&json!({ "v": 1, "joined": joined }));
    }
    joined.iter().try_for_each(|(name, address)| ui.line(&printable(&format!("joined {name} at {address}"))))
}

fn error(Failure { code, what, hint, .. }: &Failure) -> CliError {
    let exit = match code {
        Code::Unavailable => Exit::Unreachable,
        Code::NotAuthorised => Exit::NotAuthorised,
        Code::Refused => Exit::Refused,
        _ => Exit::Error,
    };
    CliError::new(exit, printable(&format!("cannot join: {what}")), printable(hint)).outcome(Outcome::NotApplied)
}
