//! Fetches a member's tags over a stream when they are too large for a datagram. The source is the peer that gossiped
//! the tags, or the member that owns them.
//!
//! A response from a third party is accepted only if it matches the hash of the tags in the owner's gossiped record.

use crate::broadcast::Priority;
use crate::in_flight::MissingTags;
use crate::io::Output;
use crate::membership::Membership;
use crate::record::Record;
use crate::stream_message::{self, TAG_REQUESTS_MAX, TagRequest, TagsBuilder};
use crate::tag_store::TagUpdate;
use crate::timers::TimerKind;
use crate::types::ProcessRun;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum size of a response in bytes. A member's tags are never split, and at least one member is always included.
const RESPONSE_BYTES_MAX: usize = 256 << 10;
/// Maximum number of concurrent fetches, each to a different peer.
const FETCHES_MAX: usize = 4;
/// Initial timeout of a fetch. Each retry doubles it, up to `WAIT_MAX`, and goes to another peer.
const WAIT_MIN: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_mins(1);

impl Membership {
    /// Schedules a fetch of `node`'s tags, which the peer `holder` has gossiped and this node lacks.
    pub(crate) fn schedule_tag_fetch(&mut self, node: u64, holder: u64) {
        let now = self.now.mono;
        let missing = self.tag_fetches.missing.entry(node).or_insert(MissingTags { holder, tries: 0, next: now });
        if missing.tries > 0 && missing.holder != holder {
            // Another peer has the tags, so retry immediately.
            *missing = MissingTags { holder, tries: missing.tries, next: missing.next.min(now) };
        }
        let next = missing.next;
        self.timers.set_at_latest(TimerKind::Fetch, next);
    }

    /// Sends the tag requests that are due.
    pub(crate) fn fetch_tags(&mut self) {
        let now = self.now.mono;
        let (roster, me, departed) = (&self.roster, self.me, self.departed);
        // Drop fetches that are no longer needed, or whose tags would exceed the storage quota. Once there is capacity,
        // a later push/pull exchange schedules any needed fetch again.
        self.tag_fetches.missing.retain(|node, _| !departed && *node != me && roster.should_fetch_tags(*node));
        self.tag_fetches.in_flight.retain(|_, until| now < *until);
        let due = self.tag_fetches.missing.iter().filter(|(_, missing)| missing.next <= now);
        // Fetch the tags of authenticated members first. Within each group, start with the fetches that have had the
        // fewest attempts. This puts fabricated members last, because fetches for them keep failing.
        let rank = |node: u64, tries: u32| (roster.get(node).is_none_or(|entry| entry.is_unverified), tries, node);
        let due: BTreeSet<_> = due.map(|(node, missing)| rank(*node, missing.tries)).collect();
        let due: Vec<u64> = due.into_iter().map(|(_, _, node)| node).collect();
        let mut requests: BTreeMap<u64, Vec<TagRequest>> = BTreeMap::new();
        for node in due {
            let Some(missing) = self.tag_fetches.missing.get(&node).copied() else { continue };
            let Some(from) = self.choose_tag_source(node, &missing) else { continue };
            let is_new = !requests.contains_key(&from);
            let full = requests.len() + self.tag_fetches.in_flight.len() >= FETCHES_MAX;
            if is_new && (full || self.tag_fetches.in_flight.contains_key(&from)) {
                continue;
            }
            let batch = requests.entry(from).or_default();
            let Some(entry) = self.roster.get(node).filter(|_| batch.len() < TAG_REQUESTS_MAX) else { continue };
            let Some(run) = entry.record.as_ref().map(|record| record.run) else { continue };
            // On a retry, request all tags instead of only the changes. The first attempt may have failed because its
            // changes could not be applied to the stored tags.
            let known_version = if missing.tries == 0 { entry.tags().version() } else { 0 };
            batch.push(TagRequest { node, run, known_version });
            if let Some(missing) = self.tag_fetches.missing.get_mut(&node) {
                missing.next = now.after((WAIT_MIN * 2_u32.saturating_pow(missing.tries.min(8))).min(WAIT_MAX));
                missing.tries = missing.tries.saturating_add(1);
            }
        }
        for (from, batch) in requests {
            let Some(addr) = self.roster.get(from).map(|entry| entry.addr()) else { continue };
            self.tag_fetches.in_flight.insert(from, now.after(WAIT_MIN));
            self.counters.fetches += 1;
            self.outbox.push_back(Output::Exchange { to: from, addr, bytes: stream_message::tag_requests(&batch) });
        }
        let next_free_slot = self.tag_fetches.in_flight.values().copied().min();
        let next = self.tag_fetches.missing.values().map(|missing| missing.next).min();
        if let Some(next) = next {
            // Fetches that are due but over the concurrency limit wait for a free slot.
            self.timers
                .set(TimerKind::Fetch, if next <= now { next_free_slot.unwrap_or(now.after(WAIT_MIN)) } else { next });
        }
    }

    /// Chooses the peer to fetch from: first the peer that gossiped the tags, then their owner, then random members.
    fn choose_tag_source(&mut self, node: u64, missing: &MissingTags) -> Option<u64> {
        let is_live = |of: u64| self.roster.get(of).is_some_and(|entry| entry.is_present());
        match missing.tries {
            0 if is_live(missing.holder) => Some(missing.holder),
            // Every member of a large cluster would dial the owner.
            0..=2 if self.is_sparse() => self.choose(self.partners(), 1).pop(),
            0 | 1 if is_live(node) => Some(node),
            tries => {
                let mut all = self.partners();
                if tries % 2 == 1 && is_live(node) {
                    all = vec![node];
                }
                self.choose(all, 1).first().copied()
            }
        }
    }

    /// Encodes the response to tag requests from the stored tags.
    pub(crate) fn respond_to_tag_requests(&self, batch: &[TagRequest]) -> Vec<u8> {
        let mut response = TagsBuilder::new();
        for request in batch {
            let is_same_run = |record: &Record| record.run == request.run;
            let entry = self.roster.get(request.node).filter(|entry| entry.record.as_deref().is_some_and(is_same_run));
            let Some(entry) = entry else { continue };
            if response.bytes() > RESPONSE_BYTES_MAX - entry.tags().bytes().min(RESPONSE_BYTES_MAX)
                && response.bytes() > 2
            {
                break;
            }
            response.push(request.node, request.run, &entry.tags().update_since(request.known_version));
        }
        response.finish()
    }

    /// Handles the response to a tag fetch.
    pub(crate) fn handle_fetched_tags(&mut self, from: u64, tags: &[(u64, ProcessRun, TagUpdate)]) {
        if self.tag_fetches.in_flight.remove(&from).is_none() || self.departed {
            return;
        }
        let mut stored_any = false;
        for (node, run, update) in tags {
            if self.tag_fetches.missing.contains_key(node)
                && self.roster.merge_fetched_tags(*node, *run, update, *node == from, self.now)
            {
                self.tag_fetches.missing.remove(node);
                self.broadcast_record(*node, Priority::Tags);
                stored_any = true;
            }
        }
        if stored_any {
            // The response may have reached its size limit, so request the rest immediately.
            let now = self.now.mono;
            let rest =
                self.tag_fetches.missing.values_mut().filter(|missing| missing.holder == from && missing.tries == 1);
            rest.for_each(|missing| (missing.tries, missing.next) = (0, now));
        }
        self.timers.set_at_latest(TimerKind::Fetch, self.now.mono);
    }
}
