//! Checks the committed records of the key-value store against the clients' writes, and applies them to the model.

use super::InvariantChecker;
use super::key_model::{Change, Version, normalized};
#[cfg(test)]
use super::observations::Expiry;
use super::observations::{CommittedWrite, KeyWrite};
use crate::sim::clock::NOMINAL_RATE;
use crate::sim::invariant::Invariant;
use quorate_protocol::codec;
use quorate_protocol::kv::request::{Body, Mutation, Outcome, Write};
use quorate_protocol::record::{Record, Stored};
use quorate_raft::wal::EntryHeader;

/// The maximum number of expiries in one entry.
const EXPIRIES_MAX: usize = 1_000;

/// Returns the numbers in a header of `record`, or none if it lacks that header.
fn numbers(record: &Record, name: &str) -> Vec<u64> {
    let texts = record.headers.iter().filter(|(other, _)| other == name).flat_map(|(_, text)| text.split('.'));
    texts.filter_map(|text| text.parse().ok()).collect()
}

/// Returns whether `record` makes `change` in `store`.
fn makes(record: &Record, store: &str, change: &Change) -> bool {
    let has_ttl = match (&numbers(record, "ttl")[..], change.ttl_ms) {
        ([], None) => true,
        ([clock_us, deadline_us], Some(ttl_ms)) => *deadline_us >= clock_us + ttl_ms * 1000,
        _ => false,
    };
    let has_content = match change.kind {
        "limit" => record.stream == "$kv",
        _ => record.stream.strip_prefix("$kv/") == Some(store) && record.value == change.value,
    };
    record.kind == change.kind && record.key == change.key && has_content && has_ttl
}

impl InvariantChecker {
    /// Returns the least simulated time in which any agent's clock advances by `us`.
    pub(in crate::sim) fn shortest(&self, us: u64) -> u64 {
        us * NOMINAL_RATE / self.stores.clock_rate_max
    }

    /// Returns the number of keys that have a time to live.
    pub(in crate::sim) fn expiring_keys(&self) -> usize {
        self.stores.keys.expiring
    }

    /// Returns the entry and the outcome of a write, if it is in the log.
    pub(in crate::sim) fn committed_write(&self, write: &Write) -> Option<&CommittedWrite> {
        self.stores.writes.get(&(write.session, write.seq))?.committed.as_ref()
    }

    #[cfg(test)]
    pub(in crate::sim) fn key_writes(&self) -> &std::collections::BTreeMap<(u64, u64), KeyWrite> {
        &self.stores.writes
    }

    #[cfg(test)]
    pub(in crate::sim) fn key_expiries(&self) -> &[Expiry] {
        &self.stores.expiries
    }

    /// Records that an attempt of a write reaches an agent.
    pub(in crate::sim) fn on_key_write(&mut self, store: &str, write: &Write, at: u64) {
        self.stores.writes.entry((write.session, write.seq)).or_insert_with(|| KeyWrite {
            store: store.into(),
            mutation: write.mutation.clone(),
            id: write.id.as_ref().map(|key| key.id.clone()),
            sent_at: at,
            committed: None,
            reported: None,
        });
    }

    /// Records what a client reports to its caller: an outcome, or `None` if the write was definitely not applied.
    pub(in crate::sim) fn on_key_write_reported(&mut self, write: &Write, outcome: Option<Body>) {
        if let Some(known) = self.stores.writes.get_mut(&(write.session, write.seq)) {
            known.reported = Some(outcome.map(normalized));
            self.check_report((write.session, write.seq));
        }
    }

    fn check_report(&mut self, id: (u64, u64)) {
        let KeyWrite { committed: Some(committed), reported: Some(reported), .. } = &self.stores.writes[&id] else {
            return;
        };
        if reported.as_ref() != Some(&committed.outcome) {
            let what = format!("write {id:?} was reported as {reported:?}, but the log has {committed:?}");
            self.report_violation(Invariant::KeyRefusalStands, what);
        }
    }

    /// Checks a committed entry that consists of records of the key-value store.
    pub(super) fn check_key_records(&mut self, header: &EntryHeader, records: &[Stored], at: u64) {
        let (mut write, mut expiries) = (Vec::new(), 0);
        for (offset, Stored { record, .. }) in (header.base_offset..).zip(records) {
            self.check_chain(record, offset);
            if record.kind == "expire" && write.is_empty() {
                expiries += 1;
                self.check_key_expiry(record, offset, at);
                continue;
            }
            write.push(record);
            if let [session, seq, _] = numbers(record, "write")[..] {
                let first = offset + 1 - write.len() as u64;
                self.check_key_write((session, seq), &std::mem::take(&mut write), (header.index.0, first), at);
            }
        }
        let index = header.index;
        self.check(write.is_empty(), Invariant::Decodes, || format!("entry {index} ends in the middle of a write"));
        self.check(expiries <= EXPIRIES_MAX, Invariant::Caps, || format!("entry {index} has {expiries} expiries"));
    }

