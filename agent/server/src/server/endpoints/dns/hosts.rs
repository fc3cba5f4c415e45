//! Resolves the host names of services with the system resolver, and caches the results.
//!
//! At most one lookup per name runs at a time. That also prevents an endless loop if the resolver forwards the name
//! back to this agent.

use quorate_protocol::log;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout_at};

/// Maximum number of concurrent lookups. Each blocks a thread and holds up to three sockets.
const LOOKUPS_MAX: usize = 8;
/// Maximum number of cached names, equal to the maximum number of services per agent.
const NAMES_MAX: usize = quorate_protocol::services::SERVICES_MAX;
/// How long queries wait for a lookup, measured from its start. DNS clients retry after a second or more.
const WAIT: Duration = Duration::from_millis(800);
/// Age of a result at which a query triggers a background refresh. The system resolver does not report TTLs.
const REFRESH: Duration = Duration::from_secs(5);
/// How long a result is used if no later lookup succeeds.
const EXPIRY: Duration = Duration::from_mins(1);

/// A cache of resolved host names.
pub(super) struct Hosts {
    entries: Mutex<HashMap<String, watch::Sender<Entry>>>,
    lookups: Arc<Semaphore>,
}

#[derive(Default)]
struct Entry {
    /// The result of the last successful lookup, and when it ended.
    resolved: Option<(Instant, Vec<IpAddr>)>,
    /// The time at which the last lookup ended, successfully or not.
    ended: Option<Instant>,
    /// The start time of the running lookup, if any.
    running: Option<Instant>,
    /// Whether the last lookup failed. Used to log the failure only once.
    is_failing: bool,
}

impl Entry {
    fn has_ended_within(&self, age: Duration) -> bool {
        self.ended.is_some_and(|ended| ended.elapsed() < age)
    }

    fn addresses(&self) -> Option<&Vec<IpAddr>> {
        self.resolved.as_ref().filter(|(at, _)| at.elapsed() < EXPIRY).map(|(_, addresses)| addresses)
    }
}

impl Default for Hosts {
    fn default() -> Self {
        Self { entries: Mutex::default(), lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)) }
    }
}

impl Hosts {
    /// Returns the cache entry of `host`, and starts a lookup if one is due.
    pub(super) fn lookup(&self, host: &str) -> Lookup {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        if entries.len() >= NAMES_MAX && !entries.contains_key(host) {
            entries.retain(|_, entry| {
                let entry = entry.borrow();
                entry.running.is_some() || entry.has_ended_within(REFRESH)
            });
            if entries.len() >= NAMES_MAX {
                return Lookup(watch::channel(Entry::default()).1);
            }
        }
        let entry = entries.entry(host.to_owned()).or_default();
        entry.send_if_modified(|state| {
            let is_due = state.running.is_none() && !state.has_ended_within(REFRESH);
            if is_due {
                state.running = Some(Instant::now());
                tokio::spawn(refresh(host.to_owned(), entry.clone(), Arc::clone(&self.lookups)));
            }
            is_due
        });
        Lookup(entry.subscribe())
    }
}

async fn refresh(host: String, entry: watch::Sender<Entry>, lookups: Arc<Semaphore>) {
    // The permit keeps queries from using up the resolver's lookups, which joins and checks need too.
    let _permit = lookups.acquire().await;
    let result = quorate_client::resolver::resolve_parts(&host, 0).await;
    entry.send_modify(|entry| {
        let (now, was_failing) = (Instant::now(), entry.is_failing);
        (entry.running, entry.ended, entry.is_failing) = (None, Some(now), result.is_err());
        match result {
            Ok(found) => entry.resolved = Some((now, found.iter().map(|address| address.ip()).collect())),
            Err(_) if was_failing => {}
            Err(error) => log::warn!("cannot resolve {host:?}, the host of a service, for DNS answers ({error})"),
        }
    });
}

/// A handle through which one DNS query reads, or waits for, the cached addresses of a host name.
pub(super) struct Lookup(watch::Receiver<Entry>);

impl Lookup {
    /// Waits briefly for the running lookup. Returns at once if the cached addresses are recent, or if older ones exist
    /// and lookups are failing.
    pub(super) async fn wait(&mut self) {
        let started = {
            let entry = self.0.borrow();
            let is_usable = entry.addresses().is_some() && (entry.is_failing || entry.has_ended_within(2 * REFRESH));
            entry.running.filter(|_| !is_usable)
        };
        if let Some(started) = started {
            let _ = timeout_at(started + WAIT, self.0.wait_for(|entry| entry.running.is_none())).await;
        }
    }

    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        self.0.borrow().addresses().cloned().unwrap_or_default()
    }
}
