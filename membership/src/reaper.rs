//! Removes departed members from the roster, after a timeout or to free capacity.
//!
//! Live members and this node itself are never reaped.

use crate::dropped::Tombstone;
use crate::events::keep_earliest;
use crate::identity::Identity;
use crate::member::State;
use crate::roster::Roster;
use crate::types::{Mono, Now};
use std::time::Duration;

/// How long a gossiped member record is retained if the SWIM layer (foca) never learns of that node.
pub(crate) const PLACEHOLDER_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a departed member is retained if it never authenticated.
pub(crate) const UNVERIFIED_TIMEOUT: Duration = Duration::from_mins(10);

impl Roster {
    /// Removes members that departed more than `timeout` ago, and expired placeholders (entries for nodes that foca,
    /// the SWIM library, does not know). `heard_at` is when this node last received a message.
    ///
    /// Returns the identities to remove from foca, and the time of the next expiry.
    pub(crate) fn reap(&mut self, now: Now, timeout: Duration, heard_at: Mono) -> (Vec<Identity>, Option<Mono>) {
        let mut next: Option<Mono> = None;
        let mut expired = Vec::new();
        for (node, entry) in &self.entries {
            let retention = match (entry.swim, entry.connected) {
                _ if *node == self.me || entry.is_present() => continue,
                (None, true) => continue,
                (None, false) => PLACEHOLDER_TIMEOUT,
                (Some(_), _) if entry.is_unverified => timeout.min(UNVERIFIED_TIMEOUT),
                (Some(_), _) => timeout,
            };
            let remaining = retention.saturating_sub(self.age(entry, now.mono));
            if !remaining.is_zero() {
                keep_earliest(&mut next, now.mono.after(remaining));
                continue;
            }
            expired.push(*node);
            if let Some(swim) = entry.swim {
                let has_left = entry.state == State::Left;
                let is_credible = heard_at > entry.since;
                self.dropped.insert(Tombstone { swim, dropped_at: now.mono, has_left, is_credible });
            }
        }
        (expired.into_iter().filter_map(|node| self.forget(node)).collect(), next)
    }

    /// Evicts the least useful departed member, to free capacity for a connected one.
    pub(crate) fn evict_departed(&mut self) -> Option<Identity> {
        let departed =
            self.entries.values().filter(|entry| entry.node != self.me && !entry.is_present() && !entry.connected);
        let victim = departed.min_by_key(|entry| (entry.swim.is_some(), entry.is_authenticated(), entry.since))?;
        self.forget(victim.node)
    }

    pub(crate) fn forget(&mut self, node: u64) -> Option<Identity> {
        let mut entry = self.entries.remove(&node)?;
        self.version += 1;
        self.age_at_origin.remove(&node);
        let old_bytes = entry.tags().bytes();
        entry.tags = None;
        self.quotas.count_tags(&entry, old_bytes);
        self.quotas.release(&mut entry);
        self.tracker.forget(&entry);
        entry.swim.map(|seen| seen.identity)
    }
}
