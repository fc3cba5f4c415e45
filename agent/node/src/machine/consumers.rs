//! The state machine that tracks the offset and the owner of each consumer.

use super::commit_fences::{CommitFences, FENCES_MAX};
use super::cow_map::CowMap;
use super::dedup::hash_of;
use super::entry_content::{self, EntryContent};
use super::internal_command::{Committed, InternalCommand, Renewal};
use super::log::LogMachine;
use super::old_levels;
use super::paged_map::{self, NEVER, PagedMap};
use super::retention::RetentionState;
use super::sections;
use super::teams::TeamCounts;
use super::traits::{ApplyContext, Machine};
use quorate_protocol::api::group_offsets;
use quorate_protocol::codec;
use quorate_protocol::consumers::{Commit, ConsumerRequest, FencedCommit, LEASE_DEFAULT};
use quorate_protocol::record::{self, dedup_header::ConsumerCommit};
use quorate_raft::mutant;
use quorate_raft::wal::Entry;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The maximum number of consumers.
pub const CONSUMERS_MAX: usize = 16_384;
const _: () = assert!(FENCES_MAX >= 2 * CONSUMERS_MAX);
/// The default duration of a consumer lease, in microseconds. The lease runs only while the log has a leader. A client
/// that does not renew its lease in time loses ownership of the consumer.
const LEASE_US: u64 = LEASE_DEFAULT.as_micros() as u64;

/// The replicated state of one consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Consumer {
    /// The hash of the consumer's name.
    id: u128,
    /// The consumer's name. A backup may contain only records, without the state of the state machines. After a restore
    /// from such a backup, the name is empty until a client opens the consumer.
    pub(crate) name: Box<str>,
    pub(crate) stream: Option<Box<str>>,
    /// The next offset to read. `number` is that record's sequence number in the stream, if known.
    pub(crate) position: u64,
    pub(crate) number: u64,
    /// The owner's fencing token. Zero in a restored log until a client opens the consumer.
    pub(crate) token: u64,
    /// The random id of the request with which the owner acquired the consumer. A retry of that request is recognized
    /// by this id.
    pub(crate) claim: u64,
    /// When the owner's lease expires, in microseconds on a clock that advances only while the log has a leader.
    pub(crate) until_us: u64,
    /// Whether retention waits for this consumer before it deletes records.
    #[serde(default)]
    pub(crate) holds_back: bool,
    /// The certificate name of the most recent owner.
    #[serde(default)]
    pub(crate) owner: Box<str>,
    /// The duration of the lease in microseconds, unless it is the default. It is stored in the section of `additions`.
    #[serde(skip)]
    chosen_lease_us: Option<u64>,
    /// The lease clock at the last use that `until_us` does not show, or zero. It has a checkpoint section of its own.
    #[serde(skip)]
    used_us: u64,
    /// In a compacted shard, the consumer needs no tombstone before this offset. It is saved in a section of its own.
    #[serde(skip)]
    pub(crate) boundary: u64,
}

impl Consumer {
    /// Returns the lease clock from which the consumer is unused. It is in the future while there is an owner.
    pub(super) fn used_until_us(&self) -> u64 {
        self.used_us.max(self.until_us)
    }

    pub(crate) fn lease_us(&self) -> u64 {
        self.chosen_lease_us.unwrap_or(LEASE_US)
    }

    /// Returns the number of records that the consumer has not processed, if it is known.
    pub(crate) fn lag(&self, log: &LogMachine) -> Option<u64> {
        match &self.stream {
            None => {
                let unread = log.next_offset().saturating_sub(self.position);
                Some(unread.saturating_sub(log.contents.internal_from(self.position)))
            }
            Some(stream) => (self.number > 0).then(|| log.next_in(stream).saturating_sub(self.number)),
        }
    }

    /// Returns whether the consumer has processed all records available to it.
    pub(crate) fn is_idle(&self, log: &LogMachine) -> bool {
        self.stream.as_ref().map_or(self.position >= log.next_offset(), |stream| log.ends_before(stream, self.position))
    }
}

/// An entry of the index that orders the consumers by name.
#[derive(Clone, Debug, PartialEq, Eq)]
struct IndexedName {
    name: Arc<str>,
    id: u128,
}

