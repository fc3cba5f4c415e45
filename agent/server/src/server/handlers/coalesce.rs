//! Coalesces events that arrive close together, so that starting ten machines runs a handler once instead of ten times.
//!
//! The timing and rules match Serf's. Queries, and user events that were not sent with `coalesce`, are never delayed.

use super::call::HandlerCall;
use quorate_protocol::events::{Event, EventMember, MemberChange, ServiceChange, UserEvent};
use quorate_protocol::log;
use quorate_protocol::services::Service;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// A batch is flushed after this long without a new event.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// A batch is flushed at the latest this long after its first event.
const MAX_DELAY: Duration = Duration::from_secs(3);

/// The arrival times of the first and the latest event in a batch.
#[derive(Clone, Copy, Debug)]
struct BatchWindow {
    began: Instant,
    last: Instant,
}

impl BatchWindow {
    fn due(self) -> Instant {
        (self.last + QUIET_PERIOD).min(self.began + MAX_DELAY)
    }
}

fn extend_window(window: &mut Option<BatchWindow>, now: Instant) {
    window.get_or_insert(BatchWindow { began: now, last: now }).last = now;
}

/// Maximum number of failed service instances that are remembered. Beyond this limit, all of them are forgotten, so a
/// failure may be reported twice.
const FAILED_MAX: usize = 65_536;

/// Identifies a service instance by name, agent and address.
pub(super) type Instance = (String, String, String);

pub(super) fn instance(service: &Service) -> Instance {
    (service.name.clone(), service.agent.clone(), service.address.clone())
}

/// Buffers events into batches, and drops those that change nothing.
#[derive(Debug, Default)]
pub(super) struct Coalescer {
    members: BTreeMap<u64, (MemberChange, EventMember)>,
    members_window: Option<BatchWindow>,
    /// The members that were last reported as present.
    present: BTreeMap<u64, EventMember>,
    /// The members that were last reported as gone, with the kind of departure.
    departed: BTreeMap<u64, MemberChange>,
    services: BTreeMap<Instance, (ServiceChange, Service)>,
    services_window: Option<BatchWindow>,
    /// The services that were last reported as healthy, with their tags, and as failed.
    healthy: BTreeMap<Instance, BTreeMap<String, String>>,
    failed: BTreeSet<Instance>,
    users: BTreeMap<String, UserEvent>,
    users_window: Option<BatchWindow>,
}

impl Coalescer {
    /// Buffers an event for a later batch. If the event must be delivered immediately, returns the handler call for it
    /// instead.
    pub(super) fn push(&mut self, now: Instant, event: Event) -> Option<HandlerCall> {
        match event {
            Event::Member { change, member } => {
                self.members.insert(member.id, (change, member));
                extend_window(&mut self.members_window, now);
                None
            }
            Event::Service { change, service } => {
                self.services.insert(instance(&service), (change, service));
                extend_window(&mut self.services_window, now);
                None
            }
            Event::User(user) if user.coalesce => {
                // Among events with the same name, keep the one with the highest Lamport time.
                if self.users.get(&user.name).is_none_or(|buffered| buffered.ltime <= user.ltime) {
                    self.users.insert(user.name.clone(), user);
                }
                extend_window(&mut self.users_window, now);
                None
            }
            event => Some(HandlerCall::Event(event)),
        }
    }

    /// Returns the time at which the next batch is due.
    pub(super) fn due(&self) -> Option<Instant> {
        [self.members_window, self.services_window, self.users_window].into_iter().flatten().map(BatchWindow::due).min()
    }

    /// Removes the batches that are due and returns their calls.
    pub(super) fn flush_due(&mut self, now: Instant) -> Vec<HandlerCall> {
        let mut calls = Vec::new();
        if self.members_window.take_if(|window| window.due() <= now).is_some() {
            calls.extend(self.member_calls());
        }
        if self.services_window.take_if(|window| window.due() <= now).is_some() {
            calls.extend(self.service_calls());
        }
        if self.users_window.take_if(|window| window.due() <= now).is_some() {
            let mut users: Vec<UserEvent> = std::mem::take(&mut self.users).into_values().collect();
            users.sort_by_key(|user| user.ltime);
            calls.extend(users.into_iter().map(|user| HandlerCall::Event(Event::User(user))));
        }
        calls
    }

