//! An authenticated request: its parameters, and the rules by which it blocks.

use super::duration;
use super::filter::{Filter, parse_bool};
use super::port::Port;
use super::reply::{self, Error};
use crate::gateway::caller::Caller;
use crate::json::time::now;
use axum::http::HeaderValue;
use axum::response::Response;
use bytes::Bytes;
use quorate_protocol::limits::shown;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

const WAIT_DEFAULT: Duration = Duration::from_mins(5);
const WAIT_MAX: Duration = Duration::from_mins(10);
/// The shortest interval at which a connection gets immediate answers to blocking queries of one URL.
const IMMEDIATE_INTERVAL: Duration = Duration::from_secs(1);

/// The earliest time of a connection's next immediate answer, by the hash of its URL. Indexes differ between agents, so a
/// client behind a load balancer would otherwise spin.
pub(super) type Throttle = Arc<Mutex<HashMap<u64, Instant>>>;

pub(super) struct Call {
    pub(super) port: Arc<Port>,
    pub(super) caller: Arc<Caller>,
    pub(super) throttle: Throttle,
    pub(super) route: &'static str,
    /// The rest of the path: a name, an id or a key.
    pub(super) name: String,
    pub(super) params: BTreeMap<String, Vec<String>>,
    pub(super) body: Bytes,
}

impl Call {
    pub(super) fn has(&self, name: &str) -> bool {
        self.params.contains_key(name)
    }

    pub(super) fn values(&self, name: &str) -> &[String] {
        self.params.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the first value of a parameter, unless it is empty.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.values(name).first().map(String::as_str).filter(|value| !value.is_empty())
    }