impl paged_map::Item for IndexedName {
    fn key(&self) -> &[u8] {
        self.name.as_bytes()
    }

    fn weight(&self) -> u64 {
        0
    }

    fn deadline(&self) -> u64 {
        NEVER
    }
}

/// The state machine that tracks the offset and the owner of each consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Consumers {
    all: CowMap<u128, Consumer>,
    names: PagedMap<IndexedName>,
    /// The most recently issued fencing token.
    newest_token: u64,
    /// The number of consumers whose most recent owner is in each team.
    teams: TeamCounts,
    /// They have a checkpoint section of their own.
    pub(crate) fences: CommitFences,
    /// The lease clock from which uses are recorded: that of the first command after the upgrade or a restore.
    pub(crate) measured_since_us: Option<u64>,
}

/// Returns the key for a consumer name. All clients share one namespace.
pub(crate) fn id_of(name: &str) -> u128 {
    hash_of("", name)
}

/// One item of the consumers' checkpoint section.
#[derive(Serialize, Deserialize)]
enum Item {
    Newest(u64),
    Consumer(Box<Consumer>),
}

impl Consumers {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn teams(&self) -> &TeamCounts {
        &self.teams
    }

    fn put(&mut self, consumer: Consumer) {
        let before = self.all.get(&consumer.id);
        if let Some(before) = before {
            self.teams.remove(&before.owner);
        }
        if !consumer.name.is_empty() && before.is_none_or(|before| before.name.is_empty()) {
            self.names.insert(IndexedName { name: Arc::from(&*consumer.name), id: consumer.id });
        }
        self.teams.add(&consumer.owner);
        self.all.set::<u128>(consumer.id, consumer);
    }

    /// Deletes a consumer and its fence.
    pub(super) fn remove(&mut self, id: u128) {
        self.fences.remove(id);
        if let Some(removed) = self.all.remove(&id) {
            self.teams.remove(&removed.owner);
            self.names.remove(removed.name.as_bytes());
        }
    }

    /// Returns whether a Kafka group has committed `consumer`, and no native client has opened it since.
    pub(crate) fn is_group_offset(&self, consumer: &Consumer) -> bool {
        consumer.claim == 0 && self.fences.get(consumer.id).has_commit
    }

    /// Deletes the offsets of Kafka groups in `stream`.
    pub(super) fn remove_group_offsets(&mut self, stream: &str) {
        let readers = self.iter().filter(|consumer| consumer.stream.as_deref() == Some(stream));
        let offsets = readers.filter(|consumer| self.is_group_offset(consumer)).map(|consumer| consumer.id);
        Vec::from_iter(offsets).into_iter().for_each(|id| self.remove(id));
    }

    pub(crate) fn named(&self, name: &str) -> Option<&Consumer> {
        self.get(id_of(name)).filter(|consumer| !consumer.name.is_empty())
    }

    /// Returns whether an offset is stored for this consumer. An offset that was recovered from record headers counts
    /// too, although those headers do not contain the consumer's name.
    pub(crate) fn has_offset(&self, name: &str) -> bool {
        self.get(id_of(name)).is_some()
    }

    pub(crate) fn get(&self, id: u128) -> Option<&Consumer> {
        self.all.get(&id)
    }

