//! The task that owns the services of this agent, and derives their health from their checks.

mod requests;

use super::announcer::Announcer;
use super::monitor::health_of;
use super::probe::AgentAddresses;
use super::renewals::{self, Renewal};
use super::request::{Affected, ChangeRequest};
use super::running::{CheckEvent, CheckKey, RunningChecks, Start, truncated};
use super::store::{Change, Store};
use crate::config::CheckedService;
use crate::server::lifecycle::shutdown::stopped;
use crate::server::wall_clock::now_us;
use quorate_node::node::Input;
use quorate_protocol::api::Failure;
use quorate_protocol::limits::printable;
use quorate_protocol::log;
use quorate_protocol::services::registration::{Description, Registration, WHOLE_AGENT};
use quorate_protocol::services::{CheckState, CheckStatus, REASON_BYTES_MAX, SERVICES_MAX, ServiceState};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use tokio::sync::{mpsc, oneshot, watch};

/// Prefix of the failure reason of a service in maintenance mode.
const MAINTENANCE: &str = "maintenance";

pub(super) enum Message {
    NodeStarted(mpsc::UnboundedSender<Input>),
    Listeners(Vec<SocketAddr>),
    Address(IpAddr),
    Request(ChangeRequest, oneshot::Sender<Result<Affected, Failure>>),
    Stop,
}

struct Entry {
    description: Description,
    checks: Vec<CheckKey>,
}

pub(super) struct Registry {
    /// The instances by id, and always the entry [`WHOLE_AGENT`].
    entries: BTreeMap<String, Entry>,
    /// The ids of the configured instances. They take precedence over those that were added at run time.
    configured: BTreeSet<String>,
    store: Store,
    running: RunningChecks,
    announcer: Announcer,
    listeners: Vec<SocketAddr>,
}

impl Registry {
    pub(super) async fn run(
        data: PathBuf,
        mut messages: mpsc::UnboundedReceiver<Message>,
        mut configured: watch::Receiver<Vec<CheckedService>>,
        mut stop: watch::Receiver<bool>,
    ) {
        let mut this = Self {
            entries: BTreeMap::new(),
            configured: BTreeSet::new(),
            store: Store::open(&data),
            running: RunningChecks::new(),
            announcer: Announcer::default(),
            listeners: Vec::new(),
        };
        this.configure(&configured.borrow_and_update());
        this.resume_renewals(&data);
        loop {
            this.announcer.flush();
            tokio::select! {
                biased;
                () = stopped(&mut stop) => break,
                Ok(()) = configured.changed() => this.configure(&configured.borrow_and_update()),
                event = this.running.next() => match event {
                    CheckEvent::Changed(id) => this.publish(&id),
                    CheckEvent::FailedTooLong(id) => this.remove_failed(id),
                },
                message = messages.recv() => match message {
                    Some(Message::NodeStarted(node)) => this.announcer.connect(node),
                    Some(Message::Listeners(listeners)) => this.listeners = listeners,
                    Some(Message::Address(ip)) => {
                        let addresses = AgentAddresses { ip, listeners: this.listeners.clone() };
                        this.running.shared.address.send_replace(Some(addresses));
                    }
                    Some(Message::Request(request, reply)) => drop(reply.send(this.request(request))),
                    Some(Message::Stop) | None => break,
                },
            }
        }
        this.save_renewals(&data);
        this.running.shut_down().await;
    }

    /// Replaces the set of configured services.
    fn configure(&mut self, services: &[CheckedService]) {
        let mut desired = BTreeMap::from_iter(services.iter().map(|service| (service.id(), service.clone())));
        self.configured = desired.keys().cloned().collect();
        for (id, added) in &self.store.get().added {
            // The entry of the whole agent comes first, and does not count.
            if desired.len() <= SERVICES_MAX || desired.contains_key(id) {
                desired.entry(id.clone()).or_insert_with(|| added.clone());
            } else {
                log::error!(
                    "{} is left out, because an agent has at most {SERVICES_MAX}",
                    subject(&added.description())
                );
            }
        }
        let is_removed = |id: &&String| !desired.contains_key(*id);
        for id in Vec::from_iter(self.entries.keys().filter(is_removed).cloned()) {
            self.withdraw(&id);
        }
        let ended = self.store.get().maintenance.keys().filter(is_removed);
        let ended = ended.map(|id| Change::Maintenance(id.clone(), None)).collect();
        if let Err(error) = self.store.update(ended) {
            log::warn!("cannot end the maintenance of removed services: {error}");
        }
        for (at, service) in desired.values().enumerate() {
            let phase = (at + 1) as f64 / desired.len() as f64;
            self.register(service, Start { phase, is_restored: !self.configured.contains(&service.id()) });
        }
    }

    /// Adds a service, or updates it while keeping the states of its checks.
    fn register(&mut self, service: &CheckedService, start: Start) {
        let description = service.description();
        let id = service.id();
        let mut checks = Vec::new();
        for check in service.health_checks() {
            let key = CheckKey { check: check.id().into(), instance: id.clone() };
            self.running.start(&key, check, &description.name, &subject(&description), start);
            checks.push(key);
        }
        let before = self.entries.remove(&id).into_iter().flat_map(|entry| entry.checks);
        before.filter(|key| !checks.contains(key)).for_each(|key| self.running.stop(&key));
        self.entries.insert(id.clone(), Entry { description, checks });
        self.publish(&id);
    }

