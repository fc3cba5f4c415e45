//! The task that owns the services of this agent: it starts and cancels their checks, and reports their states to the node.

mod requests;

use super::budget::Budget;
use super::monitor::{Monitor, Shared};
use super::renewals::{self, Renewal};
use super::store::{Key, Store, key_of};
use super::tls::TrustCache;
use crate::config::{Check, CheckedService};
use crate::server::lifecycle::shutdown::stopped;
use crate::server::wall_clock::now_us;
use quorate_node::node::Input;
use quorate_protocol::api::Failure;
use quorate_protocol::duration::{DURATION_MAX, written};
use quorate_protocol::limits::printable;
use quorate_protocol::log;
use quorate_protocol::services::{Offer, REASON_BYTES_MAX, SERVICES_MAX, ServiceRequest, ServiceState};
use std::collections::BTreeMap;
use std::mem::discriminant;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// Prefix of the failure reason of a service in maintenance mode.
const MAINTENANCE: &str = "maintenance";

pub(super) enum Message {
    NodeStarted(mpsc::UnboundedSender<Input>),
    Address(IpAddr),
    Request(ServiceRequest, oneshot::Sender<Result<Vec<Offer>, Failure>>),
    Stop,
}

/// A state change reported by the check task of one service.
struct CheckReport {
    key: Key,
    task: u64,
    state: ServiceState,
    reason: String,
}

/// A registered service with its check state.
struct Entry {
    service: CheckedService,
    /// The result of the service's health check. While the service is in maintenance mode, it is published as failing
    /// regardless of this result.
    state: ServiceState,
    reason: String,
    /// The expiry time of a TTL check.
    expires: Instant,
    /// The service state last sent to the node.
    offer: Offer,
    /// The id of the service's check task, and a sender that cancels the task when dropped.
    task: Option<(u64, watch::Sender<bool>)>,
    run_lock: Arc<Mutex<()>>,
}

pub(super) struct Registry {
    entries: BTreeMap<Key, Entry>,
    /// The services from the configuration. They take precedence over services with the same key that were added at run
    /// time.
    configured: BTreeMap<Key, CheckedService>,
    store: Store,
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    next_task: u64,
    reports: mpsc::UnboundedSender<CheckReport>,
    node: Option<mpsc::UnboundedSender<Input>>,
}

impl Registry {
    pub(super) async fn run(
        data: PathBuf,
        mut messages: mpsc::UnboundedReceiver<Message>,
        mut configured: watch::Receiver<Vec<CheckedService>>,
        mut stop: watch::Receiver<bool>,
    ) {
        let (sender, mut reports) = mpsc::unbounded_channel();
        let shared = Shared {
            budget: Budget::from_file_limit(),
            trust: TrustCache::default(),
            address: watch::Sender::new(None),
        };
        let mut this = Self {
            entries: BTreeMap::new(),
            configured: BTreeMap::new(),
            store: Store::open(&data),
            shared: Arc::new(shared),
            tasks: JoinSet::new(),
            next_task: 0,
            reports: sender,
            node: None,
        };
        this.configure(&configured.borrow_and_update());
        renewals::take(&data).into_iter().for_each(|(key, renewal)| this.resume(&key, renewal));
        loop {
            tokio::select! {
                biased;
                () = stopped(&mut stop) => break,
                Ok(()) = configured.changed() => this.configure(&configured.borrow_and_update()),
                Some(CheckReport { key, task, state, reason }) = reports.recv() => {
                    if this.entries.get(&key).is_some_and(|entry| matches!(entry.task, Some((current_task, _)) if current_task == task)) {
                        this.set_state(&key, state, reason);
                    }
                }
                Some(_) = this.tasks.join_next() => {}
                message = messages.recv() => match message {
                    Some(Message::NodeStarted(node)) => {
                        this.node = Some(node);
                        this.entries.values().for_each(|entry| this.send(entry.offer.clone()));
                    }
                    Some(Message::Address(ip)) => drop(this.shared.address.send_replace(Some(ip))),
                    Some(Message::Request(request, reply)) => drop(reply.send(this.request(request))),
                    Some(Message::Stop) | None => break,
                },
            }
        }
        let states = this.entries.iter().filter_map(|(key, entry)| Some((key.clone(), entry.renewal()?)));
        renewals::save(&data, &states.collect::<Vec<_>>());
        this.entries.clear();
        while this.tasks.join_next().await.is_some() {}
    }

