//! Merges the member events of one batch into handler calls, and tracks the members that handlers know as present.
//!
//! The calls have the same effect as the events on a script that lists members by name or by address.

use super::call::HandlerCall;
use quorate_node::node::{MemberKeys, members_to_restore};
use quorate_protocol::events::MemberChange::{Failed, Joined, Left, Reaped, Updated};
use quorate_protocol::events::{EventMember, MemberChange};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

/// Identifies a member as a script lists it: by node id, name and address. A member that moves gets another listing.
pub(super) type Listing = (u64, String, String);

pub(super) fn listing(member: &EventMember) -> Listing {
    (member.id, member.name.clone(), member.addr.clone())
}

/// The net effect of a batch on one listing.
#[derive(Debug, Default)]
struct Pending {
    member: EventMember,
    /// The latest change other than `Reaped`.
    change: Option<MemberChange>,
    /// Whether the member was reaped afterwards. Both are reported, because many scripts do not handle `member-reap`.
    is_reaped: bool,
    /// Whether handlers were given this listing before the agent started.
    is_inherited: bool,
}

#[derive(Debug, Default)]
pub(super) struct MemberBatch {
    pending: BTreeMap<Listing, Pending>,
    /// The members that were last reported as present.
    present: BTreeMap<Listing, EventMember>,
    /// The members that were last reported as gone, with the kind of departure.
    departed: BTreeMap<u64, MemberChange>,
}

impl MemberBatch {
    /// Adds a change. `is_inherited` means that handlers were given the member before the agent started.
    pub(super) fn push(&mut self, change: MemberChange, member: EventMember, is_inherited: bool) {
        let pending = self.pending.entry(listing(&member)).or_default();
        pending.member = member;
        pending.is_inherited |= is_inherited;
        pending.is_reaped = change == Reaped;
        if change != Reaped {
            pending.change = Some(change);
        } else if pending.change.is_some_and(is_arrival) {
            pending.change = Some(Failed);
        }
    }

    pub(super) fn is_present(&self, listing: &Listing) -> bool {
        self.present.contains_key(listing)
    }

    /// Returns a call that reports every present member as joined, if there is any.
    pub(super) fn current(&self) -> Option<HandlerCall> {
        let members: Vec<EventMember> = self.present.values().cloned().collect();
        (!members.is_empty()).then_some(HandlerCall::Members { change: Joined, members })
    }

    /// Ends the batch and returns its calls. Departures come first, so that they do not delete a successor's entry.
    pub(super) fn flush(&mut self) -> Vec<HandlerCall> {
        let pending = std::mem::take(&mut self.pending);
        let arrivals = pending.values().filter(|it| it.change.is_some_and(is_arrival));
        let arrived: BTreeSet<u64> = arrivals.map(|it| it.member.id).collect();
        let was_present: BTreeSet<u64> = self.present.keys().map(|(id, ..)| *id).collect();
        let mut changes: BTreeMap<MemberChange, Vec<EventMember>> = BTreeMap::new();
        for (listing, Pending { member, change, is_reaped, is_inherited }) in pending {
            let mut report = |change| changes.entry(change).or_default().push(member.clone());
            match change {
                Some(change) if is_arrival(change) => {
                    self.departed.remove(&member.id);
                    let before = self.present.insert(listing, member.clone());
                    if before.is_none() {
                        report(Joined);
                    }
                    let has_moved = before.is_none() && was_present.contains(&member.id);
                    if has_moved || before.is_some_and(|before| before != member || change == Updated) {
                        report(Updated);
                    }
                }
                Some(change) => {
                    let is_listed = self.present.remove(&listing).is_some() || is_inherited;
                    // A member that is present again may have passed through an address that no handler has seen.
                    let is_new =
                        !arrived.contains(&member.id) && self.departed.insert(member.id, change) != Some(change);
                    if is_listed || is_new {
                        report(change);
                    }
                }
                None => drop(self.present.remove(&listing)),
            }
            if is_reaped {
                self.departed.remove(&member.id);
                report(Reaped);
            }
        }
        let members_with = |change| changes.get(&change).into_iter().flatten().map(keys);
        let departed = [Left, Failed, Reaped].into_iter().flat_map(members_with);
        let present = self.present.values().map(|member| (keys(member), member));
        let restored: Vec<EventMember> =
            members_to_restore(departed, members_with(Joined), present).into_iter().cloned().collect();
        changes.entry(Joined).or_default().extend(restored);
        let call = |change| {
            let members = changes.remove(&change).filter(|members| !members.is_empty())?;
            Some(HandlerCall::Members { change, members })
        };
        [Left, Failed, Reaped, Joined, Updated].into_iter().filter_map(call).collect()
    }
}

pub(super) fn is_arrival(change: MemberChange) -> bool {
    matches!(change, Joined | Updated)
}

fn keys(member: &EventMember) -> MemberKeys<'_> {
    // The node has formatted the address, so it parses unless `reported.json` was edited.
    (&member.name, member.addr.parse().unwrap_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))))
}
