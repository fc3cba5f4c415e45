//! Refuses the writes that exceed their team's share of keys, ids, stores or results, or use up the reserved streams.

use super::draft::{Change, Charge, Effects, Plan, Speculation, UsedId};
use crate::machine::keys::{Version, result_bytes};
use crate::node::failures::not_applied;
use crate::node::host::Host;
use crate::node::replica::shares::kafka_groups::{self, EXISTING_GROUP_BYTES};
use crate::node::replica::shares::{
    CountCache, OWN_STORE_STREAMS_MAX, RetainedIds, STORE_STREAMS_MAX, Scope, Share, TableVersion, count_store_streams,
    no_streams_left, streams_max_for,
};
use crate::node::replica::verdict::Obstacle;
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::kv::request::Write;
use quorate_protocol::limits::{STREAMS_MAX, shown};
use quorate_protocol::record::kv::Kind;
use quorate_protocol::record::kv_codec::KvRecord;
use std::collections::BTreeMap;

/// How long a session counts towards its team's share after its last write, in seconds of the lease clock. Sessions
/// never expire, so the share limits how fast a team can displace the results that others need for retries.
const SESSION_WINDOW_S: u32 = 60;

/// The sessions in which one team has written recently.
#[derive(Debug, Default)]
struct RecentSessions {
    /// The time of the last write and the memory of each session.
    sessions: BTreeMap<u64, (u32, u64)>,
    bytes: u64,
}

impl RecentSessions {
    fn bytes_without(&self, session: u64) -> u64 {
        self.bytes - self.sessions.get(&session).map_or(0, |(_, bytes)| *bytes)
    }

    fn record(&mut self, session: u64, now_s: u32, bytes: u64) {
        self.bytes = self.bytes_without(session) + bytes;
        self.sessions.insert(session, (now_s, bytes));
    }

    fn expire(&mut self, now_s: u32) {
        self.sessions.retain(|_, (used_s, _)| now_s.saturating_sub(*used_s) < SESSION_WINDOW_S);
        self.bytes = self.sessions.values().map(|(_, bytes)| bytes).sum();
    }
}

/// The leader's counts of what each team has written.
#[derive(Debug, Default)]
pub(super) struct KeyShares {
    bytes: CountCache,
    store_streams: CountCache,
    ids: RetainedIds,
    sessions: BTreeMap<Box<str>, RecentSessions>,
    expired_at_s: u32,
}