    /// Returns the consumers whose names are known.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Consumer> {
        self.all.iter().map(|(_, consumer)| consumer).filter(|consumer| !consumer.name.is_empty())
    }

    /// Returns the consumers in the order of their names, from the name `from` on.
    pub(crate) fn starting_at(&self, from: &str) -> impl Iterator<Item = &Consumer> {
        let later = self.names.list(Vec::new(), Some(from.into()));
        self.names.get(from.as_bytes()).into_iter().chain(later).filter_map(|indexed| self.get(indexed.id))
    }

    /// Returns the id and the duration in microseconds of each lease that does not have the default one.
    pub(super) fn chosen_leases(&self) -> impl Iterator<Item = (u128, u64)> {
        self.all.iter().filter_map(|(id, consumer)| Some((*id, consumer.chosen_lease_us?)))
    }

    fn uses(&self) -> impl Iterator<Item = (Option<u128>, u64)> {
        let used = self.all.iter().filter(|(_, consumer)| consumer.used_us > 0);
        used.map(|(id, consumer)| (Some(*id), consumer.used_us)).chain(self.measured_since_us.map(|us| (None, us)))
    }

    /// Loads one of the [`chosen_leases`](Self::chosen_leases). Returns `None` if there is no such consumer.
    pub(super) fn load_lease(&mut self, id: u128, lease_us: u64) -> Option<()> {
        self.all.get_mut(&id).map(|consumer| consumer.chosen_lease_us = Some(lease_us))
    }

    /// Returns the consumers that retention waits for. A consumer whose stream has no new records is excluded, however
    /// old its offset is.
    pub(crate) fn blocking_retention<'a>(&'a self, log: &'a LogMachine) -> impl Iterator<Item = &'a Consumer> {
        self.iter().filter(|consumer| consumer.holds_back && !consumer.is_idle(log))
    }

    /// Returns the lowest offset that retention must preserve for consumers.
    pub(crate) fn lowest_held_offset(&self, log: &LogMachine) -> Option<u64> {
        self.blocking_retention(log).map(|consumer| consumer.position).min()
    }

    /// Invalidates all fencing tokens but keeps the consumers' offsets. Used after a restore from a backup. The
    /// restored log may hold a different record at an offset than the consumer's owner read there.
    pub fn invalidate_tokens(&mut self) {
        self.fences.invalidate_tokens();
        // The backup lacks the later uses.
        self.measured_since_us = None;
        for (id, consumer) in self.all.clone().iter() {
            let unowned = Consumer { token: 0, claim: 0, until_us: 0, chosen_lease_us: None, ..consumer.clone() };
            self.all.set::<u128>(*id, unowned);
        }
    }

    /// Issues a fencing token derived from the log entry's timestamp `time`. Timestamps increase from entry to entry,
    /// even across a restore from a backup. Tokens therefore always increase too.
    fn new_token(&mut self, time: i64) -> u64 {
        self.newest_token = u64::try_from(time).unwrap_or(0).max(self.newest_token + 1);
        self.newest_token
    }

    /// Returns the id and the new boundary of the consumer that `command` creates or moves in a compacted shard.
    pub(crate) fn new_boundary(
        &self,
        command: &ConsumerRequest,
        retention: &RetentionState,
        level: u32,
    ) -> Option<(u128, u64)> {
        let base = retention.base()?;
        let id = id_of(command.name()?);
        let (position, stream, boundary) = match (self.get(id), command) {
            (
                None,
                ConsumerRequest::Open { begin: Some(position), stream, .. }
                | ConsumerRequest::OpenWithLease { begin: Some(position), stream, .. },
            ) if old_levels::has_consumer_start_boundaries(level) => (*position, stream.as_deref(), 0),
            (None, _) => return Some((id, base.boundary)),
            (Some(it), ConsumerRequest::Seek { position, .. }) => (*position, it.stream.as_deref(), it.boundary),
            (Some(it), ConsumerRequest::Move { position, token, .. }) if *token == it.token => {
                (*position, it.stream.as_deref(), it.boundary)
            }
            (Some(_), _) => return None,
        };
        // Elsewhere than at the start, the program keeps its state, and accepts only what is already purged.
        let accepted = boundary.max(base.purged.end(stream));
        Some((id, if position <= retention.first() { base.boundary } else { accepted }))
    }

    fn boundaries(&self) -> impl Iterator<Item = (u128, u64)> {
        self.all.iter().map(|(id, consumer)| (*id, consumer.boundary)).filter(|(_, boundary)| *boundary > 0)
    }

    /// Lowers the consumers' boundaries to that of a restored log, which may have records that they never saw.
    pub fn limit_boundaries(&mut self, limit: u64) {
        for (id, boundary) in Vec::from_iter(self.boundaries()) {
            self.all.get_mut(&id).into_iter().for_each(|consumer| consumer.boundary = boundary.min(limit));
        }
    }

    pub(super) fn apply_with(
        &mut self,
        at: &ApplyContext,
        entry: &Entry,
        retention: &RetentionState,
    ) -> Result<(), String> {
        match entry_content::of(at, entry, record::has_consumer_commits)? {
            EntryContent::Commands(lease_clock_us, requests) => {
                if old_levels::tracks_idle_times(at.level) {
                    self.measured_since_us.get_or_insert(lease_clock_us);
                }
                for request in requests {
                    match request {
                        InternalCommand::Consume(command) => {
                            let restart = self.new_boundary(&command, retention, at.level);
                            self.command(command, entry.header().time.0, lease_clock_us);
                            if let Some((id, boundary)) = restart
                                && let Some(consumer) = self.all.get_mut(&id)
                            {
                                consumer.boundary = boundary;
                            }
                        }
                        InternalCommand::Renewals(all) => {
                            all.into_iter().for_each(|one| self.renew_by_token(one, lease_clock_us))
                        }
                        InternalCommand::Commits(all) => {
                            all.into_iter().for_each(|one| self.renew(one, lease_clock_us))
                        }
                        _ => {}
                    }
                }
            }
            EntryContent::DedupHeaders(marks) => {
                for (_, mark) in marks {
                    let Some(consumer_commit) = mark.commit else { continue };
                    self.recorded(consumer_commit);
                    // The header has whole seconds, and an idle time must not be too long.
                    self.record_use(consumer_commit.id, (u64::from(mark.lease_clock_s) + 1) * 1_000_000);
                }
            }
        }
        Ok(())
    }

    /// Applies a consumer request. The leader validated the request only against the state before this log entry. An
    /// earlier request in the same entry may since have made this request invalid. In that case this request has no
    /// effect.
    fn command(&mut self, command: ConsumerRequest, time: i64, lease_clock_us: u64) {
        let chosen_lease_us = command.lease().map(|lease| lease.as_micros() as u64).filter(|us| *us != LEASE_US);
        match command {
            ConsumerRequest::Open { name, stream, begin, claim, holds_back, number, who, .. }
            | ConsumerRequest::OpenWithLease { name, stream, begin, claim, holds_back, number, who, .. } => {
                let id = id_of(&name);
                let before = self.get(id).cloned();
                // The leader may propose a request again before it has applied the first copy.
                let is_duplicate = before.as_ref().is_some_and(|before| before.claim == claim);
                if is_duplicate || before.is_none() && self.len() >= CONSUMERS_MAX {
                    return;
                }
                let (token, until_us) = (self.new_token(time), lease_clock_us + chosen_lease_us.unwrap_or(LEASE_US));
                let (name, stream, owner) = (name.into(), stream.map(Into::into), who.into());
                let owned = match before {
                    Some(before) if !before.name.is_empty() => {
                        let holds_back = holds_back || before.holds_back;
                        Consumer { token, claim, until_us, holds_back, owner, chosen_lease_us, ..before }
                    }
                    before => {
                        let (position, number) = before
                            .map_or((begin.unwrap_or(0), number), |recorded| (recorded.position, recorded.number));
                        Consumer {
                            id,
                            name,
                            stream,
                            position,
                            number,
                            token,
                            claim,
                            until_us,
                            holds_back,
                            owner,
                            chosen_lease_us,
                            used_us: 0,
                            boundary: 0,
                        }
                    }
                };
                self.put(owned);
                self.fences.revoke(id);
            }
            ConsumerRequest::Commit { commit: Commit { consumer, token, position, number }, releases } => {
                let consumer_commit = ConsumerCommit { id: id_of(&consumer), token, position, number };
                self.renew(Committed { consumer_commit, releases }, lease_clock_us);
            }
            ConsumerRequest::Seek { name, position, number } => {
                if !mutant!(SeekKeepsCommitFence) {
                    self.fences.revoke(id_of(&name));
                }
                let token = self.new_token(time);
                if let Some(consumer) = self.all.get_mut(&id_of(&name)) {
                    // Replace the fencing token. A previous owner may still be running after its lease expired, and
                    // must not be able to undo the seek.
                    (consumer.token, consumer.claim) = (token, 0);
                    (consumer.position, consumer.number) = (position, number);
                }
                self.record_use(id_of(&name), lease_clock_us);
            }
            ConsumerRequest::Move { name, token, claim, position, number } => {
                let id = id_of(&name);
                if self.get(id).is_some_and(|consumer| consumer.token == token) {
                    let token = self.new_token(time);
                    if let Some(consumer) = self.all.get_mut(&id) {
                        (consumer.token, consumer.claim) = (token, claim);
                        consumer.until_us = lease_clock_us + consumer.lease_us();
                        (consumer.position, consumer.number) = (position, number);
                    }
                }
            }
            ConsumerRequest::Drop { name } => self.remove(id_of(&name)),
            ConsumerRequest::Fence { name, token, .. } => {
                let epoch = self.new_token(time);
                self.fences.raise(id_of(&name), token, epoch);
            }
            ConsumerRequest::FencedCommit(commit) => self.commit_fenced(commit, time, lease_clock_us),
            ConsumerRequest::List { .. } | ConsumerRequest::ListUpTo { .. } => {}
        }
    }

    /// Records a use, unless the log may have agents that do not: all must reach the same state.
    fn record_use(&mut self, id: u128, lease_clock_us: u64) {
        if self.measured_since_us.is_some()
            && let Some(consumer) = self.all.get_mut(&id)
        {
            consumer.used_us = consumer.used_us.max(lease_clock_us);
        }
    }

    fn commit_fenced(&mut self, commit: FencedCommit, time: i64, lease_clock_us: u64) {
        let id = id_of(&commit.name);
        if self.get(id).is_none() && self.len() >= CONSUMERS_MAX || !self.fences.pass(id, &commit) {
            return;
        }
        let FencedCommit { name, stream, position, number, who, .. } = commit;
        let before = self.named(&name).cloned().unwrap_or_else(|| Consumer {
            id,
            name: name.into(),
            stream: stream.map(Into::into),
            owner: who.into(),
            ..Consumer::default()
        });
        // As in a seek, an owner whose lease has expired loses its token.
        let token = self.new_token(time);
        self.put(Consumer { position, number, token, claim: 0, until_us: 0, ..before });
        self.record_use(id, lease_clock_us);
    }

    /// Applies an offset commit. A commit from the owner also renews or releases the lease.
    fn renew(&mut self, Committed { consumer_commit, releases }: Committed, lease_clock_us: u64) {
        if self.commit(consumer_commit)
            && let Some(consumer) = self.all.get_mut(&consumer_commit.id)
        {
            consumer.until_us = if releases { 0 } else { lease_clock_us + consumer.lease_us() };
            if releases {
                self.record_use(consumer_commit.id, lease_clock_us);
            }
        }
    }

    /// Applies a renewal as a commit of the current offset.
    fn renew_by_token(&mut self, Renewal { id_bits, token }: Renewal, lease_clock_us: u64) {
        let Some(owned) = self.all.ending_with(id_bits).find(|consumer| consumer.token == token) else { return };
        let consumer_commit = ConsumerCommit { id: owned.id, token, position: owned.position, number: owned.number };
        self.renew(Committed { consumer_commit, releases: false }, lease_clock_us);
    }

    /// Advances the consumer's offset if `token` is the owner's. The offset never moves backwards. Returns whether the
    /// token is the owner's.
    fn commit(&mut self, ConsumerCommit { id, token, position, number }: ConsumerCommit) -> bool {
        let Some(consumer) = self.all.get_mut(&id) else { return false };
        let is_owner = consumer.token == token || mutant!(OldTokenAccepted);
        if is_owner && (position > consumer.position || position == consumer.position && number > 0) {
            (consumer.position, consumer.number) = (position, number);
        }
        is_owner
    }

    /// Applies a consumer's offset commit that is stored in the deduplication header of a record. The log may have been
    /// restored from a backup that contains only records. The header may then be the only information about the
    /// consumer's owner.
    fn recorded(&mut self, consumer_commit: ConsumerCommit) {
        let ConsumerCommit { id, token, position, number } = consumer_commit;
        if self.get(id).is_some_and(|known| known.token >= token) {
            self.commit(consumer_commit);
            return;
        }
        let recorded = Consumer { id, position, number, token, ..Consumer::default() };
        let recorded = match self.get(id) {
            Some(known) => Consumer {
                name: known.name.clone(),
                stream: known.stream.clone(),
                holds_back: known.holds_back,
                ..recorded
            },
            None if self.len() >= CONSUMERS_MAX => return,
            None => recorded,
        };
        self.newest_token = self.newest_token.max(token);
        self.put(recorded);
    }

    /// Returns a page of the consumers that a Kafka commit has marked: the names with `prefix` that follow `after`.
    pub(crate) fn group_offsets(&self, prefix: &str, after: &str, stated_bytes: usize) -> Vec<String> {
        let matching = self.names.list(prefix.into(), Some(after.into()));
        let marked = matching.filter(|it| self.fences.get(it.id).has_commit);
        group_offsets::page(marked.map(|it| &*it.name), stated_bytes)
    }
}