    pub(super) fn is_present(&self, member: u64) -> bool {
        self.present.contains_key(&member)
    }

    pub(super) fn is_healthy(&self, service: &Instance) -> bool {
        self.healthy.contains_key(service)
    }

    /// Returns the handler calls for the buffered member changes. Departures come before joins, so that a script that
    /// tracks members by name does not remove a new member that has the name of a departed one.
    fn member_calls(&mut self) -> impl Iterator<Item = HandlerCall> + use<> {
        use MemberChange::{Failed, Joined, Left, Reaped, Updated};
        let mut changes: BTreeMap<MemberChange, BTreeMap<u64, EventMember>> = BTreeMap::new();
        let mut report =
            |change, member: &EventMember| changes.entry(change).or_default().insert(member.id, member.clone());
        let mut vacated = BTreeSet::new();
        for (id, (change, member)) in std::mem::take(&mut self.members) {
            if let Joined | Updated = change {
                self.departed.remove(&id);
                let before = self.present.insert(id, member.clone());
                if before.as_ref().is_none_or(|before| before.addr != member.addr) {
                    report(Joined, &member);
                }
                if before.is_some_and(|before| before != member || change == Updated) {
                    report(Updated, &member);
                }
            } else if self.departed.insert(id, change) != Some(change) {
                self.present.remove(&id);
                if change == Reaped {
                    self.departed.remove(&id);
                }
                report(change, &member);
                vacated.insert(member.name);
            }
        }
        // If a present member has the same name as a member that just departed, report the present member's join again.
        // An agent whose disk was replaced becomes a new member with the old name. The new member may have joined
        // before the old one failed.
        for successor in self.present.values().filter(|member| vacated.contains(&member.name)) {
            report(Joined, successor);
        }
        [Left, Failed, Reaped, Joined, Updated].into_iter().filter_map(move |change| {
            Some(HandlerCall::Members { change, members: changes.remove(&change)?.into_values().collect() })
        })
    }

