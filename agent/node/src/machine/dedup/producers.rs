//! The state of producers, which are named writers whose records are appended exactly once. For each name, the state
//! holds the current owner and the number of records appended.
//!
//! A retry is answered with the position of the original append. From feature level 11 on, the state has the positions
//! of a producer's last five appends, which is how many a Kafka client has in flight. Below, it has only the last.
//!
//! The deduplication headers in a producer's records contain the producer's whole state except its name. Producers
//! therefore keep working after a restore from a backup that contains only records.

use super::super::cow_map::CowMap;
use super::super::sections;
use super::append_position::AppendPosition;
use super::epoch::Epoch;
use super::last_used::{Among, LastUsed};
use crate::machine::old_levels;
use quorate_protocol::api::progress::{ProducerState, Progress, StoredProgress};
use quorate_protocol::append_options::OpenProducerResponse;
use quorate_protocol::codec;
use quorate_protocol::retention::DedupRetention;
use quorate_raft::mutant;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

/// The maximum number of tracked producers. The least recently used one is evicted first.
const PRODUCERS_MAX: usize = DedupRetention::PRODUCERS_MAX as usize;

/// The state that feature level 11 adds to a producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Extension {
    /// The positions of the current owner's appends before its last one, newest first.
    earlier: [Option<AppendPosition>; 4],
    /// The producer's epoch, while it is the newest of its series. Epoch 0 fences nothing, and is not stored.
    epoch: Option<Epoch>,
}

/// The replicated state of one producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Producer {
    /// The hash of the client name and the producer name.
    id: u128,
    token: u64,
    /// The random id of the request with which the owner opened the producer. A retry of that request is recognized by
    /// this id.
    claim: u64,
    /// The number of records appended under this name, including those of previous owners.
    appended: u64,
    /// The producer's record count before the current owner's last append, and the position of that append.
    last: Option<(u64, AppendPosition)>,
    /// When the producer was last active, in seconds on a clock that advances only while the log has a leader.
    used_s: u32,
    /// How far the producer has read its input. This field is saved as a separate checkpoint item. The serialized form
    /// of this struct cannot change, because earlier releases read it.
    #[serde(skip)]
    stored: Option<StoredProgress>,
    /// Saved in a checkpoint section of its own.
    #[serde(skip)]
    extension: Extension,
}

impl Producer {
    pub(crate) fn claim(&self) -> u64 {
        self.claim
    }

    pub(crate) fn opened(&self) -> OpenProducerResponse {
        OpenProducerResponse::new(self.token, self.appended)
    }

    /// Returns whether the producer has been idle long enough to be evicted.
    pub(crate) fn is_expired(&self, memory: DedupRetention, now_s: u32) -> bool {
        now_s.saturating_sub(self.used_s) >= memory.producer_s
    }

    pub(crate) fn state(&self) -> ProducerState {
        ProducerState { appended: self.appended, stored: self.stored }
    }

    /// Returns the position of the recent append before which the producer had appended exactly `at` records.
    pub(crate) fn position_of(&self, at: u64) -> Option<&AppendPosition> {
        let ((_, last), mut before) = (self.last.as_ref()?, self.appended);
        let found = [last].into_iter().chain(self.extension.earlier.iter().flatten()).find(|position| {
            before = before.saturating_sub(position.count.into());
            before == at
        });
        found.map(|position| if mutant!(RecentBatchOffsetsWrong) { last } else { position })
    }

    /// Returns the part of the extension that outlasts the current owner.
    fn inherited(&self) -> Extension {
        Extension { epoch: self.extension.epoch, ..Extension::default() }
    }
}

/// The bounded table of producers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    all: CowMap<u128, Producer>,
    last_used: LastUsed,
    /// The most recently issued fencing token.
    newest_token: u64,
    /// The id of each producer that stores an epoch, by the epoch's series.
    newest_epochs: CowMap<u128, u128>,
}

