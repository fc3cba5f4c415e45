//! Validates and executes requests that change services at run time.

use super::{Registry, sanitize_reason};
use crate::config::{Check, CheckedService};
use crate::server::checks::store::{Key, Stored, key_of};
use quorate_protocol::api::{Code, Failure, not_applied};
use quorate_protocol::duration::DURATION_MAX;
use quorate_protocol::limits::{printable, shown};
use quorate_protocol::services::{
    Instances, Offer, SERVICES_MAX, ServiceDefinition, ServiceRequest, ServiceState, own_port,
};
use std::net::SocketAddr;

const EDIT_THE_CONFIGURATION: &str = "change it there and send SIGHUP, or use `quorate service maintenance`";

impl Registry {
    /// Executes a request, and returns the state last sent to the node for each affected service.
    pub(super) fn request(&mut self, request: ServiceRequest) -> Result<Vec<Offer>, Failure> {
        let keys = match request {
            ServiceRequest::Add(definition) => vec![self.add(*definition)?],
            ServiceRequest::Remove(instances) => return self.remove(&instances),
            ServiceRequest::Maintenance { instances, reason } => self.set_maintenance(&instances, reason.as_deref())?,
            ServiceRequest::Renew { instances, failure } => self.renew(&instances, failure.as_deref())?,
        };
        Ok(keys.iter().filter_map(|key| self.entries.get(key)).map(|entry| entry.offer.clone()).collect())
    }

    fn add(&mut self, definition: ServiceDefinition) -> Result<Key, Failure> {
        let invalid =
            |why: String| not_applied(Code::Invalid, format!("the service cannot be added ({why})"), "correct it");
        let service = CheckedService::try_from(definition).map_err(invalid)?;
        let key = key_of(&service);
        match service.check {
            // Reject checks that run a command. Otherwise a client certificate would grant shell access to the agent's
            // machine.
            Check::Command(_) => return Err(invalid("only the configuration can hold a command".into())),
            Check::Https(_) => drop(self.shared.trust.connector(service.ca_file.as_deref()).map_err(invalid)?),
            _ => {}
        }
        self.refuse_configured(&key)?;
        if self.entries.len() >= SERVICES_MAX && !self.entries.contains_key(&key) {
            let what = format!("this agent has {SERVICES_MAX} services, which is the limit");
            return Err(not_applied(Code::Refused, what, "remove one, or use another agent"));
        }
        self.save(|stored| drop(stored.added.insert(key.clone(), service.clone())))?;
        self.register(service, 1.0);
        Ok(key)
    }

    fn remove(&mut self, instances: &Instances) -> Result<Vec<Offer>, Failure> {
        let keys = self.select(instances)?;
        keys.iter().try_for_each(|key| self.refuse_configured(key))?;
        self.save(|stored| {
            for key in &keys {
                stored.added.remove(key);
                stored.maintenance.remove(key);
            }
        })?;
        Ok(keys.iter().filter_map(|key| self.withdraw(key)).collect())
    }

    fn set_maintenance(&mut self, instances: &Instances, reason: Option<&str>) -> Result<Vec<Key>, Failure> {
        let keys = self.select(instances)?;
        self.save(|stored| {
            for key in &keys {
                match reason {
                    Some(reason) => stored.maintenance.insert(key.clone(), sanitize_reason(reason)),
                    None => stored.maintenance.remove(key),
                };
            }
        })?;
        keys.iter().for_each(|key| self.publish(key));
        Ok(keys)
    }

    fn renew(&mut self, instances: &Instances, failure: Option<&str>) -> Result<Vec<Key>, Failure> {
        let mut keys = self.select(instances)?;
        keys.retain(|key| self.entries.get(key).is_some_and(|entry| entry.has_ttl()));
        if keys.is_empty() {
            let what = "the service has no TTL check, so it cannot be renewed";
            return Err(not_applied(Code::Refused, what, "add it with --ttl"));
        }
        for key in &keys {
            match failure {
                None => {
                    self.expire_after(key, DURATION_MAX);
                    self.set_state(key, ServiceState::Healthy, String::new());
                }
                Some(reason) => {
                    let reason = if reason.trim().is_empty() { "the service reported a failure" } else { reason };
                    self.fail(key, sanitize_reason(reason));
                }
            }
        }
        Ok(keys)
    }

    /// Returns the keys of the selected services. An address may be given as it was registered, or as it is published.
    fn select(&self, Instances { name, address, .. }: &Instances) -> Result<Vec<Key>, Failure> {
        let ip = *self.shared.address.borrow();
        let published = |registered: &str| Some(SocketAddr::new(ip?, own_port(registered)?).to_string());
        let is_at = |registered: &String| {
            address
                .as_ref()
                .is_none_or(|requested| requested == registered || Some(requested) == published(registered).as_ref())
        };
        let candidates = self.entries.range((name.clone().unwrap_or_default(), String::new())..).map(|(key, _)| key);
        let named = candidates.take_while(|key| name.as_ref().is_none_or(|name| *name == key.0));
        let keys: Vec<Key> = named.filter(|key| is_at(&key.1)).cloned().collect();
        match name {
            Some(name) if keys.is_empty() => {
                let at = address.as_ref().map_or_else(String::new, |address| format!(" at {}", shown(address)));
                let what = format!("this agent has no service {}{at}", shown(name));
                Err(not_applied(Code::NotFound, what, "`quorate services --all` shows the agent of each service"))
            }
            _ => Ok(keys),
        }
    }

    fn refuse_configured(&self, key: &Key) -> Result<(), Failure> {
        if !self.configured.contains_key(key) {
            return Ok(());
        }
        let what =
            format!("the service {} at {} comes from the agent's configuration or flags", key.0, printable(&key.1));
        Err(not_applied(Code::Refused, what, EDIT_THE_CONFIGURATION))
    }

    fn save(&mut self, change: impl FnOnce(&mut Stored)) -> Result<(), Failure> {
        self.store.update(change).map_err(|error| {
            let [what, _] = error.what_and_next();
            not_applied(
                Code::NoSpace,
                format!("the agent cannot store the change: {what}"),
                "check its disk, and try again",
            )
        })
    }
}
