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

    /// Returns a call that reports every healthy instance as back, if there is any.
    pub(super) fn current(&self) -> Option<HandlerCall> {
        call(ServiceChange::Back, self.healthy.values().cloned().collect())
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
        [call(ServiceChange::Failed, failed), call(ServiceChange::Back, back)].into_iter().flatten().collect()
    }
}

fn call(change: ServiceChange, services: Vec<Service>) -> Option<HandlerCall> {
    (!services.is_empty()).then_some(HandlerCall::Services { change, services })
}
