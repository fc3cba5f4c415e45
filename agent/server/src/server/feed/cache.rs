//! The newest entries of a log, sorted into groups: one for each stream that has readers, and one for all streams.

use crate::server::tail_frame::{FRAME_BYTES, Frame, FrameBuilder, TailFilter, batch_of, records_of};
use quorate_node::node::Published;
use quorate_protocol::record::outline_at;
use quorate_raft::wal::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The limits on the entries that are held. A reader that keeps up takes an entry within milliseconds. The newest
/// entry is held even if it is larger.
pub(super) const BYTES_MAX: usize = 8 << 20;
pub(super) const AGE_MAX: Duration = Duration::from_secs(2);
/// What an entry counts against `BYTES_MAX` for each group that holds it.
const PART_BYTES: usize = 256;

/// Identifies a group. Later groups have higher ids.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupId(u64);

#[derive(Debug, Default)]
pub(super) struct Cache {
    groups: BTreeMap<GroupId, Group>,
    by_stream: HashMap<Box<str>, GroupId>,
    of_all_streams: Option<GroupId>,
    last_id: GroupId,
    /// The entries that some group holds, oldest first.
    held: VecDeque<Held>,
    bytes: usize,
}

#[derive(Debug)]
struct Held {
    groups: Vec<GroupId>,
    bytes: usize,
    since: Instant,
}

/// The readers of one stream or of all, and their entries.
#[derive(Debug)]
pub(super) struct Group {
    stream: Option<Box<str>>,
    readers: usize,
    /// When the last reader left. The group lasts a little longer, because a client that polls is about to return.
    left_at: Instant,
    notifier: Arc<Notify>,
    /// `parts` has all records of the group from this offset on.
    from: u64,
    parts: VecDeque<Arc<Part>>,
    shared: Option<Box<SharedFrame>>,
}

/// A group's share of one entry.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) entry: Entry,
    /// The records of the group's stream: their number in the entry, and their location in its batch. With these, an
    /// entry of many streams is not searched once for each. Empty in the group of all streams.
    records: Vec<(u32, u32)>,
    /// The size of the group's records.
    bytes: usize,
}

/// The frame that a reader has built last. Others with the same filter and position send the same bytes.
#[derive(Debug)]
pub(super) struct SharedFrame {
    pub(super) filter: TailFilter,
    pub(super) offsets: Range<u64>,
    pub(super) published: Arc<Published>,
    pub(super) frame: Frame,
}

impl Part {
    pub(super) fn add_to(&self, frame: &mut FrameBuilder<'_>) {
        let entry = &self.entry;
        if self.records.is_empty() {
            return frame.add(entry, records_of(entry, None));
        }
        let record = |&(number, at): &(u32, u32)| {
            Some((entry.header().base_offset + u64::from(number), outline_at(batch_of(entry), at as usize).ok()?))
        };
        frame.add(entry, self.records.iter().filter_map(record));
    }
}

impl Group {
    pub(super) fn readers(&self) -> usize {
        self.readers
    }

    fn parts_from(&self, offset: u64) -> impl Iterator<Item = &Arc<Part>> {
        self.parts.range(self.parts.partition_point(|part| part.entry.header().next_offset() <= offset)..)
    }

    /// Advances `offset` to the group's next entry, if there is one. Returns `None` if the group starts later.
    pub(super) fn skip_from(&self, offset: u64) -> Option<u64> {
        let next_entry = || self.parts_from(offset).next().map_or(0, |part| part.entry.header().base_offset);
        (offset >= self.from).then(|| offset.max(next_entry()))
    }

    /// Returns about a frame's worth of the parts in `offsets`, and the offset up to which there are no others.
    pub(super) fn parts(&self, offsets: &Range<u64>, readable: u64) -> (Vec<Arc<Part>>, u64) {
        let mut parts = Vec::new();
        let mut bytes = 0;
        for part in self.parts_from(offsets.start) {
            let first = part.entry.header().base_offset;
            if bytes >= FRAME_BYTES || first >= offsets.end {
                return (parts, first.min(offsets.end));
            }
            bytes += part.bytes;
            parts.push(Arc::clone(part));
        }
        (parts, readable.max(offsets.start).min(offsets.end))
    }

    pub(super) fn shared_frame(
        &self,
        filter: &TailFilter,
        offsets: &Range<u64>,
        published: &Arc<Published>,
    ) -> Option<Frame> {
        let shared = self.shared.as_ref()?;
        let is_current = Arc::ptr_eq(&shared.published, published) && shared.offsets == *offsets;
        (is_current && shared.filter.is_same(filter)).then(|| shared.frame.clone())
    }
}

