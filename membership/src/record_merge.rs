//! Merges member records (name, version, address and tags) and fetched tags into the roster (the member table).
//!
//! `Membership` fetches missing tags and rebroadcasts records.

use crate::entry::Entry;
use crate::record::{RECORD_JUMP_MAX, Record};
use crate::roster::Roster;
use crate::tag_store::{ApplyResult, TagUpdate};
use crate::tags::Tags;
use crate::types::{Now, ProcessRun};
use std::sync::Arc;

/// Maximum number of records stored for nodes that the SWIM layer (foca) does not know yet. They are stored because a
/// member's record may arrive one packet before the SWIM update that introduces the member.
const PLACEHOLDERS_MAX: usize = 1024;

/// The result of merging a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MergeResult {
    /// The record is new and should be rebroadcast.
    New,
    /// The record is already known, or older than the stored one.
    Stale,
    /// The record contradicts authenticated information.
    Refused(&'static str),
}

/// How an update of this node's own record affects its tags.
#[derive(Debug)]
pub(crate) enum OwnTags {
    Keep,
    /// Replaces the tags.
    Write(Tags),
    /// Keeps the current tags but gives them a later Lamport time, so that they override forged tags.
    Rewrite,
}

/// Returns whether two records of a member have the same content.
pub(crate) fn same_content(a: &Record, b: &Record) -> bool {
    let tags = |r: &Record| (r.tags.version, r.tags.hash);
    let metadata = |r: &Record| (r.leaving, r.compact_addr);
    a.rank() == b.rank()
        && metadata(a) == metadata(b)
        && (&a.name, &a.version) == (&b.name, &b.version)
        && tags(a) == tags(b)
}

/// Applies a tag update to an entry. `full` means that the tag storage quota is exhausted; the update is then applied
/// only if the tags do not grow.
fn apply_tags(entry: &mut Entry, update: &TagUpdate, direct: bool, full: bool) {
    if update.delta.is_none() || entry.tags().matches(update) {
        return;
    }
    let mut tags = entry.tags().clone();
    let is_applied = tags.apply(update, direct) == ApplyResult::Applied;
    if is_applied && !(full && tags.bytes() > entry.tags().bytes()) {
        entry.tags = Some(Box::new(tags));
    }
}

impl Roster {
    /// Merges a member record into the roster.
    ///
    /// `direct` means that the record arrived on the member's own connection, which takes precedence over third-party
    /// gossip.
    pub(crate) fn merge(&mut self, record: Record, direct: bool, now: Now) -> MergeResult {
        let run = record.run;
        let at_capacity = self.is_full() || self.tracker.placeholders >= PLACEHOLDERS_MAX || self.quota() == 0;
        if direct {
            self.note_direct_record(&record);
        }
        match self.get(record.node) {
            Some(entry) => {
                let direct_time = entry.last_direct_record().filter(|(of, _)| *of == run).map(|(_, lamport)| lamport);
                if !direct
                    && direct_time
                        .is_some_and(|direct_time| record.lamport > direct_time.saturating_add(RECORD_JUMP_MAX))
                {
                    return MergeResult::Refused("a record of a member with an impossibly large incarnation");
                }
                if let Some(contact) = entry.contact() {
                    if record.run < contact.run {
                        return MergeResult::Stale;
                    }
                    if record.run == contact.run && record.name != contact.name {
                        return MergeResult::Refused("a record whose name differs from the member's certificate");
                    }
                }
                if entry.run().is_some_and(|run| record.run < run) {
                    return MergeResult::Stale;
                }
                let overrules = |known: &Record| {
                    direct && known.run == run && known.lamport > record.lamport.saturating_add(RECORD_JUMP_MAX)
                };
                // A record from the member itself replaces a forged one with the same Lamport time.
                let corrects =
                    |known: &Record| direct && record.rank() == known.rank() && !same_content(known, &record);
                let is_later = |known: &Record| record.rank() > known.rank() || overrules(known) || corrects(known);
                if entry.record.as_ref().is_some_and(|known| !is_later(known)) {
                    // The record is not new, but it may carry tags that this node is missing. If the record came
                    // directly from the member, the tags in the record take precedence over the stored ones.
                    let has_missing_tags =
                        entry.lacks_tags() && entry.record.as_ref().is_some_and(|k| same_content(k, &record));
                    let is_same_run = entry.record.as_ref().is_some_and(|known| known.run == run);
                    if is_same_run && (direct || has_missing_tags) {
                        let full = self.quotas.is_full_for(entry);
                        self.change_tags(record.node, now, |entry| {
                            apply_tags(entry, &record.tags, direct && has_missing_tags, full)
                        });
                    }
                    return MergeResult::Stale;
                }
            }
            None if at_capacity => return MergeResult::Stale,
            None => {}
        }
        let record = self.share_strings(record);
        let full = self.is_full_for(record.node);
        let Record { node, ref tags, .. } = record;
        let tag_update = tags.clone();
        let record = Arc::new(Record { tags: TagUpdate { delta: None, ..record.tags }, ..record });
        let record = self.pool.as_ref().map_or_else(|| record.clone(), |pool| pool.record(&record));
        self.change_tags(node, now, |entry| {
            let known = entry.record.replace(record);
            if known.as_ref().is_none_or(|known| known.run != run) {
                entry.tags = None;
                // The member has restarted. Keep showing its previous record to users until the SWIM layer (foca)
                // learns of the restart.
                let of = entry.run();
                entry.previous_record =
                    known.filter(|known| of.is_some_and(|of| known.run <= of)).or(entry.previous_record.take());
            }
            apply_tags(entry, &tag_update, direct, full);
        });
        self.needs_sync = true;
        MergeResult::New
    }

