//! Coalesces events that arrive close together, so that starting ten machines runs a handler once instead of ten times.
//!
//! The timing and rules match Serf's. Queries, and user events that were not sent with `coalesce`, are never delayed.

use super::call::HandlerCall;
use super::member_batch::MemberBatch;
use super::service_batch::ServiceBatch;
use quorate_protocol::events::{Event, UserEvent};
use std::collections::BTreeMap;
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

/// Buffers events into batches, and drops those that change nothing.
#[derive(Debug, Default)]
pub(super) struct Coalescer {
    pub(super) members: MemberBatch,
    members_window: Option<BatchWindow>,
    pub(super) services: ServiceBatch,
    services_window: Option<BatchWindow>,
    /// Whether the batches of members and services stay open, because the handlers are far behind.
    pub(super) holds_lists: bool,
    users: BTreeMap<String, UserEvent>,
    users_window: Option<BatchWindow>,
}

impl Coalescer {
    /// Buffers an event for a later batch. If the event must be delivered immediately, returns the handler call for it
    /// instead.
    pub(super) fn push(&mut self, now: Instant, event: Event) -> Option<HandlerCall> {
        match event {
            Event::Member { change, member } => {
                self.members.push(change, member, false);
                extend_window(&mut self.members_window, now);
                None
            }
            Event::Service { change, service } => {
                self.services.push(change, service);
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

    /// Buffers the departure of a member or service that handlers were given before the agent started.
    pub(super) fn push_inherited(&mut self, now: Instant, departure: Event) {
        if let Event::Member { change, member } = departure {
            self.members.push(change, member, true);
            extend_window(&mut self.members_window, now);
        } else {
            self.push(now, departure);
        }
    }

    /// Returns the time at which the next batch is due.
    pub(super) fn due(&self) -> Option<Instant> {
        let lists = [self.members_window, self.services_window].into_iter().filter(|_| !self.holds_lists);
        lists.chain([self.users_window]).flatten().map(BatchWindow::due).min()
    }

    /// Removes the batches that are due and returns their calls.
    pub(super) fn flush_due(&mut self, now: Instant) -> Vec<HandlerCall> {
        let mut calls = Vec::new();
        let is_list_due = |window: &mut BatchWindow| window.due() <= now && !self.holds_lists;
        if self.members_window.take_if(is_list_due).is_some() {
            calls.extend(self.members.flush());
        }
        if self.services_window.take_if(is_list_due).is_some() {
            calls.extend(self.services.flush());
        }
        if self.users_window.take_if(|window| window.due() <= now).is_some() {
            let mut users: Vec<UserEvent> = std::mem::take(&mut self.users).into_values().collect();
            users.sort_by_key(|user| user.ltime);
            calls.extend(users.into_iter().map(|user| HandlerCall::Event(Event::User(user))));
        }
        calls
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::events::{EventMember, MemberChange, ServiceChange};
    use quorate_protocol::services::Service;

    fn member(id: u64, change: MemberChange) -> Event {
        Event::Member {
            change,
            member: EventMember { id, name: format!("a{id}"), addr: format!("10.0.0.{id}:7373"), ..Default::default() },
        }
    }

    fn user(name: &str, ltime: u64, coalesce: bool) -> Event {
        Event::User(UserEvent { name: name.into(), ltime, coalesce, ..Default::default() })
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
        let instance = |since: i64| {
            let (agent, address) = (format!("n{since}"), format!("h:{since}"));
            Service { agent, address, since, ..Default::default() }
        };
        let mut service = |change, since: i64| {
            assert_eq!(coalescer.push(start, Event::Service { change, service: instance(since) }), None);
        };
        service(ServiceChange::Back, 1);
        service(ServiceChange::Back, 2);
        assert_eq!(summarize(coalescer.flush_due(start + QUIET_PERIOD)), [("service-back", vec![1, 2])]);
        let mut service = |change, since: i64| {
            assert_eq!(coalescer.push(start, Event::Service { change, service: instance(since) }), None);
        };
        service(ServiceChange::Failed, 1);
        service(ServiceChange::Failed, 2);
        service(ServiceChange::Back, 1);
        assert_eq!(summarize(coalescer.flush_due(start + QUIET_PERIOD)), [("service-failed", vec![2])]);
    }

    #[test]
    fn member_with_new_address_or_node_id_is_reported_as_joined() {
        use MemberChange::{Failed, Joined, Updated};
        let (mut coalescer, now) = (Coalescer::default(), Instant::now());
        let mut after = |events: &[(u64, MemberChange, u8)]| {
            for (id, change, host) in events.iter().copied() {
                let addr = format!("10.0.0.{host}:7373");
                let member = EventMember { id, name: "web".into(), addr, ..Default::default() };
                coalescer.push(now, Event::Member { change, member });
            }
            summarize(coalescer.flush_due(now + QUIET_PERIOD))
        };
        let passes_through = [(1, Joined, 9), (1, Failed, 9), (1, Joined, 1), (1, Updated, 1)];
        assert_eq!(after(&passes_through), [("member-join", vec![1])]);
        assert_eq!(
            after(&[(1, Failed, 1), (1, Joined, 2), (1, Updated, 2)]),
            [("member-failed", vec![1]), ("member-join", vec![1]), ("member-update", vec![1])]
        );
        assert_eq!(after(&[(2, Joined, 3)]), [("member-join", vec![2])]);
        assert_eq!(after(&[(1, Failed, 2)]), [("member-failed", vec![1]), ("member-join", vec![2])]);
    }

    /// `quorate remove` causes both events at once, and many scripts do not handle `member-reap`.
    #[test]
    fn departure_is_reported_although_the_member_is_reaped_in_the_same_batch() {
        let (mut coalescer, now) = (Coalescer::default(), Instant::now());
        coalescer.push(now, member(1, MemberChange::Joined));
        coalescer.flush_due(now + QUIET_PERIOD);
        coalescer.push(now, member(1, MemberChange::Left));
        coalescer.push(now, member(1, MemberChange::Reaped));
        let calls = summarize(coalescer.flush_due(now + QUIET_PERIOD));
        assert_eq!(calls, [("member-leave", vec![1]), ("member-reap", vec![1])]);
    }

    /// Members and services come and go at random, with few names and addresses. After each batch, every kind of list
    /// must have exactly the keys of what is present.
    #[test]
    fn lists_by_name_and_by_address_stay_true_whatever_the_batches() {
        use std::collections::BTreeSet;
        type Keys = [String; 2];
        let keys = |name: &str, address: &str| -> Keys { [name.to_owned(), address.to_owned()] };
        let (mut coalescer, now) = (Coalescer::default(), Instant::now());
        let mut present: BTreeMap<u64, Keys> = BTreeMap::new();
        let (mut members, mut services) = (BTreeSet::<String>::new(), BTreeSet::<String>::new());
        for step in 0..5_000_u64 {
            let random = xxhash_rust::xxh3::xxh3_64(&step.to_le_bytes());
            let id = random % 6;
            let new = keys(&format!("a{}", id % 4), &format!("10.0.0.{}:7373", (random >> 8) % 4));
            let departed = present.remove(&id);
            let (member_change, service_change) = match departed {
                Some(_) => (MemberChange::Failed, ServiceChange::Failed),
                None => (MemberChange::Joined, ServiceChange::Back),
            };
            let [name, addr] = departed.unwrap_or_else(|| present.entry(id).or_insert(new).clone());
            let (agent, address) = (name.clone(), addr.clone());
            let member = EventMember { id, name, addr, ..Default::default() };
            coalescer.push(now, Event::Member { change: member_change, member });
            // Two nodes with one name and address offer the same instance, which the node then reports as back again.
            let is_offered = present.values().any(|other| *other == keys(&agent, &address));
            let change = if is_offered { ServiceChange::Back } else { service_change };
            let service = Service { agent, address, ..Default::default() };
            coalescer.push(now, Event::Service { change, service });
            if !(random >> 16).is_multiple_of(3) {
                continue;
            }
            for call in coalescer.flush_due(now + MAX_DELAY) {
                let (list, all): (_, Vec<Keys>) = match &call {
                    HandlerCall::Members { members: all, .. } => {
                        (&mut members, all.iter().map(|it| keys(&it.name, &it.addr)).collect())
                    }
                    HandlerCall::Services { services: all, .. } => {
                        (&mut services, all.iter().map(|it| keys(&it.agent, &it.address)).collect())
                    }
                    HandlerCall::Event(event) => panic!("{event:?}"),
                };
                for key in all.into_iter().flatten() {
                    if call.kind().ends_with("failed") {
                        list.remove(&key)
                    } else {
                        list.insert(key)
                    };
                }
            }
            let truth: BTreeSet<String> = present.values().flatten().cloned().collect();
            assert_eq!((&members, &services), (&truth, &truth), "step {step}");
        }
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
