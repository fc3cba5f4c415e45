//! Sends the changes of this agent's instances to the node.

use quorate_node::node::Input;
use quorate_protocol::services::registration::Registration;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::mpsc;

#[derive(Default)]
pub(super) struct Announcer {
    node: Option<mpsc::UnboundedSender<Input>>,
    registrations: BTreeMap<String, Registration>,
    unsent: BTreeSet<String>,
    /// The number of the last batch of changes.
    pub(super) sequence: u64,
}

impl Announcer {
    /// Sends all instances to a new node.
    pub(super) fn connect(&mut self, node: mpsc::UnboundedSender<Input>) {
        self.node = Some(node);
        self.unsent = self.registrations.keys().cloned().collect();
        self.send();
    }

    pub(super) fn get(&self, id: &str) -> Option<&Registration> {
        self.registrations.get(id)
    }

    /// Replaces or removes the registration of the instance `id`.
    pub(super) fn set(&mut self, id: &str, registration: Option<Registration>) {
        if self.get(id) == registration.as_ref() {
            return;
        }
        self.unsent.insert(id.into());
        match registration {
            Some(registration) => self.registrations.insert(id.into(), registration),
            None => self.registrations.remove(id),
        };
    }

    /// Sends the changes since the last call as one batch.
    pub(super) fn flush(&mut self) {
        if !self.unsent.is_empty() {
            self.send();
        }
    }

    fn send(&mut self) {
        self.sequence += 1;
        let changed = std::mem::take(&mut self.unsent).into_iter();
        let changed =
            changed.map(|id| self.get(&id).cloned().unwrap_or_else(|| Registration::tombstone(&id))).collect();
        if let Some(node) = &self.node {
            let _ = node.send(Input::Registered { sequence: self.sequence, changed });
        }
    }
}