impl Producers {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Producer> {
        self.all.iter().map(|(_, producer)| producer)
    }

    /// Returns the id and input progress of each producer that has stored progress.
    pub(super) fn progress(&self) -> impl Iterator<Item = (u128, StoredProgress)> {
        self.iter().filter_map(|producer| Some((producer.id, producer.stored?)))
    }

    pub(crate) fn newest_token(&self) -> u64 {
        self.newest_token
    }

    pub(super) fn set_newest_token(&mut self, token: u64) {
        self.newest_token = token;
    }

    pub(crate) fn get(&self, id: u128) -> Option<&Producer> {
        self.all.get(&id)
    }

    /// Returns the number of producers of the client or team that `id` belongs to, including expired ones.
    pub(crate) fn stored_for(&self, id: u128) -> usize {
        self.last_used.count_since(Among::ClientOf(id), 0)
    }

    /// Returns the number of producers that cannot be evicted when the lease clock is at `now_s`.
    pub(crate) fn unexpired(&self, memory: DedupRetention, now_s: u32) -> usize {
        self.unexpired_among(Among::All, memory, now_s)
    }

    /// Like [`unexpired`](Self::unexpired), for the client or team that `id` belongs to.
    pub(crate) fn unexpired_for(&self, id: u128, memory: DedupRetention, now_s: u32) -> usize {
        self.unexpired_among(Among::ClientOf(id), memory, now_s)
    }

    fn unexpired_among(&self, among: Among, memory: DedupRetention, now_s: u32) -> usize {
        let Some(idle_max_s) = memory.producer_s.checked_sub(1) else { return 0 };
        self.last_used.count_since(among, now_s.saturating_sub(idle_max_s))
    }

    /// Returns how many producers can be opened without evicting one too early, when the lease clock is at `now_s`.
    pub(crate) fn free_slots(&self, memory: DedupRetention, now_s: u32) -> usize {
        // The table does not shrink when its limit is lowered.
        self.len().max(memory.producers as usize) - self.unexpired(memory, now_s)
    }

    /// Returns the least recently used producer, if it has been idle long enough to be evicted.
    fn expired(&self, memory: DedupRetention, now_s: u32) -> Option<u128> {
        self.least_recently_used().filter(|oldest| oldest.is_expired(memory, now_s)).map(|oldest| oldest.id)
    }

    /// Evicts an expired producer if `id` is new and the table is full.
    pub(super) fn evict_if_full(&mut self, id: u128, memory: DedupRetention, now_s: u32) {
        if self.get(id).is_none()
            && self.len() >= memory.producers as usize
            && let Some(expired) = self.expired(memory, now_s)
        {
            self.evict(expired);
        }
    }

    fn evict(&mut self, id: u128) {
        let Some(evicted) = self.all.remove(&id) else { return };
        self.last_used.remove(id, evicted.used_s);
        if let Some(epoch) = evicted.extension.epoch {
            self.newest_epochs.remove(&epoch.series);
        }
    }

    /// Compares `epoch` with the newest one that was opened in its series.
    pub(crate) fn compare_epoch(&self, epoch: Epoch) -> Ordering {
        let newest = self.newest_epochs.get(&epoch.series).and_then(|id| self.get(*id)?.extension.epoch);
        // A negative number counts as 0, so that only an epoch that was opened fences it.
        match epoch.number.max(0).cmp(&newest.map_or(0, |newest| newest.number)) {
            Ordering::Less if mutant!(OlderEpochAccepted) => Ordering::Equal,
            order => order,
        }
    }

    /// Makes `epoch`, which the open producer `id` represents, the newest of its series, unless there is a newer one.
    pub(super) fn raise_epoch(&mut self, id: u128, epoch: Epoch) {
        if self.compare_epoch(epoch).is_le() {
            return;
        }
        if let Some(older) = self.newest_epochs.remove(&epoch.series).and_then(|id| self.all.get_mut(&id)) {
            older.extension.epoch = None;
        }
        if let Some(producer) = self.all.get_mut(&id) {
            producer.extension.epoch = Some(epoch);
            self.newest_epochs.set::<u128>(epoch.series, id);
        }
    }

