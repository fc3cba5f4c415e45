//! Merges the service events of one batch into handler calls, and tracks the instances that handlers know as healthy.
//!
//! The calls have the same effect as the events on a script that lists instances by agent or by address.

use super::call::HandlerCall;
use quorate_node::node::services_to_restore;
use quorate_protocol::events::ServiceChange;
use quorate_protocol::log;
use quorate_protocol::services::Service;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of failed service instances that are remembered. Beyond this limit, all of them are forgotten, so a
/// failure may be reported twice.
const FAILED_MAX: usize = 65_536;
/// The limit on the names in one call, which keeps `QUORATE_SERVICE_NAMES=...` below 64 KiB. Linux refuses to run a command
/// with a variable of twice that size.
const NAMES_BYTES_MAX: usize = (64 << 10) - 32;

/// Identifies a service instance by name, agent and address.
pub(super) type Instance = (String, String, String);

pub(super) fn instance(service: &Service) -> Instance {
    (service.name.clone(), service.agent.clone(), service.address.clone())
}

#[derive(Debug, Default)]
pub(super) struct ServiceBatch {
    /// The latest change of each instance.
    pending: BTreeMap<Instance, (ServiceChange, Service)>,
    /// The instances that were last reported as healthy, and as failed.
    healthy: BTreeMap<Instance, Service>,
    failed: BTreeSet<Instance>,
}

impl ServiceBatch {
    pub(super) fn push(&mut self, change: ServiceChange, service: Service) {
        self.pending.insert(instance(&service), (change, service));
    }

    pub(super) fn is_healthy(&self, service: &Instance) -> bool {
        self.healthy.contains_key(service)
    }

    /// Returns the calls that report every healthy instance as back.
    pub(super) fn current(&self) -> Vec<HandlerCall> {
        calls(ServiceChange::Back, self.healthy.values().cloned().collect())
    }

    /// Ends the batch and returns its calls. Failures come first, so that they do not delete a successor's entry.
    pub(super) fn flush(&mut self) -> Vec<HandlerCall> {
        if self.failed.len() > FAILED_MAX {
            self.failed.clear();
        }
        let (mut failed, mut back) = (Vec::new(), Vec::new());
        for (key, (change, service)) in std::mem::take(&mut self.pending) {
            #[deny(clippy::wildcard_enum_match_arm)]
            match change {
                ServiceChange::Failed => {
                    self.healthy.remove(&key);
                    if self.failed.insert(key) {
                        failed.push(service);
                    }
                }
                ServiceChange::Back => {
                    self.failed.remove(&key);
                    if self.healthy.insert(key, service.clone()).is_none_or(|before| before.tags != service.tags) {
                        back.push(service);
                    }
                }
                _ => log::warn!("no handler runs for the change {change:?} of the service {}", service.name),
            }
        }
        back.extend(services_to_restore(&failed, &back, self.healthy.values()));
        [calls(ServiceChange::Failed, failed), calls(ServiceChange::Back, back)].into_iter().flatten().collect()
    }
}

/// Divides `services` among as few calls as their names allow.
fn calls(change: ServiceChange, services: Vec<Service>) -> Vec<HandlerCall> {
    let (mut parts, mut bytes) = (Vec::<Vec<Service>>::new(), 0);
    for service in services {
        // The instances of one service mostly follow each other, and the variable has their name once.
        let is_repeated = parts.last().and_then(|part| part.last()).is_some_and(|last| last.name == service.name);
        bytes += if is_repeated { 0 } else { service.name.len() + 1 };
        match parts.last_mut() {
            Some(part) if bytes <= NAMES_BYTES_MAX => part.push(service),
            _ => {
                bytes = service.name.len() + 1;
                parts.push(vec![service]);
            }
        }
    }
    parts.into_iter().map(|services| HandlerCall::Services { change, services }).collect()
}

#[cfg(test)]
mod tests {
    use super::super::call::LocalAgent;
    use super::*;

    #[test]
    fn call_is_split_before_a_variable_exceeds_64_kib() {
        let mut batch = ServiceBatch::default();
        for number in 0..1_000 {
            let (name, address) = (format!("{number:0255}"), format!("h:{number}"));
            batch.push(ServiceChange::Back, Service { name, address, ..Default::default() });
        }
        for calls in [batch.flush(), batch.current()] {
            let variables = calls.iter().flat_map(|call| call.variables(&LocalAgent::default()));
            let names = Vec::from_iter(variables.filter(|(name, _)| name == "QUORATE_SERVICE_NAMES"));
            assert!(names.iter().all(|(name, value)| name.len() + value.len() + 2 <= 64 << 10));
            assert_eq!((names.len(), names.iter().map(|(_, value)| value.split(',').count()).sum()), (4, 1_000));
        }
    }
}
