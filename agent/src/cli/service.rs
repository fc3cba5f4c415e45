//! `quorate service`: changes the services of one agent at run time.
//!
//! The flags of this command read no environment variables, because `quorate agent` and `quorate append` use the same
//! variable names for other things.

use super::find::{self, AgentTarget};
use super::output::{CliError, Exit, Ui};
use super::{Global, pair, services};
use clap::{Args, Subcommand};
use quorate_client::client::Client;
use quorate_client::named_file;
use quorate_gateway::json::service::ServicesObject;
use quorate_primitives::text;
use quorate_protocol::duration;
use quorate_protocol::listing::Completeness;
use quorate_protocol::services::registration::{join_address, split_address};
use quorate_protocol::services::{CheckDefinition, CheckState, Instances, Service, ServiceDefinition};
use quorate_server::config::{CheckedService, is_loopback, split_service};
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum number of bytes read from a `--header @FILE`. This exceeds the limit on the total size of a health check's
/// headers.
const HEADER_FILE_BYTES_MAX: u64 = 64 << 10;
/// How long `service add` waits for the list of instances, which it needs only for a warning.
const LISTING_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Subcommand)]
pub(crate) enum ServiceCommand {
    /// Add a service to an agent, or replace the one with the same id; it persists across restarts
    Add(Box<AddArgs>),
    /// Add a check to an instance, or one for all instances of the agent
    AddCheck {
        /// The id of the check, and its target as in `service add --check`
        #[arg(value_name = "ID=CHECK", value_parser = |text: &str| check(text).map(Box::new))]
        check: Box<CheckDefinition>,
        /// The id of the instance
        #[arg(long, value_name = "ID", required_unless_present = "whole_agent")]
        id: Option<String>,
        /// Let the check decide about all present and future instances of the agent
        #[arg(long, conflicts_with = "id")]
        whole_agent: bool,
    },
    /// Remove a service or a check that was added at run time
    Remove {
        #[command(flatten)]
        which: ServiceSelector,
    },
    /// Remove a service from listings and DNS until --undo, regardless of its health check; this persists across
    /// restarts
    Maintenance {
        /// The name of the service
        #[arg(value_name = "NAME", value_parser = services::name, required_unless_present_any = ["all", "id", "whole_agent"])]
        name: Option<String>,
        /// Only the instance at this address
        #[arg(value_name = "ADDRESS")]
        address: Option<String>,
        /// All services that the agent currently has
        #[arg(long, conflicts_with = "name")]
        all: bool,
        /// The instance with this id
        #[arg(long, value_name = "ID", conflicts_with = "all")]
        id: Option<String>,
        /// All present and future services of the agent
        #[arg(long, conflicts_with_all = ["name", "all", "id"])]
        whole_agent: bool,
        /// The reason for the maintenance, visible on all members
        #[arg(long, value_name = "TEXT", conflicts_with = "undo")]
        reason: Option<String>,
        /// End the maintenance
        #[arg(long)]
        undo: bool,
    },
    /// Report that a service with a TTL check is healthy
    Renew {
        #[command(flatten)]
        which: ServiceSelector,
        /// Mark the service as failing instead of healthy, with this reason
        #[arg(long, value_name = "REASON")]
        fail: Option<String>,
        /// With --check: report a warning with this reason; the service stays healthy
        #[arg(long, value_name = "REASON", conflicts_with_all = ["fail", "name", "id"])]
        warn: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ServiceSelector {
    /// The name of the service
    #[arg(value_name = "NAME", value_parser = services::name, required_unless_present_any = ["id", "check"])]
    name: Option<String>,
    /// Only the instance at this address
    #[arg(value_name = "ADDRESS")]
    address: Option<String>,
    /// The instance with this id
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// Only the check with this id
    #[arg(long, value_name = "ID", conflicts_with_all = ["name", "id"])]
    check: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// The name of the service, or NAME=ADDRESS as in `agent --service`
    #[arg(value_name = "NAME")]
    name: String,
    /// The address and health check: :8080 or HOST:8080 is checked with a TCP connection, :8080/health with HTTP, and
    /// https://:8443/health with HTTPS
    #[arg(value_name = "ADDRESS")]
    address: Option<String>,
    /// Use a TTL instead of active checks: the service is healthy for this long after each `service renew`
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, conflicts_with_all = ["every", "check_timeout", "failures"])]
    ttl: Option<Duration>,
    /// The interval between checks [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    every: Option<Duration>,
    /// The timeout of one check [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    check_timeout: Option<Duration>,
    /// The number of consecutive failed checks after which the service is failing [default: 2]
    #[arg(long, value_name = "N")]
    failures: Option<u32>,
    /// A request header as 'NAME: VALUE', or @FILE with one header per line, which keeps secrets out of the process
    /// list; may be repeated
    #[arg(long, value_name = "HEADER")]
    header: Vec<String>,
    /// A PEM file on the agent's machine with the CA certificates for the HTTPS check [default: the system's
    /// certificates]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// The server name that the HTTPS check expects in the certificate [default: the host of the request]
    #[arg(long, value_name = "NAME")]
    server_name: Option<String>,
    /// A tag visible to all members; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    tag: Vec<(String, String)>,
    /// The id of the instance, which is unique within its agent [default: NAME@ADDRESS]
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// Any text, which Consul's clients see as a tag; may be repeated
    #[arg(long, value_name = "TEXT")]
    label: Vec<String>,
    /// Metadata, which unlike a tag selects nothing in DNS; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    meta: Vec<(String, String)>,
    /// Check this in place of the address: :9000, :9000/health, a URL, or ttl:30s; may be repeated. The address then needs
    /// no port
    #[arg(long, value_name = "[ID=]CHECK", value_parser = check, conflicts_with = "ttl")]
    check: Vec<CheckDefinition>,
    /// Count the service as healthy while its agent runs
    #[arg(long, conflicts_with_all = ["check", "ttl"])]
    no_check: bool,
    /// Remove the instance once a --check has been failing for this long
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, requires = "check", conflicts_with_all = ["ttl", "no_check"])]
    remove_after: Option<Duration>,
}