    /// Replaces the set of configured services.
    fn configure(&mut self, services: &[CheckedService]) {
        self.configured = services.iter().map(|service| (key_of(service), service.clone())).collect();
        let mut desired = self.configured.clone();
        for (key, added) in &self.store.get().added {
            if desired.len() < SERVICES_MAX || desired.contains_key(key) {
                desired.entry(key.clone()).or_insert_with(|| added.clone());
            } else {
                log::error!("service {} at {} is left out, because an agent has at most {SERVICES_MAX}", key.0, key.1);
            }
        }
        let removed: Vec<Key> = self.entries.keys().filter(|key| !desired.contains_key(key)).cloned().collect();
        removed.iter().for_each(|key| drop(self.withdraw(key)));
        if let Err(error) = self.store.update(|stored| stored.maintenance.retain(|key, _| desired.contains_key(key))) {
            log::warn!("cannot end the maintenance of removed services: {error}");
        }
        let count = desired.len();
        for (at, service) in desired.into_values().enumerate() {
            self.register(service, (at + 1) as f64 / count as f64);
        }
    }

    /// Adds a service, or updates it while keeping its health state. The first check runs at once. The second runs
    /// after the fraction `phase` of the check interval, which spreads out the checks of different services.
    fn register(&mut self, service: CheckedService, phase: f64) {
        let key = key_of(&service);
        let entry = self.entries.entry(key.clone()).or_insert_with(|| Entry {
            service: service.clone(),
            state: ServiceState::Starting,
            reason: String::new(),
            expires: Instant::now(),
            offer: Offer::default(),
            task: None,
            run_lock: Arc::default(),
        });
        let before = std::mem::replace(&mut entry.service, service);
        // If the kind of check has changed, clear a failure of the old check, because the old failure reason would
        // mislead. A healthy service stays healthy until the new check fails.
        if entry.state == ServiceState::Failing && discriminant(&before.check) != discriminant(&entry.service.check) {
            (entry.state, entry.reason) = (ServiceState::Starting, String::new());
        }
        let is_same_check =
            entry.task.is_some() && CheckedService { tags: entry.service.tags.clone(), ..before } == entry.service;
        match entry.service.check {
            _ if is_same_check => {}
            Check::Ttl(ttl) => self.expire_after(&key, ttl),
            _ => {
                let monitor = Monitor {
                    service: entry.service.clone(),
                    state: entry.state,
                    first_interval: entry.service.every.min(DURATION_MAX).mul_f64(phase),
                    shared: Arc::clone(&self.shared),
                    run_lock: Arc::clone(&entry.run_lock),
                };
                let (cancel, report) = self.replace_task(&key);
                self.tasks.spawn(monitor.run(cancel, report));
            }
        }
        self.publish(&key);
    }