impl Cache {
    pub(super) fn has_groups(&self) -> bool {
        !self.groups.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Returns a group that has a reader.
    pub(super) fn group(&self, id: GroupId) -> &Group {
        &self.groups[&id]
    }

    /// Adds a reader to the group of `stream`. A new group starts at the offset `readable`.
    pub(super) fn join(&mut self, stream: Option<&str>, readable: u64) -> (GroupId, Arc<Notify>) {
        self.last_id.0 += 1;
        let id = match stream {
            Some(stream) => *self.by_stream.entry(stream.into()).or_insert(self.last_id),
            None => *self.of_all_streams.get_or_insert(self.last_id),
        };
        let group = self.groups.entry(id).or_insert_with(|| Group {
            stream: stream.map(Into::into),
            readers: 0,
            left_at: Instant::now(),
            notifier: Arc::default(),
            from: readable,
            parts: VecDeque::new(),
            shared: None,
        });
        group.readers += 1;
        (id, Arc::clone(&group.notifier))
    }

    pub(super) fn leave(&mut self, id: GroupId) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        group.readers -= 1;
        if group.readers == 0 {
            group.left_at = Instant::now();
            if group.parts.is_empty() {
                self.remove(id);
            }
        }
    }

    fn remove(&mut self, id: GroupId) {
        match self.groups.remove(&id).map(|group| group.stream) {
            Some(Some(stream)) => drop(self.by_stream.remove(&stream)),
            Some(None) => self.of_all_streams = None,
            None => {}
        }
    }

    pub(super) fn share(&mut self, id: GroupId, frame: SharedFrame) {
        // The frame is dropped with the group's last entry, so the group must still have one.
        if let Some(group) = self.groups.get_mut(&id).filter(|group| !group.parts.is_empty()) {
            group.shared = Some(Box::new(frame));
        }
    }

    /// Adds the next entry to the groups that it concerns, and their notifiers to `woken`.
    pub(super) fn add(&mut self, entry: &Entry, now: Instant, woken: &mut Vec<Arc<Notify>>) {
        let mut held = Held { groups: Vec::new(), bytes: entry.bytes().len(), since: now };
        for (id, part) in self.split(entry) {
            let Some(group) = self.groups.get_mut(&id) else { continue };
            held.groups.push(id);
            held.bytes += PART_BYTES + size_of_val(part.records.as_slice());
            group.parts.push_back(Arc::new(part));
            woken.push(Arc::clone(&group.notifier));
        }
        if !held.groups.is_empty() {
            self.bytes += held.bytes;
            self.held.push_back(held);
            self.evict(now);
        }
    }

    /// Returns the parts of `entry` for the existing groups.
    fn split(&self, entry: &Entry) -> BTreeMap<GroupId, Part> {
        let part = |bytes| Part { entry: entry.clone(), records: Vec::new(), bytes };
        let mut parts = BTreeMap::from_iter(self.of_all_streams.map(|id| (id, part(entry.bytes().len()))));
        if self.by_stream.is_empty() {
            return parts;
        }
        // Consecutive records usually have the same stream.
        let mut previous = ("", None);
        for (number, (_, outline)) in (0..).zip(records_of(entry, None)) {
            if outline.stream != previous.0 {
                previous = (outline.stream, self.by_stream.get(outline.stream));
            }
            if let Some(id) = previous.1 {
                let part = parts.entry(*id).or_insert_with(|| part(0));
                part.records.push((number, outline.seq_at as u32));
                part.bytes += outline.len();
            }
        }
        parts
    }

    /// Drops the entries that exceed the limits, and the groups that are no longer used.
    pub(super) fn evict(&mut self, now: Instant) {
        while let Some(oldest) = self.held.front()
            && (self.bytes > BYTES_MAX && self.held.len() > 1 || now >= oldest.since + AGE_MAX)
            && let Some(Held { groups, bytes, .. }) = self.held.pop_front()
        {
            self.bytes -= bytes;
            for id in groups {
                let Some(group) = self.groups.get_mut(&id) else { continue };
                let part = group.parts.pop_front().expect("a group has a part of each entry that it holds");
                group.from = part.entry.header().next_offset();
                if group.parts.is_empty() {
                    group.parts = VecDeque::new();
                    group.shared = None;
                }
                if group.readers == 0 && (group.parts.is_empty() || now >= group.left_at + AGE_MAX) {
                    self.remove(id);
                }
            }
        }
    }

    /// Drops all entries, because some before the offset `readable` are missing. Adds all notifiers to `woken`.
    pub(super) fn restart_at(&mut self, readable: u64, woken: &mut Vec<Arc<Notify>>) {
        self.evict(Instant::now() + AGE_MAX);
        for group in self.groups.values_mut() {
            group.from = readable;
            woken.push(Arc::clone(&group.notifier));
        }
    }

    /// Adds the notifiers of about `readers_max` readers to `woken`, from the group `first` on. Returns the next group.
    ///
    /// Groups that were created together often share a connection. In this order, their frames share packets.
    pub(super) fn notifiers_from(
        &self,
        first: GroupId,
        readers_max: usize,
        woken: &mut Vec<Arc<Notify>>,
    ) -> Option<GroupId> {
        let mut readers = 0;
        for (id, group) in self.groups.range(first..) {
            if readers >= readers_max {
                return Some(*id);
            }
            readers += group.readers;
            woken.push(Arc::clone(&group.notifier));
        }
        None
    }
}
