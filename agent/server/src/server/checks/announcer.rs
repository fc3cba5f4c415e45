//! Sends the changes of this agent's instances to the node: as registrations, and as offers for released agents.

use crate::server::wall_clock::now_us;
use quorate_node::node::Input;
use quorate_protocol::services::registration::Registration;
use quorate_protocol::services::{Offer, ServiceState};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::mpsc;

/// The name and the address of an offer. Several instances may share them.
type OfferKey = (String, String);

#[derive(Default)]
pub(super) struct Announcer {
    node: Option<mpsc::UnboundedSender<Input>>,
    registrations: BTreeMap<String, Registration>,
    /// The offer of each instance, by its id.
    offers: BTreeMap<OfferKey, BTreeMap<String, Offer>>,
    unsent: BTreeSet<String>,
    unsent_offers: BTreeSet<OfferKey>,
    /// The number of the last batch of changes.
    pub(super) sequence: u64,
}

impl Announcer {
    /// Sends all instances to a new node.
    pub(super) fn connect(&mut self, node: mpsc::UnboundedSender<Input>) {
        self.node = Some(node);
        self.unsent = self.registrations.keys().cloned().collect();
        self.unsent_offers = self.offers.keys().cloned().collect();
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
        if let Some(Offer { name, address, .. }) = self.registrations.remove(id).and_then(|old| old.to_offer()) {
            let key = (name, address);
            self.offers.entry(key.clone()).or_default().remove(id);
            self.unsent_offers.insert(key);
        }
        let Some(registration) = registration else { return };
        if let Some(offer) = registration.to_offer() {
            let key = (offer.name.clone(), offer.address.clone());
            self.offers.entry(key.clone()).or_default().insert(id.into(), offer);
            self.unsent_offers.insert(key);
        }
        self.registrations.insert(id.into(), registration);
    }

    /// Returns what released agents see at a name and an address: any healthy instance, or else the first.
    pub(super) fn offer(&self, key: OfferKey) -> Offer {
        let shared = self.offers.get(&key).into_iter().flat_map(BTreeMap::values);
        let best = shared.min_by_key(|offer| offer.state != Some(ServiceState::Healthy)).cloned();
        best.unwrap_or_else(|| Offer { name: key.0, address: key.1, since: now_us(), ..Offer::default() })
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
        let mut inputs = vec![Input::Registered { sequence: self.sequence, changed }];
        for key in std::mem::take(&mut self.unsent_offers) {
            if self.offers.get(&key).is_some_and(BTreeMap::is_empty) {
                self.offers.remove(&key);
            }
            inputs.push(Input::Offered(self.offer(key)));
        }
        if let Some(node) = &self.node {
            inputs.into_iter().for_each(|input| drop(node.send(input)));
        }
    }
}
