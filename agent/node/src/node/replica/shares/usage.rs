//! Measures how full the tables of one log are, and each team's shares of them.

use super::count_cache::CountCache;
use super::ids::RetainedIds;
use super::share::{Scope, Share};
use super::streams::{OWN_STORE_STREAMS_MAX, STORE_STREAMS_MAX, count_store_streams};
use crate::machine::State;
use crate::machine::consumers::CONSUMERS_MAX;
use crate::machine::dedup::{SHORT_LIVED_WINDOW_S, hash_of};
use crate::machine::pins::PinOwner;
use crate::machine::retention::{HOLDS_MAX, STREAM_POLICIES_MAX};
use crate::node::context::Context;
use crate::node::host::Host;
use quorate_protocol::access::Resource;
use quorate_protocol::api::pins::{MACHINES_MAX, PINS_MAX};
use quorate_protocol::capacity::{Table, TableUsage, is_nearly_full};
use quorate_protocol::kv::LOCK_LEASES_MAX;
use quorate_protocol::limits::STREAMS_MAX;
use std::collections::{BTreeMap, BTreeSet};

/// The number of teams that one measurement examines, because counting a team's rows can take milliseconds.
const TEAMS_PER_MEASUREMENT: usize = 4;

/// The use of a table by all clients together.
struct Total {
    table: Table,
    used: u64,
    limit: u64,
}

/// Measures one log repeatedly, and its teams in turn.
#[derive(Debug, Default)]
pub(crate) struct TableMeter {
    ids: RetainedIds,
    /// The shares that were nearly full when each team was last examined.
    shares: BTreeMap<String, Vec<TableUsage>>,
    /// The position of the next team to examine.
    cursor: usize,
}

impl TableMeter {
    /// Returns the use of each table, and of the shares that are nearly full. `writers` adds teams that the access table
    /// does not list.
    pub(crate) fn measure(&mut self, host: &Host, cx: &Context, writers: &CountCache) -> Vec<TableUsage> {
        let totals = totals(&cx.state, cx.lease_clock.us());
        self.examine_teams(host, cx, writers, &totals);
        let tables = totals.iter().map(|total| total.table.usage(total.used, total.limit));
        let shard = cx.shard.as_ref().map_or(0, |shard| shard.number);
        tables.chain(self.shares.values().flatten().cloned()).map(|usage| TableUsage { shard, ..usage }).collect()
    }

    fn examine_teams(&mut self, host: &Host, cx: &Context, writers: &CountCache, totals: &[Total]) {
        let state = &cx.state;
        // All shares have the same size, and no team has more rows than all clients together.
        let any_share = Some(Share::of_team(host, "")).filter(Share::is_limited);
        let may_fill_share =
            |it: &&Total| any_share.is_some_and(|share| is_nearly_full(it.used, share.limit(it.limit)));
        let candidates: Vec<&Total> = totals.iter().filter(may_fill_share).collect();
        let has_many_stores = any_share.is_some() && has_many_stores(state);
        if candidates.is_empty() && !has_many_stores {
            return self.shares.clear();
        }
        let mut teams: BTreeSet<&str> = host.access.iter().flat_map(|table| table.teams()).collect();
        teams.extend(writers.teams().chain(state.consumers.teams().names()).chain(state.locks.teams().names()));
        self.shares.retain(|team, _| teams.contains(team.as_str()));
        self.cursor = (self.cursor + TEAMS_PER_MEASUREMENT) % teams.len().max(1);
        let due = teams.iter().cycle().skip(self.cursor).take(teams.len().min(TEAMS_PER_MEASUREMENT));
        for share in due.map(|team| Share::of_team(host, team)) {
            let mut found = Vec::new();
            for total in &candidates {
                let used = self.used_by(&share, total.table, state, seconds(cx.lease_clock.us()));
                found.extend(used.map(|used| total.table.usage(used, share.limit(total.limit))));
            }
            if has_many_stores {
                let used = count_store_streams(&state.log, &format!("{}/", share.team));
                found.push(Table::STORE_STREAMS.usage(used, OWN_STORE_STREAMS_MAX as u64));
            }
            found.retain(TableUsage::is_nearly_full);
            found.iter_mut().for_each(|usage| usage.team = Some(share.team.into()));
            self.shares.insert(share.team.into(), found);
        }
    }