    /// Returns whether the storage quota for the tags of `node` is exhausted. This works even if `node` is not in the
    /// member table yet.
    fn is_full_for(&self, node: u64) -> bool {
        match (self.get(node), self.introducer_of(node)) {
            (Some(entry), _) => self.quotas.is_full_for(entry),
            (None, introducer) => introducer.is_some() && self.quotas.is_full_for_unverified(introducer),
        }
    }

    /// Stores the Lamport time of a record that arrived on the member's own connection.
    fn note_direct_record(&mut self, record: &Record) {
        let (run, known) = (record.run, self.get(record.node).and_then(Entry::last_direct_record));
        let direct_time = known.filter(|(of, _)| *of == run).map_or(0, |(_, lamport)| lamport);
        let direct_time = Some((run, record.lamport.max(direct_time)));
        if direct_time != known {
            self.update_peer_info(record.node, |peer| peer.last_direct_record = direct_time);
        }
    }

    /// Saves memory: if a string equal to the record's name or version is already stored, the record shares that
    /// string.
    fn share_strings(&self, mut record: Record) -> Record {
        let mine = self.get(self.me).and_then(|entry| entry.record.as_ref());
        let entry = self.get(record.node);
        for known in mine.into_iter().chain(entry.and_then(|entry| entry.record.as_ref())) {
            record.name.share(&known.name);
            record.version.share(&known.version);
        }
        if let Some(contact) = entry.and_then(Entry::contact) {
            record.name.share(&contact.name);
            record.version.share(&contact.version);
        }
        record
    }

    /// Changes an entry's tags. Then evicts tags of members that never authenticated, for as long as the storage limit
    /// is exceeded.
    fn change_tags<R>(&mut self, node: u64, now: Now, change: impl FnOnce(&mut Entry) -> R) -> R {
        let result = self.change(node, now, change);
        while self.quotas.must_evict() {
            let candidates = self.entries.values().filter(|entry| entry.is_unverified && entry.tags.is_some());
            let largest = candidates.max_by_key(|entry| (self.quotas.introducer_bytes(entry), entry.tags().bytes()));
            let Some(victim) = largest.map(|entry| entry.node) else { break };
            self.change(victim, now, |entry| entry.tags = None);
        }
        result
    }

    /// Returns whether to fetch the tags of `node`: its gossiped record announces tags that are not stored, and the
    /// storage quota has space for them.
    pub(crate) fn should_fetch_tags(&self, node: u64) -> bool {
        let is_relevant = |entry: &Entry| entry.is_present() || !entry.is_unverified;
        self.get(node).is_some_and(|entry| entry.lacks_tags() && is_relevant(entry) && !self.quotas.is_full_for(entry))
    }

    /// Merges fetched tags, and returns whether the member's tags are now complete. `direct` means that they came from
    /// the member itself.
    pub(crate) fn merge_fetched_tags(
        &mut self,
        node: u64,
        run: ProcessRun,
        update: &TagUpdate,
        direct: bool,
        now: Now,
    ) -> bool {
        let Some(entry) = self.get(node) else { return false };
        let Some(record) = entry.record.as_ref().filter(|record| record.run == run) else { return false };
        let expected = (record.tags.version, record.tags.hash);
        let full = self.quotas.is_full_for(entry);
        if entry.lacks_tags() && (direct || expected == (update.version, update.hash)) {
            self.change_tags(node, now, |entry| {
                apply_tags(entry, update, direct, full);
                !entry.lacks_tags()
            })
        } else {
            false
        }
    }

    /// Replaces this node's own record.
    pub(crate) fn set_own_record(&mut self, mut record: Record, tags: OwnTags, now: Now) {
        let (node, direct_time) = (record.node, (record.run, record.lamport));
        // This comes first, because an entry takes its address only from a direct record.
        self.update_peer_info(node, |peer| peer.last_direct_record = Some(direct_time));
        self.change(node, now, |entry| {
            let mut store = entry.tags().clone();
            match tags {
                OwnTags::Keep => {}
                OwnTags::Write(new_tags) => drop(store.write(&new_tags, record.lamport)),
                OwnTags::Rewrite => store.rewrite(record.lamport),
            }
            record.tags = TagUpdate { delta: None, ..store.gossip_update() };
            // Allocate no tag store for a node that has never had tags.
            entry.tags = (store.version() > 0).then(|| Box::new(store));
            entry.record = Some(Arc::new(record));
        });
    }
}