    /// Removes a service and cancels its checks.
    fn withdraw(&mut self, id: &str) {
        let Some(entry) = self.entries.remove(id) else { return };
        log::info!("{} is removed", subject(&entry.description));
        entry.checks.iter().for_each(|key| self.running.stop(key));
        self.announcer.set(id, None);
    }

    fn remove_failed(&mut self, id: String) {
        if id == WHOLE_AGENT || self.configured.contains(&id) {
            return;
        }
        log::warn!("the instance {id} has failed its check for too long");
        if let Err(failure) = self.apply(vec![Change::Remove(id)]) {
            log::warn!("cannot remove it: {}", failure.what);
        }
    }

    /// Announces the current state of an instance, or of the whole agent and its instances.
    fn publish(&mut self, id: &str) {
        let Some(entry) = self.entries.get(id) else { return };
        let checks = Vec::from_iter(entry.checks.iter().filter_map(|key| self.running.status(key)));
        let maintenance = self.store.get().maintenance.get(id).cloned();
        let of_agent = self.announcer.get(WHOLE_AGENT).filter(|_| id != WHOLE_AGENT);
        let mut inherited = of_agent.map(|agent| agent.checks.clone()).unwrap_or_default();
        for check in &mut inherited {
            check.output = format!("the agent's check {} does not pass. {}", check.id, check.output);
        }
        let (state, reason) = health(
            checks.iter().chain(&inherited),
            maintenance.as_deref().or(of_agent.and_then(|agent| agent.maintenance.as_deref())),
        );
        let before = self.announcer.get(id);
        let since = before.filter(|before| before.state == Some(state)).map_or_else(now_us, |before| before.since);
        let has_new_health = before.is_none_or(|before| before.checks != checks || before.maintenance != maintenance);
        let is_unused = id == WHOLE_AGENT && checks.is_empty() && maintenance.is_none();
        let description = entry.description.clone();
        let registration = Registration { description, checks, maintenance, state: Some(state), since, reason };
        if !is_unused {
            log_transition(before, &registration);
        }
        self.announcer.set(id, (!is_unused).then_some(registration));
        if id == WHOLE_AGENT && has_new_health {
            for id in Vec::from_iter(self.entries.keys().filter(|id| *id != WHOLE_AGENT).cloned()) {
                self.publish(&id);
            }
        }
    }

    /// Restores the states that TTL checks had at the last clean stop.
    fn resume_renewals(&mut self, data: &Path) {
        for Renewal { key, state, output, time_left } in renewals::take(data) {
            self.running.renew(&key, state, &output, time_left);
            self.publish(&key.instance);
        }
    }

    fn save_renewals(&self, data: &Path) {
        let keys = self.entries.values().flat_map(|entry| &entry.checks).filter(|key| self.running.has_ttl(key));
        let renewal = |key: &CheckKey| {
            let CheckStatus { state, output, .. } = self.running.status(key)?;
            let time_left = self.running.time_left(key).unwrap_or_default();
            (state != CheckState::Starting).then(|| Renewal { key: key.clone(), state, output, time_left })
        };
        renewals::save(data, keys.filter_map(renewal));
    }
}

/// Returns the state of an instance, and the reason if it is not healthy.
fn health<'a>(checks: impl Iterator<Item = &'a CheckStatus>, maintenance: Option<&str>) -> (ServiceState, String) {
    let worst = checks.max_by_key(|check| check.state).filter(|check| check.state > CheckState::Warning);
    match (maintenance, worst) {
        (Some(""), _) => (ServiceState::Failing, MAINTENANCE.to_owned()),
        (Some(why), _) => (ServiceState::Failing, sanitize_reason(&format!("{MAINTENANCE}: {why}"))),
        (None, Some(check)) if check.state == CheckState::Failing && check.output.trim().is_empty() => {
            (ServiceState::Failing, "the service reported a failure".into())
        }
        (None, Some(check)) => (health_of(check.state), sanitize_reason(&check.output)),
        (None, None) => (ServiceState::Healthy, String::new()),
    }
}

fn log_transition(before: Option<&Registration>, now: &Registration) {
    let summary = |it: &Registration| (it.state.unwrap_or_default(), it.reason.starts_with(MAINTENANCE));
    let subject = subject(&now.description);
    match summary(now) {
        unchanged if unchanged == before.map(summary).unwrap_or_default() => {}
        (ServiceState::Failing, true) => log::info!("{subject} is in {}", now.reason),
        (ServiceState::Failing, false) => log::warn!("{subject} is failing: {}", now.reason),
        (state, _) => log::info!("{subject} is {}", state.word()),
    }
}

/// Names an instance in messages.
fn subject(Description { id, name, address, .. }: &Description) -> String {
    match id.as_str() {
        WHOLE_AGENT => "this machine".into(),
        _ if address.is_empty() => format!("service {name}"),
        _ => format!("service {name} at {}", printable(address)),
    }
}

/// Makes a failure reason printable and truncates it to the size limit.
fn sanitize_reason(reason: &str) -> String {
    truncated(&printable(reason.trim()), REASON_BYTES_MAX).into()
}