    fn check_chain(&mut self, record: &Record, offset: u64) {
        let Some(store) = record.stream.strip_prefix("$kv/") else { return };
        let previous = self.stores.last_changes.insert(store.into(), offset);
        let named = numbers(record, "after").first().copied();
        self.check(named == previous.filter(|previous| previous + 1 != offset), Invariant::ChangesChained, || {
            format!("the change at offset {offset} names {named:?} as its predecessor, which is {previous:?}")
        });
    }

    fn check_key_expiry(&mut self, record: &Record, offset: u64, at: u64) {
        let (store, key) = (record.stream.trim_start_matches("$kv/"), &record.key);
        let current = self.stores.keys.version(store, key, offset);
        let named = current.filter(|version| numbers(record, "revision") == [version.revision]);
        let due = named.and_then(|version| Some((version.revision, version.expires_at.filter(|from| *from <= at)?)));
        if due.is_none() {
            let what =
                format!("offset {offset} expires {key} with {:?} at {at} us, but it is {current:?}", record.headers);
            return self.report_violation(Invariant::ExpiryDue, what);
        }
        #[cfg(test)]
        self.stores.expiries.extend(due.map(|(revision, from)| Expiry {
            store: store.into(),
            key: key.clone(),
            revision,
            during: (from, at),
        }));
        self.stores.keys_expired += 1;
        self.stores.keys.set(store, key, offset, None);
    }

    /// Checks the records of one write, which start at the offset `first` in the entry at `index`.
    #[cfg_attr(not(test), expect(unused_variables, reason = "only tests read the time of a commit"))]
    fn check_key_write(&mut self, id: (u64, u64), records: &[&Record], (index, first): (u64, u64), at: u64) {
        let Some(write) = self.stores.writes.get(&id) else {
            return self.report_violation(Invariant::Decodes, format!("no client sent the write at offset {first}"));
        };
        if write.committed.is_some() || write.id.as_ref().is_some_and(|id| self.stores.ids.contains_key(id)) {
            let what = format!("write {id:?} with the id {:?} is committed again at offset {first}", write.id);
            return self.report_violation(Invariant::KeyOnce, what);
        }
        let (changes, outcome) = self.evaluate(&write.store, &write.mutation, (index, first));
        let (is_implied, outcome) = (matches!(outcome, Outcome::Written { .. }), Body::Outcome(outcome));
        let stores_outcome = |record: &Record| {
            let stored = codec::decode(&record.value, "outcome").map(|stored| normalized(Body::Outcome(stored)));
            record.kind == "result" && stored.is_ok_and(|stored| stored == outcome)
        };
        let is_valid = records.len() == changes.len() + usize::from(!is_implied)
            && records.iter().zip(&changes).all(|(record, change)| makes(record, &write.store, change))
            && (is_implied || stores_outcome(records[changes.len()]));
        if !is_valid {
            let what = format!("{:?} at offset {first} must give {outcome:?}, but wrote {records:?}", write.mutation);
            return self.report_violation(Invariant::KeyWriteValid, what);
        }
        let (store, sent_at) = (write.store.clone(), write.sent_at);
        if let Mutation::SetLimit { bytes_max, .. } = write.mutation {
            self.stores.keys.set_limit(first, bytes_max);
        }
        self.stores.ids.extend(write.id.clone().filter(|_| is_implied).map(|id| (id, outcome.clone())));
        (first..).zip(changes).for_each(|(offset, change)| self.apply_change(&store, change, offset, sent_at));
        let committed = CommittedWrite {
            index,
            #[cfg(test)]
            at,
            outcome,
        };
        self.stores.writes.entry(id).and_modify(|write| write.committed = Some(committed));
        self.check_report(id);
    }

    /// Evaluates a write in the model, with the locks after the entry at `index` and the keys before `offset`.
    pub(super) fn evaluate(
        &self,
        store: &str,
        mutation: &Mutation,
        (index, offset): (u64, u64),
    ) -> (Vec<Change>, Outcome) {
        let is_held = |lock: &str, token| self.stores.locks.queue(store, lock, index).token() == Some(token);
        self.stores.keys.evaluate(store, mutation, offset, is_held)
    }

    fn apply_change(&mut self, store: &str, Change { kind, key, value, ttl_ms }: Change, offset: u64, sent_at: u64) {
        let expires_at = ttl_ms.map(|ms| sent_at + self.shortest(ms * 1000));
        let keys = &mut self.stores.keys;
        match kind {
            "put" => keys.set(store, &key, offset, Some(Version { value, revision: offset, expires_at })),
            "delete" => keys.set(store, &key, offset, None),
            "delete-prefix" => {
                keys.list(store, &key, offset).iter().for_each(|found| keys.set(store, &found.key, offset, None));
            }
            _ => {}
        }
    }
}
