//! `quorate services`: lists the service instances that are currently healthy.

use super::Global;
use super::find::{self, AgentTarget};
use super::listing;
use super::output::{self, CliError, Exit, Ui};
use clap::Args;
use quorate_gateway::json::service::{ServicesObject, why_unavailable};
use quorate_protocol::limits::{printable, shown};
use quorate_protocol::listing::Listing;
use quorate_protocol::services::registration::check_service_name;
use quorate_protocol::services::{Service, ServiceState};

/// Arguments of `quorate services`.
#[derive(Debug, Args)]
pub(crate) struct ServicesArgs {
    /// Only this service; exits with 8 if it has no healthy instance
    #[arg(value_name = "NAME", value_parser = name)]
    name: Option<String>,
    /// Also show unhealthy instances, with the reason
    #[arg(long, env = "QUORATE_ALL", value_parser = super::switch())]
    all: bool,
}

pub(super) fn name(text: &str) -> Result<String, quorate_protocol::limits::Illegal> {
    check_service_name(text).map(|()| text.to_owned())
}

/// Lists service instances.
pub(crate) async fn run(global: &Global, args: &ServicesArgs, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, AgentTarget::Any)?;
    let listed = client.service_listing(args.name.as_deref()).await;
    let Listing { items: services, completeness, .. } = listed.map_err(|error| find::error(error, false))?;
    client.close().await;
    listing::warn(ui, completeness);
    let is_shown = |service: &&Service| args.all || service.state == ServiceState::Healthy;
    let chosen: Vec<&Service> = services.iter().filter(is_shown).collect();
    if let Some(name) = args.name.as_ref().filter(|_| chosen.is_empty()) {
        let why = why_unavailable(&services, completeness);
        let next = match services.len() {
            0 => "list all services with `quorate services --all`".to_owned(),
            _ => format!("see why with `quorate services {name} --all`"),
        };
        return Err(CliError::new(
            Exit::NotFound,
            format!("the service {} has no healthy instance ({why})", shown(name)),
            next,
        ));
    }
    if ui.is_json() {
        return ui.json(&ServicesObject::new(chosen, completeness));
    }
    if chosen.is_empty() {
        ui.note(match completeness.warning() {
            _ if !services.is_empty() => "no service is healthy; --all shows why",
            Some(_) => "this agent knows of no agent that offers a service",
            None => "no agent offers a service",
        });
        return Ok(());
    }
    ui.line(&table(&chosen))
}

fn table(services: &[&Service]) -> String {
    let row = |service: &&Service| {
        let Service { name, address, agent, state, since, reason, .. } = service;
        let (state, reason) = service.warning().map_or_else(|| (state.word(), reason.clone()), |why| ("warning", why));
        let reason = if reason.is_empty() { "-".to_owned() } else { printable(&reason) };
        let (address, agent) = (printable(address), printable(agent));
        [printable(name), address, agent, state.into(), output::time(*since, 0), reason]
    };
    if services.iter().any(|service| service.details.is_some()) {
        let with_id = |service: &&Service| {
            let [name, address, agent, state, since, reason] = row(service);
            let id = printable(service.details.as_ref().map_or("-", |details| &details.id));
            [name, address, agent, state, since, id, reason]
        };
        let header = ["SERVICE", "ADDRESS", "AGENT", "STATE", "SINCE", "ID", "REASON"];
        return super::table::table(header, services.iter().map(with_id));
    }
    super::table::table(["SERVICE", "ADDRESS", "AGENT", "STATE", "SINCE", "REASON"], services.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_table_matches_documented_format() {
        let service = |state, reason: &str| {
            let (name, address, agent) = ("web".into(), "10.0.0.1:80".into(), "a\u{1b}".into());
            Service { name, address, agent, state, since: 1_000_000, reason: reason.into(), ..Default::default() }
        };
        let services = [service(ServiceState::Healthy, ""), service(ServiceState::Failing, "GET / answers 503")];
        let shown = table(&services.iter().collect::<Vec<_>>());
        let lines: Vec<Vec<&str>> = shown.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines[0], ["SERVICE", "ADDRESS", "AGENT", "STATE", "SINCE", "REASON"]);
        assert_eq!(lines[1][..5], ["web", "10.0.0.1:80", "a\\u{1b}", "healthy", output::time(1_000_000, 0).as_str()]);
        assert!(shown.ends_with("GET / answers 503"), "{shown}");
    }
}