    fn parsed<T>(&self, name: &str, parse: fn(&str) -> Option<T>) -> Result<Option<T>, Error> {
        let invalid = |value: &str| Error::bad_request(format!("Invalid value for {name}: {}", shown(value)));
        self.values(name).first().map(|value| parse(value).ok_or_else(|| invalid(value))).transpose()
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<u64>, Error> {
        self.parsed(name, |value| value.parse().ok())
    }

    /// Returns a boolean parameter, which is true without a value.
    pub(super) fn switch(&self, name: &str) -> Result<bool, Error> {
        Ok(self.parsed(name, |value| if value.is_empty() { Some(true) } else { parse_bool(value) })? == Some(true))
    }

    fn duration(&self, name: &str) -> Result<Option<Duration>, Error> {
        let value = self.parsed(name, |value| duration::parse(if value.is_empty() { "0" } else { value }))?;
        Ok(value.filter(|value| !value.is_zero()))
    }

    /// Returns the rest of the path, which is the name of a `what`.
    pub(super) fn required_name(&self, what: &str) -> Result<&str, Error> {
        if self.name.is_empty() { Err(Error::bad_request(format!("Missing {what}"))) } else { Ok(&self.name) }
    }

    /// Refuses the parameters that would select something which Quorate does not have.
    pub(super) fn check_scope(&self) -> Result<(), Error> {
        let names_other = |name: &str, own: &str| {
            self.values(name).iter().any(|value| !value.is_empty() && !value.eq_ignore_ascii_case(own))
        };
        let datacenter = &self.port.datacenter;
        if names_other("dc", datacenter) || names_other("datacenter", datacenter) {
            let hint = "start the agent with --datacenter NAME to change that";
            return Err(Error::unavailable(format!("No path to datacenter: Quorate has only {datacenter}; {hint}")));
        }
        let scopes = [
            ("ns", "default", "namespaces"),
            ("partition", "default", "partitions"),
            ("peer", "", "peers"),
            ("sameness-group", "", "peers"),
            ("segment", "_all", "network segments"),
        ];
        match scopes.iter().find(|(name, own, _)| names_other(name, own)) {
            Some((name, _, feature)) => {
                Err(Error::unsupported(feature, &format!("omit the parameter {name}, or its header")))
            }
            None => Ok(()),
        }
    }

    /// Returns the parameter `filter`, for items like the `example`. Without it, all items pass.
    pub(super) fn filter(&self, example: &dyn Fn() -> Value) -> Result<Filter, Error> {
        let Some(text) = self.text("filter") else { return Ok(Filter::All(Vec::new())) };
        Filter::parse(text, &example()).map_err(|why| Error::bad_request(format!("Invalid filter: {why}")))
    }

    /// Returns for how long the agent has not heard a leader, or `None` if it has one.
    fn leaderless_for(&self) -> Option<Duration> {
        let lost_at = self.port.catalog.current().status.leader_lost_at?;
        Some(Duration::from_micros(u64::try_from(now().saturating_sub(lost_at)).unwrap_or(0)))
    }

    /// Returns whether the request may be answered without a leader now.
    pub(super) fn allows_stale(&self) -> Result<bool, Error> {
        let limit = self.duration("max_stale")?;
        let is_allowed = self.has("stale") || limit.is_some();
        if is_allowed && self.has("consistent") {
            return Err(Error::bad_request("stale and consistent exclude each other; omit one"));
        }
        Ok(is_allowed && limit.is_none_or(|limit| self.leaderless_for() <= Some(limit)))
    }

    pub(super) fn json(&self, value: impl Into<Value>) -> Response {
        reply::json(&value.into(), self.has("pretty"))
    }

    /// Adds the headers of a query that can block.
    pub(super) fn with_index(&self, index: u64, mut response: Response) -> Response {
        let leaderless_for = self.leaderless_for();
        let headers = response.headers_mut();
        headers.insert("x-consul-index", index.into());
        headers.insert(
            "x-consul-knownleader",
            HeaderValue::from_static(if leaderless_for.is_none() { "true" } else { "false" }),
        );
        headers.insert("x-consul-lastcontact", (leaderless_for.unwrap_or_default().as_millis() as u64).into());
        response
    }

    /// Starts to block on the parameter `name`, which has the version that the client knows.
    pub(super) fn blocking(&self, name: &'static str) -> Result<Blocking<'_>, Error> {
        let known = match self.text(name) {
            // A hash is any text, and one that this port has not made equals no result.
            Some(hash) if name == "hash" => hash.parse().ok(),
            Some(_) => self.number(name)?,
            None => None,
        };
        let wait = self.duration("wait")?.unwrap_or(WAIT_DEFAULT).min(WAIT_MAX);
        Ok(Blocking {
            call: self,
            name,
            known: known.filter(|known| *known > 0),
            deadline: Instant::now() + wait,
            has_waited: false,
        })
    }
}

/// The state of a query that may block.
pub(super) struct Blocking<'a> {
    call: &'a Call,
    name: &'static str,
    known: Option<u64>,
    deadline: Instant,
    has_waited: bool,
}

/// What a query waits for before it reads again.
pub(super) enum Delay {
    Change,
    Until(Instant),
}

impl Blocking<'_> {
    /// Returns why a result with `index` must not be sent yet, if so.
    pub(super) fn delay(&self, index: u64) -> Option<Delay> {
        let now = Instant::now();
        if self.known.filter(|_| now < self.deadline)? == index {
            return Some(Delay::Change);
        }
        if self.has_waited {
            return None;
        }
        let Call { throttle, route, name, params, .. } = self.call;
        let mut throttle = throttle.lock().unwrap_or_else(PoisonError::into_inner);
        throttle.retain(|_, next| *next > now);
        let others = Vec::from_iter(params.iter().filter(|(name, _)| *name != self.name));
        let url = throttle.hasher().hash_one((route, name, others));
        let at = throttle.get(&url).map_or(now, |next| self.deadline.min(*next));
        throttle.insert(url, at + IMMEDIATE_INTERVAL);
        (at > now).then_some(Delay::Until(at))
    }

    /// Waits for `delay`. With `needs_leader`, fails soon after the agent has lost its leader.
    pub(super) async fn wait(
        &mut self,
        delay: Delay,
        changes: &mut watch::Receiver<u64>,
        needs_leader: bool,
    ) -> Result<(), Error> {
        let port = &self.call.port;
        let _held = (self.call.caller.quota.reader()?, port.metrics.blocked.enter());
        let until = if let Delay::Until(at) = delay { at } else { self.deadline };
        let mut stop = port.gate.stop.clone();
        self.has_waited = true;
        tokio::select! {
            _ = changes.changed(), if matches!(delay, Delay::Change) => Ok(()),
            () = sleep_until(until) => Ok(()),
            error = port.catalog.leader_lost(), if needs_leader => Err(error),
            _ = stop.wait_for(|stop| *stop) => Err(Error::unavailable("this agent is stopping")),
        }
    }
}