/// Runs a `quorate service` subcommand. The affected services are printed only in JSON format.
pub(crate) async fn run(global: &Global, command: ServiceCommand, ui: &Ui) -> Result<(), CliError> {
    let definition =
        if let ServiceCommand::Add(args) = &command { definition(args)? } else { ServiceDefinition::default() };
    let client = find::client(global, AgentTarget::One)?;
    let changed = match command {
        ServiceCommand::Add(_) => {
            let added = client.add_service(definition.clone()).await;
            if let Ok([service]) = added.as_deref() {
                warn_of_mistakes(&client, &definition, service, ui).await;
            }
            added
        }
        ServiceCommand::AddCheck { check, id, .. } => client.add_check(id.as_deref(), *check).await,
        ServiceCommand::Remove { which: ServiceSelector { check: Some(id), .. } } => client.remove_check(&id).await,
        ServiceCommand::Remove { which } => client.remove_service(which).await.map(|()| Vec::new()),
        ServiceCommand::Maintenance { name, address, id, whole_agent, reason, undo, .. } => {
            let reason = (!undo).then(|| reason.unwrap_or_default());
            if whole_agent {
                client.set_agent_maintenance(reason.as_deref()).await
            } else {
                client.set_maintenance(Instances::matching(name, address, id), reason.as_deref()).await
            }
        }
        ServiceCommand::Renew { which: ServiceSelector { check: Some(id), .. }, fail, warn } => match (fail, warn) {
            (Some(reason), _) => client.report_check(&id, CheckState::Failing, &reason).await,
            (None, Some(reason)) => client.report_check(&id, CheckState::Warning, &reason).await,
            (None, None) => client.report_check(&id, CheckState::Passing, "").await,
        },
        ServiceCommand::Renew { which, fail: Some(reason), .. } => client.fail_service(which, &reason).await,
        ServiceCommand::Renew { which, fail: None, .. } => client.renew_service(which).await,
    };
    client.close().await;
    let changed = ui.record_write(changed.map_err(find::idempotent_error))?;
    // An agent always knows all of its own services.
    if ui.is_json() { ui.json(&ServicesObject::new(&changed, Completeness::Complete)) } else { Ok(()) }
}

/// Warns if `added` is unreachable from other machines, or may have been meant to replace another instance.
async fn warn_of_mistakes(client: &Client, definition: &ServiceDefinition, added: &Service, ui: &Ui) {
    let Service { name, agent, .. } = added;
    let (host, port) = split_address(&definition.address);
    if is_loopback(&join_address(host, Some(1))) {
        let next = port.map_or("omit the address".into(), |port| format!("omit the host before :{port}"));
        let text = format!("other machines cannot reach {name} at {host}; to publish the agent's address, {next}");
        ui.warn("service_loopback", &text);
    }
    if definition.id.is_some() {
        return;
    }
    let listed = client.with_timeout(LISTING_TIMEOUT).services(Some(name.as_str())).await.unwrap_or_default();
    let others: Vec<_> = listed.iter().filter(|it| it.agent == *agent && it.address != added.address).collect();
    if let [Service { address, .. }, rest @ ..] = others.as_slice() {
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        let next = format!("if that is obsolete, run `quorate service remove {name} {address}` at that agent");
        ui.warn("service_other_instances", &format!("{agent} still has {name} at {address}{more}; {next}"));
    }
}