    /// Cancels a service's check task. Returns the cancellation signal and the report callback for the next task.
    fn replace_task(&mut self, key: &Key) -> (watch::Receiver<bool>, impl Fn(ServiceState, String) + use<>) {
        self.next_task += 1;
        let (task, key, reports) = (self.next_task, key.clone(), self.reports.clone());
        let (cancel_on_drop, cancel) = watch::channel(false);
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.task = Some((task, cancel_on_drop));
        }
        (cancel, move |state, reason| drop(reports.send(CheckReport { key: key.clone(), task, state, reason })))
    }

    /// Makes a TTL check fail unless it is renewed within `time`.
    fn expire_after(&mut self, key: &Key, time: Duration) {
        let Some(Entry { service: CheckedService { check: Check::Ttl(ttl), .. }, expires, .. }) =
            self.entries.get_mut(key)
        else {
            return;
        };
        *expires = Instant::now() + time.min(*ttl).min(DURATION_MAX);
        let (expires, reason) = (*expires, format!("not renewed within {}", written(*ttl)));
        let (mut cancel, report) = self.replace_task(key);
        self.tasks.spawn(async move {
            if timeout_at(expires, stopped(&mut cancel)).await.is_err() {
                report(ServiceState::Failing, reason);
            }
        });
    }

    /// Restores the state that a TTL check had at the last clean stop.
    fn resume(&mut self, key: &Key, renewal: Renewal) {
        if !self.entries.get(key).is_some_and(Entry::has_ttl) {
            return;
        }
        match renewal {
            Renewal::Healthy(until) => {
                let Ok(left) = u64::try_from(until.saturating_sub(now_us())) else { return };
                self.expire_after(key, Duration::from_micros(left));
                self.set_state(key, ServiceState::Healthy, String::new());
            }
            Renewal::Failing(reason) => self.fail(key, reason),
        }
    }

    /// Makes a TTL check fail until it is renewed.
    fn fail(&mut self, key: &Key, reason: String) {
        // Cancel the expiry timer, which would overwrite the reason.
        drop(self.replace_task(key));
        self.set_state(key, ServiceState::Failing, reason);
    }

    fn set_state(&mut self, key: &Key, state: ServiceState, reason: String) {
        if let Some(entry) = self.entries.get_mut(key) {
            (entry.state, entry.reason) = (state, reason);
            self.publish(key);
        }
    }

    /// Sends a service's state to the node if it has changed, and logs state transitions.
    fn publish(&mut self, key: &Key) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        let maintenance = self.store.get().maintenance.get(key);
        let (state, reason) = match maintenance {
            Some(why) if why.is_empty() => (ServiceState::Failing, MAINTENANCE.to_owned()),
            Some(why) => (ServiceState::Failing, sanitize_reason(&format!("{MAINTENANCE}: {why}"))),
            None => (entry.state, sanitize_reason(&entry.reason)),
        };
        let ((name, address), before) = (key.clone(), &entry.offer);
        let is_new_state = before.state != Some(state);
        if is_new_state || before.reason.starts_with(MAINTENANCE) != reason.starts_with(MAINTENANCE) {
            match state {
                ServiceState::Starting if before.state.is_none() => {}
                ServiceState::Failing if maintenance.is_some() => {
                    log::info!("service {name} at {address} is in {reason}")
                }
                ServiceState::Failing => log::warn!("service {name} at {address} is failing: {reason}"),
                state => log::info!("service {name} at {address} is {}", state.word()),
            }
        }
        let since = if is_new_state { now_us() } else { before.since };
        let offer = Offer { name, address, tags: entry.service.tags.clone(), state: Some(state), since, reason };
        if entry.offer != offer {
            entry.offer = offer.clone();
            self.send(offer);
        }
    }

    /// Removes a service and cancels its check. Returns the update that was sent to the node to announce the removal.
    fn withdraw(&mut self, key: &Key) -> Option<Offer> {
        let Offer { name, address, .. } = self.entries.remove(key)?.offer;
        log::info!("service {name} at {address} is removed");
        let offer = Offer { name, address, since: now_us(), ..Offer::default() };
        self.send(offer.clone());
        Some(offer)
    }

    fn send(&self, offer: Offer) {
        if let Some(node) = &self.node {
            let _ = node.send(Input::Offered(offer));
        }
    }
}

impl Entry {
    fn has_ttl(&self) -> bool {
        matches!(self.service.check, Check::Ttl(_))
    }

    fn renewal(&self) -> Option<Renewal> {
        let left = i64::try_from(self.expires.duration_since(Instant::now()).as_micros()).unwrap_or(0);
        match self.state {
            ServiceState::Healthy if self.has_ttl() => Some(Renewal::Healthy(now_us().saturating_add(left))),
            ServiceState::Failing if self.has_ttl() => Some(Renewal::Failing(self.reason.clone())),
            _ => None,
        }
    }
}

/// Makes a failure reason printable and truncates it to the size limit.
fn sanitize_reason(reason: &str) -> String {
    let mut reason = printable(reason.trim());
    let end = (0..=REASON_BYTES_MAX.min(reason.len())).rfind(|end| reason.is_char_boundary(*end));
    reason.truncate(end.unwrap_or(0));
    reason
}