impl KeyShares {
    /// Validates a write that is otherwise valid, and will be added to the entry unless this fails.
    #[inline]
    pub(super) fn validate<'s, 'w, I: Iterator<Item = &'s Effects> + Clone>(
        &mut self,
        host: &Host,
        state: &Speculation<'s, I>,
        write: &'w Write,
        plan: &Plan<'s>,
    ) -> Result<Option<Charge<'w>>, Obstacle> {
        let share = Share::of(host, &write.client);
        let group = kafka_groups::saved_by(plan.store, write);
        // The entries in flight cannot create half of all streams.
        if share.is_none() && group.is_none() && state.cx.state.log.streams() < STREAMS_MAX / 2 {
            return Ok(None);
        }
        let creates_stream = self.check_streams(share.as_ref(), state, plan)?;
        let mut charge = Charge { creates_stream, ..Charge::default() };
        let is_small_update = |change: &Change<'s>| {
            change.value.len() <= EXISTING_GROUP_BYTES && state.get(plan.store, change.key).is_some()
        };
        if let Some(share) = share {
            self.check_id(&share, state, plan).map_err(Obstacle::Refused)?;
            let growth = self.check_bytes(&share, state, plan).map_err(Obstacle::Refused)?;
            let result_bytes = self.charge_session(&share, state, write, plan).map_err(Obstacle::Refused)?;
            let team = &write.client[..share.team.len()];
            charge = Charge { team: Some((team, growth)), result: Some((write.session, result_bytes)), ..charge };
        } else if let Some(group) = group
            && let Some(share) = Share::of(host, group)
            && !plan.changes.iter().any(is_small_update)
        {
            let growth = self.check_bytes(&share, state, plan).map_err(Obstacle::Refused)?;
            charge.team = Some((&group[..share.team.len()], growth));
        }
        Ok(Some(charge))
    }

    /// Stops counting the sessions that have been idle for the whole window.
    pub(super) fn tick(&mut self, lease_clock_us: u64) {
        let now_s = (lease_clock_us / 1_000_000) as u32;
        if std::mem::replace(&mut self.expired_at_s, now_s) != now_s {
            self.sessions.retain(|_, recent| {
                recent.expire(now_s);
                recent.bytes > 0
            });
        }
    }

    /// Returns whether the write creates a stream. One such write is in flight at a time, so the applied counts suffice.
    fn check_streams<'s, I: Iterator<Item = &'s Effects> + Clone>(
        &mut self,
        share: Option<&Share<'_>>,
        state: &Speculation<'s, I>,
        plan: &Plan<'_>,
    ) -> Result<bool, Obstacle> {
        let (log, store) = (&state.cx.state.log, plan.store);
        let stream_of = |kind| KvRecord { kind, store, ..KvRecord::default() }.stream_name();
        // Only the last record of a write can be in another stream than the first.
        let ends = plan.changes.first().into_iter().chain(plan.changes.iter().skip(1).next_back());
        let mut streams = ends.map(|change| stream_of(change.kind));
        let Some(stream) = streams.find(|stream| log.next_in(stream) == 1) else { return Ok(false) };
        if log.streams() >= streams_max_for(&stream) {
            return Err(Obstacle::Refused(no_streams_left(Code::Refused, &stream, "use an existing store")));
        }
        let is_new_store = [Kind::Put, Kind::Result].into_iter().all(|kind| log.next_in(&stream_of(kind)) == 1);
        if let Some(share) = share.filter(|_| is_new_store && streams_max_for(&stream) < STREAMS_MAX) {
            let table = TableVersion { added: log.streams() as u64, removals: 0 };
            let mut is_below = |scope, max: i64, store: &str| {
                self.store_streams.is_at_most((share, scope), table, max - 1, || count_store_streams(log, store))
            };
            let own = format!("{}/", share.team);
            if !(is_below(Scope::Granted, STORE_STREAMS_MAX, "")
                || store.starts_with(&own) && is_below(Scope::Own, OWN_STORE_STREAMS_MAX, &own))
            {
                let what =
                    format!("the team {} cannot create the store {}: there are too many", share.team, shown(store));
                let hint = if store.starts_with(&own) {
                    "use an existing store".to_owned()
                } else {
                    format!("use an existing store, or a name that starts with {own}")
                };
                return Err(Obstacle::Refused(not_applied(Code::Refused, what, hint)));
            }
        }
        if state.creates_stream() { Err(Obstacle::Wait) } else { Ok(true) }
    }

    fn check_id<'s, I: Iterator<Item = &'s Effects> + Clone>(
        &mut self,
        share: &Share<'_>,
        state: &Speculation<'s, I>,
        plan: &Plan<'_>,
    ) -> Result<(), Failure> {
        let Some(UsedId { hash: id, lease_clock_s: now_s, .. }) = plan.id else { return Ok(()) };
        let dedup = &state.cx.state.once;
        let (table, window) = (dedup.ids.table(false), (now_s, dedup.memory.id_s));
        if self.ids.has_capacity(share, (table, id), window, state.ids(), |hashes| state.ids_within(hashes)) {
            return Ok(());
        }
        let rows = format!("ids in {} minutes", dedup.memory.id_s / 60);
        Err(share.used_up(Code::Refused, Scope::Own, (table.capacity(), &rows), "write without an id"))
    }

    /// Returns how the write changes the size of the keys in each scope.
    fn check_bytes<'s, I: Iterator<Item = &'s Effects> + Clone>(
        &mut self,
        share: &Share<'_>,
        state: &Speculation<'s, I>,
        plan: &Plan<'s>,
    ) -> Result<[i64; 2], Failure> {
        let mut growth = [0; 2];
        let is_key = |change: &&Change<'_>| matches!(change.kind, Kind::Put | Kind::Delete);
        let last_changes: BTreeMap<&'s str, _> = plan.changes.iter().filter(is_key).map(|c| (c.key, c)).collect();
        for (key, Change { kind, value, .. }) in last_changes {
            let new = (*kind == Kind::Put).then_some(Version { key, value, revision: 0, deadline_us: None });
            let weight = |version: Option<Version<'_>>| version.map_or(0, |version| version.weight() as i64);
            growth[share.scope_of_key(plan.store, key) as usize] += weight(new) - weight(state.get(plan.store, key));
        }
        let keys = &state.cx.state.keys;
        for scope in [Scope::Own, Scope::Granted].into_iter().filter(|scope| growth[*scope as usize] > 0) {
            let unapplied = state.team_growth(share.team, scope as usize) + growth[scope as usize];
            let max = share.limit(keys.bytes_max()) as i64 - unapplied;
            let table = TableVersion { added: keys.bytes_written(), removals: state.cx.applied.index.0 };
            let count = || share.key_bytes(keys, scope);
            if keys.bytes() as i64 > max && !self.bytes.is_at_most((share, scope), table, max, count) {
                let remedy = "delete keys or unused Kafka groups";
                return Err(share.used_up(Code::Refused, scope, (keys.bytes_max(), "bytes of keys"), remedy));
            }
        }
        Ok(growth)
    }

    /// Counts the memory of the write's result, and returns it.
    fn charge_session<'s, I: Iterator<Item = &'s Effects> + Clone>(
        &mut self,
        share: &Share<'_>,
        state: &Speculation<'s, I>,
        write: &Write,
        plan: &Plan<'_>,
    ) -> Result<u64, Failure> {
        let (keys, now_s) = (&state.cx.state.keys, (state.cx.lease_clock.us() / 1_000_000) as u32);
        if !self.sessions.contains_key(share.team) {
            self.sessions.insert(share.team.into(), RecentSessions::default());
        }
        let recent = self.sessions.get_mut(share.team).expect("the team was just inserted");
        let before = keys.session_bytes(write.session, write.awaited) + state.result_bytes(write.session);
        // The result itself does not count yet, so that one which is larger than a small share is still possible.
        if recent.bytes_without(write.session) + before > share.limit(keys.result_bytes_max()) {
            let (table, remedy) = ((keys.result_bytes_max(), "bytes for results of writes"), "reuse one client");
            return Err(share.used_up(Code::Busy, Scope::Own, table, &format!("retry in a minute, {remedy}")));
        }
        let encoded = plan.changes.last().filter(|change| change.kind == Kind::Result);
        let bytes = result_bytes(encoded.map_or(0, |change| change.value.len()));
        recent.record(write.session, now_s, before + bytes);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_counts_with_its_latest_size_until_it_is_idle_for_a_minute() {
        let mut recent = RecentSessions::default();
        recent.record(1, 0, 500);
        recent.record(2, 0, 300);
        recent.record(1, 30, 200);
        assert_eq!((recent.bytes, recent.bytes_without(1)), (500, 300));
        let left = [59, 60, 90].map(|now_s| {
            recent.expire(now_s);
            recent.bytes
        });
        assert_eq!(left, [500, 200, 0]);
    }
}