    /// Invalidates all fencing tokens but keeps the record counts. Used after a restore from a backup, because the
    /// restored log may lack appends that were acknowledged to the producers' owners.
    pub fn invalidate_tokens(&mut self) {
        for producer in self.clone().iter() {
            self.put(Producer { token: 0, claim: 0, last: None, extension: producer.inherited(), ..*producer });
        }
    }

    fn least_recently_used(&self) -> Option<&Producer> {
        self.get(self.last_used.oldest()?)
    }

    /// Opens a producer with a new fencing token, which locks out the previous owner.
    pub(super) fn open(&mut self, id: u128, claim: u64, time: i64, now_s: u32) {
        // The leader may propose a request again before it has applied the first copy.
        if self.get(id).is_some_and(|before| before.claim == claim) {
            return;
        }
        let ProducerState { appended, stored } = self.get(id).map(Producer::state).unwrap_or_default();
        // Fencing tokens derive from the log entry's timestamp, which increases from entry to entry even across a
        // restore from a backup.
        self.newest_token = u64::try_from(time).unwrap_or(0).max(self.newest_token + 1);
        let (token, extension) = (self.newest_token, self.get(id).map(Producer::inherited).unwrap_or_default());
        self.put(Producer { id, token, claim, appended, last: None, used_s: now_s, stored, extension });
    }

    fn put(&mut self, producer: Producer) {
        let used_before = self.get(producer.id).map(|before| before.used_s);
        if used_before.is_none()
            && self.len() >= PRODUCERS_MAX
            && let Some(id) = self.least_recently_used().map(|oldest| oldest.id)
        {
            self.evict(id);
        }
        if used_before != Some(producer.used_s) {
            if let Some(used_s) = used_before {
                self.last_used.remove(producer.id, used_s);
            }
            self.last_used.insert(producer.id, producer.used_s);
        }
        self.all.set::<u128>(producer.id, producer);
    }

    /// Accounts for lost appends, after which the producer `id` had appended `at` records.
    pub(crate) fn skip_to(&mut self, id: u128, at: u64) {
        if let Some(known) = self.get(id).filter(|known| known.appended < at).copied() {
            self.put(Producer { appended: at, last: None, extension: known.inherited(), ..known });
        }
    }

    /// Records a committed append of a producer, in a log at the feature level `level`.
    pub(super) fn appended(
        &mut self,
        (id, token, at): (u128, u64, u64),
        position: AppendPosition,
        progress: Option<Progress>,
        now_s: u32,
        level: u32,
    ) -> Result<(), String> {
        let known = self.all.get(&id);
        if let Some(Producer { token: its, appended, .. }) = known
            && (*its > token || *its == token && *appended != at)
        {
            return Err(format!(
                "an append of a producer has token {token} and follows {at} records, not {its} and {appended}"
            ));
        }
        // This log may have been restored from a backup that contains only records. The request that opened the
        // producer may then be missing.
        let owned = known.filter(|known| known.token == token);
        let claim = owned.map_or(0, |known| known.claim);
        let mut extension = known.map(Producer::inherited).unwrap_or_default();
        if let Some(owned) = owned.filter(|_| old_levels::has_fencing(level)) {
            let [second, third, fourth, _] = owned.extension.earlier;
            extension.earlier = [owned.last.map(|(_, position)| position), second, third, fourth];
        }
        self.newest_token = self.newest_token.max(token);
        let appended = at + u64::from(position.count);
        // The stored progress includes a hash of the producer's input so far. If an append reports no progress, clear
        // the stored progress, because that hash does not cover the new records.
        let before = known.filter(|_| at > 0).and_then(|known| known.stored);
        let first_offset = before.map_or(position.first, |before| before.first_offset);
        let stored = progress.map(|progress| StoredProgress { progress, first_offset });
        self.put(Producer { id, token, claim, appended, last: Some((at, position)), used_s: now_s, stored, extension });
        Ok(())
    }