impl Machine for Consumers {
    const SECTION: u16 = 9;

    /// Applies `entry` to a log without a base. [`State`](super::State) knows the base.
    fn apply(&mut self, at: &ApplyContext, entry: &Entry) -> Result<(), String> {
        self.apply_with(at, entry, &RetentionState::default())
    }

    fn items(&self) -> usize {
        self.len() + usize::from(self.newest_token > 0)
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        if self.newest_token > 0 {
            sink(&codec::encode(&Item::Newest(self.newest_token)))?;
        }
        self.all.iter().try_for_each(|(_, one)| sink(&codec::encode(&Item::Consumer(Box::new(one.clone())))))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        match codec::decode(item, "consumer").ok()? {
            Item::Newest(token) => self.newest_token = token,
            Item::Consumer(consumer) => {
                let id = consumer.id;
                if self.get(id).is_some() || consumer.token > self.newest_token || self.len() >= CONSUMERS_MAX {
                    return None;
                }
                self.put(*consumer);
            }
        }
        Some(())
    }
}

/// Stores the boundaries of the consumers of a compacted shard.
impl sections::ExtraSection<0x8019> for Consumers {
    fn items(&self) -> usize {
        self.boundaries().count()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.boundaries().try_for_each(|item| sink(&codec::encode(&item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        let (id, boundary): (u128, u64) = codec::decode(item, "boundary of a consumer").ok()?;
        self.all.get_mut(&id).map(|consumer| consumer.boundary = boundary)
    }
}

/// An item is a MessagePack pair: a consumer's id and its last use, or nil and the start of the measurement.
impl sections::ExtraSection<0x8015> for Consumers {
    fn items(&self) -> usize {
        self.uses().count()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.uses().try_for_each(|item| sink(&codec::encode(&item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        match codec::decode::<(Option<u128>, u64)>(item, "use of a consumer").ok()? {
            (Some(id), used_us) => self.all.get_mut(&id)?.used_us = used_us,
            (None, since_us) => self.measured_since_us = Some(since_us),
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(name: &str, claim: u64) -> ConsumerRequest {
        let (begin, takes_over, holds_back) = (Some(5), false, name == "slow");
        ConsumerRequest::Open {
            name: name.into(),
            stream: None,
            begin,
            claim,
            takes_over,
            holds_back,
            number: 0,
            who: "app".into(),
        }
    }

    fn commit(token: u64, position: u64, releases: bool) -> ConsumerRequest {
        ConsumerRequest::Commit { commit: Commit { consumer: "a".into(), token, position, number: 0 }, releases }
    }

    /// Commits from a previous owner have no effect, and only a seek moves the offset backwards.
    #[test]
    fn only_owner_can_commit_and_offset_only_advances() {
        let mut all = Consumers::default();
        all.command(open("a", 1), 100, 0);
        let at = |all: &Consumers| all.named("a").map(|c| (c.position, c.token, c.until_us));
        assert_eq!(at(&all), Some((5, 100, LEASE_US)));
        all.command(commit(100, 9, false), 101, 7);
        all.command(commit(100, 8, false), 102, 9);
        assert_eq!(at(&all), Some((9, 100, LEASE_US + 9)), "a stale commit still renews the lease");
        all.command(open("a", 2), 50, 0);
        all.command(commit(100, 20, false), 104, 0);
        assert_eq!(at(&all), Some((9, 101, LEASE_US)), "it goes on where the one before was");
        all.command(commit(101, 20, true), 104, 0);
        assert_eq!(at(&all), Some((20, 101, 0)));
        all.command(ConsumerRequest::Seek { name: "a".into(), position: 3, number: 0 }, 105, 0);
        assert_eq!(at(&all), Some((3, 105, 0)));
        all.command(commit(101, 30, false), 106, 0);
        assert_eq!(at(&all), Some((3, 105, 0)), "a stale commit does not undo a seek");
        all.command(open("a", 3), 107, 0);
        all.command(open("a", 3), 108, 0);
        assert_eq!(at(&all), Some((3, 107, LEASE_US)), "the same question again");

        let mut loaded = Consumers::default();
        all.save(&mut |item| loaded.load(item).ok_or("an item that it wrote itself")).unwrap();
        assert_eq!(loaded, all);
        all.command(ConsumerRequest::Drop { name: "a".into() }, 106, 0);
        assert_eq!((all.len(), at(&all)), (0, None));
    }

    #[test]
    fn commit_with_old_token_does_not_undo_rewind_by_owner() {
        let mut all = Consumers::default();
        all.command(open("a", 1), 100, 0);
        all.command(commit(100, 9, false), 101, 0);
        let back = |token, claim| ConsumerRequest::Move { name: "a".into(), token, claim, position: 2, number: 0 };
        all.command(back(99, 7), 102, 0);
        let at = |all: &Consumers| all.named("a").map(|c| (c.position, c.token, c.until_us));
        assert_eq!(at(&all), Some((9, 100, LEASE_US)), "a former owner moves nothing");
        all.command(back(100, 7), 103, 5);
        all.command(commit(100, 10, false), 104, 9);
        assert_eq!(at(&all), Some((2, 103, LEASE_US + 5)));
    }

    #[test]
    fn retention_waits_only_for_consumers_that_request_it() {
        let mut all = Consumers::default();
        all.command(open("a", 1), 100, 0);
        assert_eq!(all.lowest_held_offset(&LogMachine::at(9)), None);
        all.command(open("slow", 1), 101, 0);
        assert_eq!(all.lowest_held_offset(&LogMachine::at(9)), Some(5));
        all.command(open("slow", 2), 102, 0);
        let mut loaded = Consumers::default();
        all.save(&mut |item| loaded.load(item).ok_or("an item that it wrote itself")).unwrap();
        assert_eq!(loaded.lowest_held_offset(&LogMachine::at(9)), Some(5), "also after it was opened again");
    }

    #[test]
    fn consumer_offset_is_recovered_from_records_alone() {
        let mut all = Consumers::default();
        let consumer_commit = |token, position| ConsumerCommit { id: id_of("a"), token, position, number: 0 };
        all.recorded(consumer_commit(100, 9));
        all.recorded(consumer_commit(100, 8));
        assert_eq!((all.len(), all.iter().count()), (1, 0), "its name is not known");
        // A seek moved the offset backwards. A seek writes no record. Its only trace is therefore a later commit with a
        // newer fencing token and a lower offset.
        all.recorded(consumer_commit(200, 3));
        all.recorded(consumer_commit(100, 9));
        all.command(open("a", 1), 50, 0);
        assert_eq!(all.named("a").map(|c| (c.position, c.token)), Some((3, 201)));
    }

    /// Returns the epoch.
    fn fence(all: &mut Consumers, name: &str, token: u64) -> u64 {
        all.command(ConsumerRequest::Fence { name: name.into(), stream: None, token, who: String::new() }, 0, 0);
        all.fences.get(id_of(name)).epoch.unwrap()
    }

    /// Returns the position of the consumer "a" after the commit.
    fn fenced_commit(all: &mut Consumers, (token, counter): (u64, u64), epoch: u64, position: u64) -> Option<u64> {
        let (name, who) = ("a".into(), "red/app".into());
        let commit = FencedCommit { name, token, counter, epoch, position, who, ..FencedCommit::default() };
        all.command(ConsumerRequest::FencedCommit(commit), 0, 0);
        all.named("a").map(|consumer| consumer.position)
    }

    #[test]
    fn fenced_commit_may_rewind_but_needs_a_higher_pair() {
        let all = &mut Consumers::default();
        let old = fence(all, "a", 1);
        assert_eq!((all.len(), all.fences.get(id_of("a")).has_commit), (0, false));
        assert_eq!(fenced_commit(all, (1, 1), old, 9), Some(9));
        assert_eq!(fenced_commit(all, (1, 3), old, 4), Some(4));
        assert_eq!(fenced_commit(all, (1, 2), old, 7), Some(4));
        let new = fence(all, "a", 2);
        assert_eq!(fence(all, "a", 1), new);
        assert_eq!([old, new].map(|epoch| fenced_commit(all, (1, 4), epoch, 7)), [Some(4); 2]);
        assert_eq!(fenced_commit(all, (2, 1), new, 8), Some(8));
        assert_eq!((all.teams.get("red"), all.fences.get(id_of("a")).has_commit), (1, true));
    }

    #[test]
    fn seek_open_and_drop_refuse_fenced_commits_in_flight() {
        let seek = ConsumerRequest::Seek { name: "a".into(), position: 3, number: 0 };
        let drop = ConsumerRequest::Drop { name: "a".into() };
        for (request, position) in [(seek, Some(3)), (open("a", 1), Some(9)), (drop, None)] {
            let all = &mut Consumers::default();
            let old = fence(all, "a", 1);
            fenced_commit(all, (1, 1), old, 9);
            all.command(request, 0, 0);
            assert_eq!(all.fences.get(id_of("a")).has_commit, position.is_some());
            assert_eq!(fenced_commit(all, (1, 2), old, 10), position);
            let new = fence(all, "a", 1);
            assert_eq!(fenced_commit(all, (1, 2), old, 10), position);
            assert_eq!(fenced_commit(all, (1, 3), new, 11), Some(11));
        }
    }

    #[test]
    fn restore_keeps_the_mark_and_accepts_lower_tokens() {
        let all = &mut Consumers::default();
        let old = fence(all, "a", 5);
        fenced_commit(all, (5, 1), old, 9);
        all.invalidate_tokens();
        assert_eq!((fenced_commit(all, (5, 2), old, 10), all.fences.get(id_of("a")).has_commit), (Some(9), true));
        let new = fence(all, "a", 1);
        assert_eq!(fenced_commit(all, (1, 1), new, 11), Some(11));
    }

    #[test]
    fn only_old_fences_without_a_commit_are_evicted() {
        let all = &mut Consumers::default();
        let epoch = fence(all, "a", 1);
        fenced_commit(all, (1, 1), epoch, 9);
        for n in 0..FENCES_MAX {
            fence(all, &n.to_string(), 1);
        }
        assert_eq!(["a", "0", "30000"].map(|name| all.fences.get(id_of(name)).token), [1, 0, 1]);
        let is_evicted = |n: &usize| all.fences.get(id_of(&n.to_string())).token == 0;
        assert!((0..FENCES_MAX).filter(is_evicted).eq(0..FENCES_MAX / 2 - 1), "released agents evict exactly these");
    }

    #[test]
    fn index_lists_the_named_consumers_in_order() {
        let mut all = Consumers::default();
        for name in ["c", "unnamed"] {
            all.recorded(ConsumerCommit { id: id_of(name), token: 1, position: 0, number: 0 });
        }
        for (claim, name) in (1..).zip(["d", "b", "a", "c", "b"]) {
            all.command(open(name, claim), 0, 0);
        }
        all.command(ConsumerRequest::Drop { name: "d".into() }, 0, 0);
        let listed = |from| all.starting_at(from).map(|it| &*it.name).collect::<String>();
        assert_eq!(["", "b", "b\0", "d"].map(listed), ["abc", "bc", "c", ""]);
        assert_eq!(all.names.len(), 3);
    }

    #[test]
    fn uses_are_saved_only_once_they_are_measured() {
        for (measured_since_us, items) in [(None, 0), (Some(1), 2)] {
            let mut all = Consumers { measured_since_us, ..Consumers::default() };
            all.command(open("a", 1), 100, 2);
            all.command(commit(100, 9, true), 101, 7);
            assert_eq!(all.uses().count(), items);
            let mut loaded = Consumers::default();
            all.save(&mut |item| loaded.load(item).ok_or(())).unwrap();
            sections::ExtraSection::<0x8015>::save(&all, &mut |item| {
                sections::ExtraSection::<0x8015>::load(&mut loaded, item).ok_or(())
            })
            .unwrap();
            assert_eq!(loaded, all);
        }
    }

    #[test]
    fn consumer_count_is_bounded() {
        let mut all = Consumers::default();
        for n in 0..=CONSUMERS_MAX {
            all.command(open(&n.to_string(), 1), n as i64, 0);
        }
        assert_eq!(all.len(), CONSUMERS_MAX);
    }
}
