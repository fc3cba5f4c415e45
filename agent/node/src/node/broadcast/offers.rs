//! Derives the offers that agents below feature level 12 get from this agent's registrations.

use super::directory::Maps;
use crate::node::host::Host;
use quorate_protocol::services::Offer;
use quorate_protocol::services::registration::{Registration, fits_offer, representative};
use std::collections::{BTreeMap, BTreeSet};

/// The name and the address of an offer. Several instances may share them.
type OfferKey = (String, String);

/// The ids of the instances behind each of this agent's offers.
#[derive(Debug, Default)]
pub(super) struct OwnOffers(BTreeMap<OfferKey, BTreeSet<String>>);

impl OwnOffers {
    /// Applies `changed` to this agent's registrations, and updates the offers that they affect.
    pub(super) fn register(&mut self, host: &Host, maps: &mut Maps, changed: Vec<Registration>, now_us: i64) {
        // Each key has the reason that its offer states if no instance remains.
        let mut affected = BTreeMap::new();
        for registration in changed {
            let id = registration.id().to_owned();
            if let Some(key) = maps.registrations.own_entry(host, &id).and_then(key_of) {
                self.0.entry(key.clone()).or_default().remove(&id);
                affected.insert(
                    key,
                    if registration.state.is_none() { registration.reason.clone() } else { String::new() },
                );
            }
            if let Some(key) = key_of(&registration) {
                self.0.entry(key.clone()).or_default().insert(id);
                affected.entry(key).or_default();
            }
            maps.registrations.update_local(host, registration);
        }
        for (key, reason) in affected {
            let instances = self.0[&key].iter().filter_map(|id| maps.registrations.own_entry(host, id));
            let offer = representative(instances).and_then(Registration::to_offer).unwrap_or_else(|| {
                self.0.remove(&key);
                Offer { name: key.0, address: key.1, since: now_us, reason, ..Offer::default() }
            });
            maps.offers.update_local(host, offer);
        }
    }
}

fn key_of(Registration { description, state, .. }: &Registration) -> Option<OfferKey> {
    let is_offered = state.is_some() && fits_offer(&description.name, &description.address);
    is_offered.then(|| (description.name.clone(), description.address.clone()))
}