impl From<ServiceSelector> for Instances {
    fn from(which: ServiceSelector) -> Self {
        Self::matching(which.name, which.address, which.id)
    }
}

/// Builds the service definition and validates it with the same rules as the agent.
fn definition(args: &AddArgs) -> Result<ServiceDefinition, CliError> {
    let invalid = |why: String| CliError::new(Exit::Usage, why, "see `quorate service add --help`");
    let needs_address = args.check.is_empty() && !args.no_check && args.ttl.is_none();
    let text = match &args.address {
        None if needs_address || args.name.contains('=') => args.name.clone(),
        address => format!("{}={}", args.name, address.as_deref().unwrap_or_default()),
    };
    let ca_file = args.ca_file.as_deref().map(std::path::absolute).transpose();
    let ca_file = ca_file.map_err(|error| invalid(format!("--ca-file: {error}")))?;
    let mut definition = split_service(&text).map_err(invalid)?;
    definition.ttl = args.ttl.map(duration::written);
    definition.every = args.every.map(duration::written);
    definition.timeout = args.check_timeout.map(duration::written);
    definition.failures = args.failures;
    definition.ca_file = ca_file;
    definition.server_name.clone_from(&args.server_name);
    definition.tags = args.tag.iter().cloned().collect();
    definition.id.clone_from(&args.id);
    definition.labels.clone_from(&args.label);
    definition.meta = args.meta.iter().cloned().collect();
    definition.checks = args.no_check.then(Vec::new);
    for header in &args.header {
        let lines = header.strip_prefix('@').map_or_else(|| Ok(header.clone()), read_headers)?;
        for line in lines.lines().filter(|line| !line.trim().is_empty()) {
            // The error message omits the header line, because it may contain a secret.
            let (name, value) =
                line.split_once([':', '=']).ok_or_else(|| invalid("write a header as 'NAME: VALUE'".into()))?;
            definition = definition.header(name.trim(), value.trim());
        }
    }
    if !args.check.is_empty() {
        move_options_to_checks(&mut definition, args);
    }
    CheckedService::try_from(definition.clone()).map_err(invalid)?;
    Ok(definition)
}

/// Gives each `--check` the options that apply to it. An option that applies to none stays, and is refused later.
fn move_options_to_checks(definition: &mut ServiceDefinition, args: &AddArgs) {
    let given = definition.clone();
    for mut check in args.check.iter().cloned() {
        check.remove_after = args.remove_after.map(duration::written);
        if check.ttl.is_none() {
            check.every = definition.every.take().or(given.every.clone());
            check.timeout = definition.timeout.take().or(given.timeout.clone());
            check.failures = definition.failures.take().or(given.failures);
        }
        if check.http.is_some() {
            definition.headers.clear();
            check.headers = given.headers.clone();
        }
        if check.http.as_ref().is_some_and(|url| url.starts_with("https:")) {
            check.ca_file = definition.ca_file.take().or(given.ca_file.clone());
            check.server_name = definition.server_name.take().or(given.server_name.clone());
        }
        definition.checks.get_or_insert_default().push(check);
    }
}

/// Parses `[ID=]CHECK`.
fn check(text: &str) -> Result<CheckDefinition, duration::DurationError> {
    // An equals sign after a slash belongs to the query of a URL.
    let (id, target) = text.split_once('=').filter(|(id, _)| !id.contains('/')).unwrap_or(("", text));
    let check = match target.strip_prefix("ttl:") {
        Some(ttl) => CheckDefinition::ttl(duration::parse(ttl)?),
        None if target.split('/').next().is_some_and(|scheme| scheme.ends_with(':')) => CheckDefinition::http(target),
        None if target.contains('/') => CheckDefinition::http(format!("http://{target}")),
        None => CheckDefinition::tcp(target),
    };
    Ok(check.id(id))
}

fn read_headers(path: &str) -> Result<String, CliError> {
    let read = named_file::open(path.as_ref()).and_then(|file| text::read_to_string(file.take(HEADER_FILE_BYTES_MAX)));
    let what = format!("cannot read the headers in {}", quorate_protocol::limits::shown(path));
    read.map_err(|error| CliError::system(&what, &error, "name a text file in UTF-8"))
}