    /// Returns a team's rows in `table`, in the scope that has more. Returns `None` for a table without shares, and for
    /// streams, which `stream_warning` watches.
    fn used_by(&mut self, share: &Share<'_>, table: Table, state: &State, now_s: u32) -> Option<u64> {
        let dedup = &state.once;
        let member = hash_of(&format!("{}/", share.team), "");
        let larger_scope = |count: &dyn Fn(Scope) -> u64| count(Scope::Own).max(count(Scope::Granted));
        Some(match table {
            Table::CONSUMERS => state.consumers.teams().get(share.team),
            Table::LOCKS => state.locks.teams().get(share.team),
            Table::PRODUCERS => dedup.producers.unexpired_for(member, dedup.memory, now_s) as u64,
            Table::IDS => self.ids.count(dedup.ids.table(false), member, now_s, dedup.memory.id_s) as u64,
            Table::SHORT_LIVED_IDS => self.ids.count(dedup.ids.table(true), member, now_s, SHORT_LIVED_WINDOW_S) as u64,
            Table::KEY_BYTES => larger_scope(&|scope| share.key_bytes(&state.keys, scope)),
            Table::MACHINES | Table::PINS => larger_scope(&|scope| {
                let prefixes = share.prefixes(scope, Resource::Stream, "");
                pin_names(state, table).filter(|name| prefixes.matches(name)).count() as u64
            }),
            _ => return None,
        })
    }
}

fn totals(state: &State, lease_clock_us: u64) -> [Total; 11] {
    let dedup = &state.once;
    let now_s = seconds(lease_clock_us);
    let rows = |table, used: usize, limit: usize| Total { table, used: used as u64, limit: limit as u64 };
    let ids = |table, is_brief, window_s| {
        let ids = dedup.ids.table(is_brief);
        Total { table, used: ids.retained(now_s, window_s) as u64, limit: ids.capacity() }
    };
    [
        rows(Table::CONSUMERS, state.consumers.len(), CONSUMERS_MAX),
        rows(Table::PRODUCERS, dedup.producers.unexpired(dedup.memory, now_s), dedup.memory.producers as usize),
        ids(Table::IDS, false, dedup.memory.id_s),
        ids(Table::SHORT_LIVED_IDS, true, SHORT_LIVED_WINDOW_S),
        rows(Table::STREAMS, state.log.streams(), STREAMS_MAX),
        rows(Table::STREAM_POLICIES, state.keep.streams().len(), STREAM_POLICIES_MAX),
        Total { table: Table::KEY_BYTES, used: state.keys.bytes(), limit: state.keys.bytes_max() },
        Total { table: Table::LOCKS, used: state.locks.held() + state.locks.waiters(), limit: LOCK_LEASES_MAX },
        rows(Table::MACHINES, pin_names(state, Table::MACHINES).count(), MACHINES_MAX),
        rows(Table::PINS, pin_names(state, Table::PINS).count(), PINS_MAX),
        rows(Table::HOLDS, state.keep.holds().filter(|hold| hold.until_us > lease_clock_us).count(), HOLDS_MAX),
    ]
}

/// Returns whether teams will soon be able to create only the stores that start with their own name.
fn has_many_stores(state: &State) -> bool {
    let is_many = |streams| is_nearly_full(streams, STORE_STREAMS_MAX as u64);
    is_many(state.log.streams() as u64) && is_many(count_store_streams(&state.log, ""))
}

/// Iterates over the names of the state machines or of the named pins.
fn pin_names(state: &State, table: Table) -> impl Iterator<Item = &str> {
    state.pins.owners().filter_map(move |owner| match (owner, table) {
        (PinOwner::Machine(name), Table::MACHINES) | (PinOwner::Named(name), Table::PINS) => Some(name),
        _ => None,
    })
}

fn seconds(lease_clock_us: u64) -> u32 {
    (lease_clock_us / 1_000_000) as u32
}