    fn service_calls(&mut self) -> impl Iterator<Item = HandlerCall> + use<> {
        if self.failed.len() > FAILED_MAX {
            self.failed.clear();
        }
        let mut changes: BTreeMap<ServiceChange, Vec<Service>> = BTreeMap::new();
        for (key, (change, service)) in std::mem::take(&mut self.services) {
            #[deny(clippy::wildcard_enum_match_arm)]
            let is_change = match change {
                ServiceChange::Failed => {
                    self.healthy.remove(&key);
                    self.failed.insert(key)
                }
                ServiceChange::Back => {
                    self.failed.remove(&key);
                    self.healthy.insert(key, service.tags.clone()).is_none_or(|before| before != service.tags)
                }
                _ => {
                    log::warn!("no handler runs for the change {change:?} of the service {}", service.name);
                    continue;
                }
            };
            if is_change {
                changes.entry(change).or_default().push(service);
            }
        }
        changes.into_iter().map(|(change, services)| HandlerCall::Services { change, services })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::fields;

    fn member(id: u64, change: MemberChange) -> Event {
        Event::Member {
            change,
            member: fields::EventMember { id, name: format!("a{id}"), ..Default::default() }.build(),
        }
    }

    fn user(name: &str, ltime: u64, coalesce: bool) -> Event {
        Event::User(fields::UserEvent { name: name.into(), ltime, coalesce, ..Default::default() }.build())
    }

    fn summarize(calls: Vec<HandlerCall>) -> Vec<(&'static str, Vec<u64>)> {
        let one = |call: HandlerCall| match call {
            HandlerCall::Members { change, members } => {
                (change.word(), members.iter().map(|member| member.id).collect())
            }
            HandlerCall::Services { change, services } => {
                (change.word(), services.iter().map(|s| s.since as u64).collect())
            }
            HandlerCall::Event(Event::User(user)) => ("user", vec![user.ltime]),
            HandlerCall::Event(event) => (event.kind(), Vec::new()),
        };
        calls.into_iter().map(one).collect()
    }

    #[test]
    fn simultaneous_member_events_are_coalesced() {
        let (mut coalescer, start) = (Coalescer::default(), Instant::now());
        for id in 1..4 {
            assert_eq!(coalescer.push(start, member(id, MemberChange::Joined)), None);
        }
        assert_eq!(coalescer.due(), Some(start + QUIET_PERIOD));
        assert_eq!(coalescer.flush_due(start), []);
        assert_eq!(summarize(coalescer.flush_due(start + QUIET_PERIOD)), [("member-join", vec![1, 2, 3])]);
        // Member 1 fails and immediately rejoins; member 2 only fails.
        for (id, change) in [(1, MemberChange::Failed), (2, MemberChange::Failed), (1, MemberChange::Joined)] {
            coalescer.push(start, member(id, change));
        }
        assert_eq!(summarize(coalescer.flush_due(start + QUIET_PERIOD)), [("member-failed", vec![2])]);
        // New member 4 announces its tags just after joining; known member 3 changes its tags.
        for (id, change) in [(4, MemberChange::Joined), (4, MemberChange::Updated), (3, MemberChange::Updated)] {
            coalescer.push(start, member(id, change));
        }
        assert_eq!(
            summarize(coalescer.flush_due(start + QUIET_PERIOD)),
            [("member-join", vec![4]), ("member-update", vec![3])]
        );
        assert_eq!(coalescer.due(), None);
    }

    #[test]
    fn service_events_are_coalesced_and_brief_failure_is_dropped() {
        let (mut coalescer, start) = (Coalescer::default(), Instant::now());
        let mut service = |change, since: i64| {
            let service = fields::Service { address: format!("h:{since}"), since, ..Default::default() }.build();
            assert_eq!(coalescer.push(start, Event::Service { change, service }), None);
        };
        service(ServiceChange::Back, 1);
        service(ServiceChange::Back, 2);
        assert_eq!(summarize(coalescer.flush_due(start + QUIET_PERIOD)), [("service-back", vec![1, 2])]);
        let mut service = |change, since: i64| {
            let service = fields::Service { address: format!("h:{since}"), since, ..Default::default() }.build();
            assert_eq!(coalescer.push(start, Event::Service { change, service }), None);
        };
        service(ServiceChange::Failed, 1);
        service(ServiceChange::Failed, 2);
        service(ServiceChange::Back, 1);
        assert_eq!(summarize(coalescer.flush_due(start + QUIET_PERIOD)), [("service-failed", vec![2])]);
    }

    #[test]
    fn member_with_new_address_or_node_id_is_reported_as_joined() {
        let (mut coalescer, now) = (Coalescer::default(), Instant::now());
        let mut after = |id, change, addr: &str| {
            let member =
                fields::EventMember { id, name: "web".into(), addr: addr.into(), ..Default::default() }.build();
            coalescer.push(now, Event::Member { change, member });
            summarize(coalescer.flush_due(now + QUIET_PERIOD))
        };
        assert_eq!(after(1, MemberChange::Joined, "h:1"), [("member-join", vec![1])]);
        assert_eq!(after(1, MemberChange::Updated, "h:2"), [("member-join", vec![1]), ("member-update", vec![1])]);
        assert_eq!(after(2, MemberChange::Joined, "h:3"), [("member-join", vec![2])]);
        assert_eq!(after(1, MemberChange::Failed, "h:2"), [("member-failed", vec![1]), ("member-join", vec![2])]);
    }

    #[test]
    fn continuous_events_are_flushed_after_max_delay() {
        let (mut coalescer, start) = (Coalescer::default(), Instant::now());
        for tenth in 0..40 {
            coalescer.push(start + QUIET_PERIOD / 10 * tenth, member(u64::from(tenth) + 1, MemberChange::Joined));
        }
        assert_eq!(coalescer.due(), Some(start + MAX_DELAY));
    }

    #[test]
    fn coalescing_keeps_only_latest_user_event_per_name() {
        let (mut coalescer, now) = (Coalescer::default(), Instant::now());
        assert!(coalescer.push(now, user("a", 1, false)).is_some());
        for event in [user("a", 2, true), user("b", 3, true), user("a", 5, true), user("a", 4, true)] {
            assert_eq!(coalescer.push(now, event), None);
        }
        assert_eq!(summarize(coalescer.flush_due(now + QUIET_PERIOD)), [("user", vec![3]), ("user", vec![5])]);
    }
}
