//! Folds the member and service events of one process into the lists that a handler's script would keep.

use quorate_protocol::events::{Event, MemberChange, ServiceChange};
use quorate_protocol::services::Service;
use std::collections::{BTreeMap, BTreeSet};

/// A row of a list: the kind of list, the key, and the rest of the entry.
pub(super) type Row = (&'static str, String, String);

/// Returns the rows that a member has in the lists by name and by address.
pub(super) fn member_rows(name: &str, addr: &str) -> Vec<Row> {
    vec![("members by name", name.into(), addr.into()), ("members by address", addr.into(), name.into())]
}

/// Returns the rows that a service instance has in the lists by agent and by address.
pub(super) fn service_rows(Service { name, address, agent, .. }: &Service) -> Vec<Row> {
    vec![
        ("services by agent", format!("{name} of {agent}"), address.clone()),
        ("services by address", format!("{name} at {address}"), agent.clone()),
        ("all services by address", address.clone(), format!("{name} of {agent}")),
    ]
}

/// The lists of one script. An arrival sets the entry for its key, and a departure deletes it.
#[derive(Debug, Default)]
pub(super) struct HandlerLists(BTreeMap<(&'static str, String), String>);

impl HandlerLists {
    pub(super) fn apply(&mut self, event: &Event) {
        let (is_arrival, rows) = match event {
            Event::Member { change, member } => (
                matches!(change, MemberChange::Joined | MemberChange::Updated),
                member_rows(&member.name, &member.addr),
            ),
            Event::Service { change, service } => (*change == ServiceChange::Back, service_rows(service)),
            _ => return,
        };
        for (list, key, value) in rows {
            if is_arrival {
                self.0.insert((list, key), value);
            } else {
                self.0.remove(&(list, key));
            }
        }
    }

    /// Returns the agent under which the name and address of `service` are listed.
    pub(super) fn agent_at(&self, service: &Service) -> Option<&str> {
        let (list, key, _) = service_rows(service).swap_remove(1);
        self.0.get(&(list, key)).map(String::as_str)
    }

    /// Describes a difference from `truth`, if there is one. Of several true rows with one key, any may be listed.
    pub(super) fn difference(&self, truth: &BTreeSet<Row>) -> Option<String> {
        let mut listed = self.0.iter().map(|((list, key), value)| (*list, key.clone(), value.clone()));
        if let Some((list, key, value)) = listed.find(|row| !truth.contains(row)) {
            return Some(format!("its list of {list} wrongly has {key} ({value})"));
        }
        let (list, key, value) = truth.iter().find(|(list, key, _)| !self.0.contains_key(&(*list, key.clone())))?;
        Some(format!("its list of {list} lacks {key} ({value})"))
    }
}
