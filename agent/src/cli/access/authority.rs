//! `quorate ca`: shows or rotates the cluster's own certificate authority, and manages the DNS names that it certifies.

use super::lockout;
use crate::cli::find::{self, AgentTarget};
use crate::cli::output::{CliError, Exit, Outcome, Ui};
use crate::cli::unquoted::unquoted;
use crate::cli::{Global, confirm};
use clap::Subcommand;
use quorate_certs::has_name_constraint;
use quorate_client::client::Client;
use quorate_protocol::access::{AuthorityInfo, DnsNameChange, dns_name};
use quorate_protocol::limits::printable;
use serde::Serialize;
use std::collections::BTreeSet;

/// Subcommands of `quorate ca`.
#[derive(Debug, Subcommand)]
pub(crate) enum CaCommand {
    /// Print the certificate of the authority (ca.pem), and name the agents that hold its key
    Show,
    /// Replace the signing key; issued certificates stay valid, and join tokens become void
    Rotate {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// List or change the DNS names in every agent's automatic certificate for HTTP and Kafka
    Names {
        /// Allow a name, such as quorate.example.com or '*.quorate.default.svc' (repeatable)
        #[arg(long, value_name = "NAME", value_parser = unquoted(dns_name))]
        add: Vec<String>,
        /// Remove a name (repeatable)
        #[arg(long, value_name = "NAME", value_parser = unquoted(dns_name))]
        remove: Vec<String>,
    },
}

#[derive(Serialize)]
struct AuthorityObject<'a> {
    v: u32,
    pem: &'a str,
    generation: u32,
    holders: &'a [String],
}

#[derive(Serialize)]
struct NamesObject {
    v: u32,
    names: BTreeSet<String>,
}

pub(crate) async fn run(global: &Global, command: &CaCommand, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, AgentTarget::Any)?;
    let authority = match command {
        CaCommand::Show => read(&client).await,
        CaCommand::Rotate { yes } => rotate(&client, *yes, ui).await,
        CaCommand::Names { add, remove } => {
            let result = names(&client, DnsNameChange { add: add.clone(), remove: remove.clone() }, ui).await;
            client.close().await;
            return result;
        }
    };
    client.close().await;
    let authority = authority?;
    let remaining = lockout::remaining_rotations(&authority);
    let AuthorityInfo { generation, certificate, holders, departed_holders, is_linked, .. } = authority;
    let is_rotation = matches!(command, CaCommand::Rotate { .. });
    if is_rotation && !is_linked {
        let text =
            "the previous signing key was lost, so all clients and stopped agents must join again with new tokens";
        ui.warn("authority_replaced", text);
        lockout::warn_of_ca_files(generation, false, ui);
    }
    let pem = quorate_certs::certificates_to_pem(&[certificate]);
    if ui.is_json() {
        return ui.json(&AuthorityObject { v: 1, pem: &pem, generation, holders: &holders });
    }
    let summary = format!("generation {generation}; its key is held by {}", printable(&holders.join(", ")));
    if is_rotation {
        ui.line(&format!("rotated to {summary}"))?;
        if is_linked {
            ui.note(
                "the agents renew their certificates one after another, and then the clients; join tokens are void",
            );
            ui.note(lockout::DISTRIBUTE_CA);
        }
        return Ok(());
    }
    ui.data(pem.as_bytes())?;
    ui.note(&summary);
    ui.note(&remaining);
    if !departed_holders.is_empty() {
        let names = printable(&departed_holders.join(", "));
        ui.note(&format!("no longer members: {names}; replace the key with `quorate ca rotate`"));
    }
    Ok(())
}

async fn read(client: &Client) -> Result<AuthorityInfo, CliError> {
    client.authority().await.map_err(|error| find::error(error, false))?.ok_or_else(|| {
        let what = "this cluster has an outside certificate authority (it was created with certificate files)";
        CliError::new(
            Exit::Refused,
            what,
            "manage its certificates with `quorate certs`, and use --api-certs for the API",
        )
    })
}

async fn rotate(client: &Client, yes: bool, ui: &Ui) -> Result<AuthorityInfo, CliError> {
    let generation = read(client).await.map_err(|error| error.outcome(Outcome::NotApplied))?.generation;
    let listed = client.access_list().await.map_err(|error| find::error(error, false).outcome(Outcome::NotApplied))?;
    lockout::warn_of_outdated(&listed.credentials, generation.saturating_add(1), ui);
    lockout::warn_of_ca_files(generation.saturating_add(1), true, ui);
    super::cluster_token::warn_of_valid_tokens(&listed.credentials, ui);
    let what = format!("this replaces the signing key of generation {generation}, and voids all join tokens");
    confirm::deletion(&what, yes, ui)?;
    let rotated = client.rotate_authority(generation).await;
    if rotated.as_ref().is_ok_and(|authority| !authority.is_linked) {
        lockout::warn_of_clients(&listed.credentials, ui);
    }
    ui.record_write(rotated.map_err(|error| match find::error(error, true) {
        error if error.exit == Exit::Unknown => {
            let hint = format!("it has succeeded if `quorate ca show` reports a generation above {generation}");
            CliError { hint, ..error }
        }
        error => error,
    }))
}

async fn names(client: &Client, change: DnsNameChange, ui: &Ui) -> Result<(), CliError> {
    let (is_write, adds) = (!change.is_empty(), !change.add.is_empty());
    let unchanged = |error: CliError| if is_write { error.outcome(Outcome::NotApplied) } else { error };
    if has_name_constraint(&read(client).await.map_err(unchanged)?.certificate) && adds {
        let what = "the authority was created by version 0.1.2 or earlier, and cannot certify DNS names";
        let hint = "upgrade all agents, run `quorate ca rotate`, give HTTP and Kafka clients the new ca.pem, and retry";
        return Err(unchanged(CliError::new(Exit::Refused, what, hint)));
    }
    let result = client.dns_names(change).await.map_err(|error| find::error(error, is_write));
    let (names, oldest_authority) = if is_write { ui.record_write(result)? } else { result? };
    if adds && has_name_constraint(&oldest_authority) {
        let text = "HTTP and Kafka clients with a ca.pem of version 0.1.2 or earlier reject certificates with DNS names, \
                    even at an IP address; give them the output of `quorate ca show`, or remove all names";
        ui.warn("locked_out", text);
    }
    if ui.is_json() {
        return ui.json(&NamesObject { v: 1, names });
    }
    names.iter().try_for_each(|name| ui.line(&printable(name)))?;
    if is_write {
        ui.note("agents update their API certificates now, except those with --api-certs");
    }
    Ok(())
}