    pub(super) fn load(&mut self, producer: Producer) -> Option<()> {
        if self.get(producer.id).is_some() || producer.token > self.newest_token || self.len() >= PRODUCERS_MAX {
            return None;
        }
        self.put(producer);
        Some(())
    }

    fn extended(&self) -> impl Iterator<Item = &Producer> {
        self.iter().filter(|producer| producer.extension != Extension::default())
    }
}

/// How far each producer has read its input, for those that report it. An item is a producer's id and its progress.
impl sections::ExtraSection<0x8008> for Producers {
    fn items(&self) -> usize {
        self.progress().count()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.progress().try_for_each(|item| sink(&codec::encode(&item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        let (id, stored): (u128, StoredProgress) = codec::decode(item, "progress of a producer").ok()?;
        let producer = *self.get(id).filter(|producer| producer.stored.is_none())?;
        self.put(Producer { stored: Some(stored), ..producer });
        Some(())
    }
}

/// The state that feature level 11 adds. An item is a producer's id and its [`Extension`].
impl sections::ExtraSection<0x800F> for Producers {
    fn items(&self) -> usize {
        self.extended().count()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.extended().try_for_each(|producer| sink(&codec::encode(&(producer.id, producer.extension))))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        let (id, Extension { earlier, epoch }): (u128, _) = codec::decode(item, "extension of a producer").ok()?;
        self.all.get_mut(&id).filter(|producer| producer.extension == Extension::default())?.extension.earlier =
            earlier;
        if let Some(epoch) = epoch {
            self.raise_epoch(id, epoch);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use quorate_protocol::levels::LEVEL_MIN;

    const POSITION: AppendPosition = AppendPosition { first: 7, count: 2, term: 1, time: 0, lamport: 0 };

    #[test]
    fn new_producer_owner_resumes_count_and_fences_old_owner() {
        let mut all = Producers::default();
        all.open(5, 1, 1_000, 0);
        assert_eq!(all.get(5).unwrap().opened(), OpenProducerResponse::new(1_000, 0));
        all.appended((5, 1_000, 0), POSITION, None, 5, LEVEL_MIN).unwrap();
        assert!(all.appended((5, 1_000, 0), POSITION, None, 5, LEVEL_MIN).is_err(), "the same one again");
        assert_eq!(all.get(5).unwrap().position_of(0), Some(&POSITION));
        // Reopen the producer with an earlier entry timestamp. The fencing token must still increase.
        all.open(5, 2, 900, 0);
        let second = all.get(5).unwrap();
        assert_eq!((second.opened(), second.claim()), (OpenProducerResponse::new(1_001, 2), 2));
        assert!(all.appended((5, 1_000, 2), POSITION, None, 5, LEVEL_MIN).is_err() && all.get(6).is_none());
    }

    #[test]
    fn input_progress_survives_owner_change_and_is_cleared_by_append_without_progress() {
        let mut all = Producers::default();
        let stored = |all: &Producers| all.get(5).unwrap().state().stored;
        let [early, late] = [2, 4].map(|lines| Progress { lines, hash: lines.into() });
        all.appended((5, 1_000, 0), POSITION, Some(early), 5, LEVEL_MIN).unwrap();
        all.open(5, 1, 2_000, 5);
        assert_eq!(stored(&all), Some(StoredProgress { progress: early, first_offset: 7 }));
        all.appended((5, 2_000, 2), AppendPosition { first: 30, ..POSITION }, Some(late), 5, LEVEL_MIN).unwrap();
        assert_eq!(stored(&all), Some(StoredProgress { progress: late, first_offset: 7 }));
        all.appended((5, 2_000, 4), POSITION, None, 5, LEVEL_MIN).unwrap();
        assert_eq!(stored(&all), None);
    }

    #[test]
    fn producer_state_is_recovered_from_records_alone() {
        let mut all = Producers::default();
        all.appended((5, 1_000, 10), POSITION, None, 5, LEVEL_MIN).unwrap();
        assert_eq!(all.get(5).unwrap().opened(), OpenProducerResponse::new(1_000, 12));
        // The first append comes from a new owner that has taken over the name. The second comes after the producer was
        // evicted, so its record count restarts from zero.
        all.appended((5, 2_000, 12), POSITION, None, 5, LEVEL_MIN).unwrap();
        all.appended((5, 3_000, 0), POSITION, None, 5, LEVEL_MIN).unwrap();
        all.open(6, 1, 0, 0);
        assert_eq!(all.get(6).unwrap().opened(), OpenProducerResponse::new(3_001, 0));
        let mut loaded = Producers::default();
        loaded.set_newest_token(all.newest_token());
        assert!(all.iter().all(|producer| loaded.load(*producer).is_some()));
    }

    #[test]
    fn full_table_evicts_lru_producer_only_after_one_day() {
        let mut all = Producers::default();
        for id in 0..PRODUCERS_MAX as u32 {
            if id % 1024 == 1023 {
                assert_eq!(all.free_slots(DedupRetention::default(), 0), PRODUCERS_MAX - id as usize);
            }
            all.open(id.into(), 1, 1, id);
        }
        assert_eq!([86_399, 86_400].map(|now_s| all.free_slots(DedupRetention::default(), now_s)), [0, 1]);
        all.appended((0, 1, 0), POSITION, None, u32::MAX, LEVEL_MIN).unwrap();
        all.open(PRODUCERS_MAX as u128, 1, 1, 0);
        assert_eq!(all.len(), PRODUCERS_MAX);
        assert!(all.get(0).is_some() && all.get(1).is_none());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Released agents scan the table, and all members must evict the same producer.
        #[test]
        fn index_agrees_with_a_scan_of_the_table(
            steps in prop::collection::vec((0..8u32, 0..3u128, 0..30u128, 0..4u32), 0..200)
        ) {
            let mut all = Producers::default();
            let mut memory = DedupRetention::default();
            for (n, (step, client, name, jitter)) in (1..).zip(steps) {
                let id = (client * 0x7fff_ffff) << 96 | (name * 77);
                let now_s = 250 + n / 8 + jitter;
                let rows: Vec<Producer> = all.iter().copied().collect();
                let oldest = rows.iter().min_by_key(|producer| (producer.used_s, producer.id));
                let expired = oldest.filter(|oldest| oldest.is_expired(memory, now_s)).map(|oldest| oldest.id);
                prop_assert_eq!((all.least_recently_used(), all.expired(memory, now_s)), (oldest, expired));
                let has_capacity = rows.len() < memory.producers as usize || expired.is_some();
                prop_assert_eq!(all.free_slots(memory, now_s) > 0, has_capacity);
                let unexpired = || rows.iter().filter(|producer| !producer.is_expired(memory, now_s));
                let is_own = |producer: &&Producer| producer.id >> 96 == id >> 96;
                prop_assert_eq!(all.unexpired(memory, now_s), unexpired().count());
                prop_assert_eq!(all.unexpired_for(id, memory, now_s), unexpired().filter(is_own).count());
                prop_assert_eq!(all.stored_for(id), rows.iter().filter(is_own).count());
                match step {
                    0 => (memory.producers, memory.producer_s) = (1 + name as u32, 3 * jitter),
                    1 => all.appended((id, all.newest_token + 1, 0), POSITION, None, now_s, LEVEL_MIN).unwrap(),
                    _ => {
                        all.evict_if_full(id, memory, now_s);
                        all.open(id, n.into(), 0, now_s);
                    }
                }
            }
            let mut loaded = Producers { newest_token: all.newest_token, ..Producers::default() };
            all.iter().for_each(|producer| loaded.load(*producer).unwrap());
            prop_assert!(loaded == all);
        }
    }
}
