//! Internal commands: replicated decisions, such as retention holds and consumer commits, stored in log entries that
//! contain no user records.
//!
//! Clients never receive these entries. One entry can carry many commands. It also carries the lease clock: the total
//! time during which the log had a leader.
//!
//! ```text
//! 0  u8   version = 1
//! 1  u8   3 x 0
//! 4  u32  number of commands
//! 8  u64  lease clock, in microseconds
//! 16 commands: u16 kind, u16 zero, u32 length, then MessagePack
//! ```
//!
//! A command of kind 6 carries the offset commits of thousands of consumers, so it uses a fixed layout instead of
//! MessagePack. Each commit is:
//!
//! ```text
//! 0  u128 hash of the consumer's name
//! 16 u64  token, 24 u64 position, 32 u64 sequence number in its stream
//! 40 u8   1 if the owner releases its lease
//! ```
//!
//! A command of kind 13 carries the commits that only renew a lease. Each is:
//!
//! ```text
//! 0  u16  lowest bits of the hash of the consumer's name
//! 2  u64  token
//! ```
//!
//! An entry of a compacted shard's base has two commands. The first has the kind 15, and holds records in the encoding
//! of `wire::found`. The second is the step that describes them.

use super::round_step::{Carry, RoundStep};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_protocol::append_options::OpenProducerRequest;
use quorate_protocol::codec;
use quorate_protocol::consumers::ConsumerRequest;
use quorate_protocol::record::dedup_header::ConsumerCommit;
use quorate_protocol::retention::{DedupRetention, Policy};
use quorate_raft::wal::{ENTRY_HEADER_BYTES, Entry, EntryHeader, EntryKind};
use quorate_raft::{LogIndex, Position, Term, Wall};
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;
const HEAD_BYTES: usize = 16;
const REQUEST_HEAD_BYTES: usize = 8;
/// The maximum number of commands in one entry.
pub const REQUESTS_MAX: usize = 1024;

const HOLD: u16 = 1;
const RELEASE: u16 = 2;
/// The command kinds from `OPEN` to `REMEMBER` require feature level 4 (a cluster-wide format version).
const OPEN: u16 = 3;
const CONSUME: u16 = 4;
const STREAM: u16 = 5;
const COMMITS: u16 = 6;
const REMEMBER: u16 = 7;
/// The command kinds `EXPIRE` and `CLOCK` require feature level 5 (a cluster-wide format version).
const EXPIRE: u16 = 8;
const CLOCK: u16 = 9;
/// The command kind for a client's command to a state machine. The required feature level (cluster-wide format version)
/// depends on that machine.
const MACHINE: u16 = 10;
/// The command kind `CLOCK_REPORT` requires feature level 10.
const CLOCK_REPORT: u16 = 11;
/// The command kind `DELETION_REPORT` requires feature level 11.
const DELETION_REPORT: u16 = 12;
/// The command kinds from `RENEWALS` to `CARRIED` require feature level 12.
const RENEWALS: u16 = 13;
const ROUND: u16 = 14;
const CARRIED: u16 = 15;
/// The command kind `SEGMENT_END` requires feature level 13.
const SEGMENT_END: u16 = 16;
const COMMIT_BYTES: usize = 41;
const RENEWAL_BYTES: usize = 10;

/// A replicated command that changes internal state instead of appending user records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InternalCommand {
    /// Places a retention hold. Until the hold expires, retention does not delete the records at or after the hold's
    /// offset.
    Hold(Hold),
    /// Releases the retention hold with this name.
    Release(String),
    /// Opens a producer (a named writer). The client becomes the owner of the producer's name.
    Open(OpenProducerRequest),
    /// Opens, updates or drops a consumer.
    Consume(ConsumerRequest),
    /// Sets the retention policy of one stream.
    Stream(StreamRetention),
    /// Commits the offsets of many consumers.
    Commits(Vec<Committed>),
    /// Sets the deduplication window and limits for idempotent appends.
    Remember(DedupRetention),
    /// Deletes the records before this offset, as the retention policy requires. This command does not trigger a
    /// checkpoint. Records can also be deleted by a checkpoint marker, a log entry at which every member does take a
    /// checkpoint.
    Expire(u64),
    /// Records the current time for the age limits of per-stream retention policies, in microseconds since the Unix
    /// epoch.
    Clock(i64),
    /// A client's command for a state machine.
    Machine(MachineCommand),
    /// Records what the leader has observed of the voters' clocks.
    ClockReport(ClockReport),
    /// Records which streams have lost records to trims.
    DeletionReport(DeletionReport),
    /// Renews the leases of many consumers.
    Renewals(Vec<Renewal>),
    /// Advances the compaction of a shard.
    Round(RoundStep),
    /// Adds a trim point between two checkpoint markers.
    SegmentEnd(SegmentEnd),
}

/// A position between two earlier entries, at which a member's segment ends. All records before it are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentEnd {
    /// The entry before the position, and its chain hash.
    pub(crate) before: Position,
    pub(crate) before_chain: u64,
    pub(crate) next_offset: u64,
    /// The term, the chain hash and the timestamp of the entry after the position.
    pub(crate) term: Term,
    pub(crate) chain: u64,
    pub(crate) time: Wall,
}

impl SegmentEnd {
    pub(crate) fn between(last: &EntryHeader, next: &EntryHeader) -> Self {
        Self {
            before: last.position(),
            before_chain: last.chain,
            next_offset: last.next_offset(),
            term: next.term,
            chain: next.chain,
            time: next.time,
        }
    }
}

/// A step of the voters' clocks, or a change in the accuracy of timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReport {
    /// How much further the clocks have moved than time has passed, since the last report.
    pub(crate) step_us: i64,
    /// The first timestamp that is not the time at which its entry was written. `None` if timestamps are accurate from
    /// this entry on.
    pub(crate) inaccurate_from: Option<i64>,
    /// Whether the leader has watched the clocks since before the last report.
    pub(crate) is_continuous: bool,
}

/// The last deleted records of some streams.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionReport {
    /// Streams, each with the offset after its last deleted record.
    pub(crate) ends: Vec<(Box<str>, u64)>,
    /// This report and the earlier ones cover all deleted records before this offset.
    pub(crate) until: u64,
}

/// An encoded command, and the id of the state machine that applies it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineCommand {
    /// The `Protocol::ID` of the state machine that applies the command.
    pub machine: u16,
    /// The name in the client's certificate. Empty for a command of the leader.
    pub(crate) client: String,
    #[serde(with = "serde_bytes")]
    pub(crate) body: Vec<u8>,
}

/// An offset commit of one consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    pub(crate) consumer_commit: ConsumerCommit,
    /// Whether the owner also releases its lease.
    pub(crate) releases: bool,
}

fn encode_commits(commits: &[Committed]) -> Vec<u8> {
    let mut out = Vec::with_capacity(commits.len() * COMMIT_BYTES);
    for &Committed { consumer_commit: ConsumerCommit { id, token, position, number }, releases } in commits {
        out.put_u128_le(id);
        [token, position, number].into_iter().for_each(|field| out.put_u64_le(field));
        out.put_u8(releases.into());
    }
    out
}

fn decode_commits(body: &[u8]) -> Option<Vec<Committed>> {
    let one = |mut bytes: &[u8]| {
        let (id, token) = (bytes.get_u128_le(), bytes.get_u64_le());
        let consumer_commit = ConsumerCommit { id, token, position: bytes.get_u64_le(), number: bytes.get_u64_le() };
        Committed { consumer_commit, releases: bytes.get_u8() != 0 }
    };
    let (commits, rest) = body.as_chunks::<COMMIT_BYTES>();
    rest.is_empty().then(|| commits.iter().map(|bytes| one(bytes)).collect())
}

/// A renewal of a consumer's lease. No two consumers have the same token, and a part of the id narrows the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewal {
    pub(super) id_bits: u16,
    pub(super) token: u64,
}

impl Renewal {
    pub(crate) fn of(commit: ConsumerCommit) -> Self {
        Self { id_bits: commit.id as u16, token: commit.token }
    }
}

fn encode_renewals(renewals: &[Renewal]) -> Vec<u8> {
    let mut out = Vec::with_capacity(renewals.len() * RENEWAL_BYTES);
    for renewal in renewals {
        out.put_u16_le(renewal.id_bits);
        out.put_u64_le(renewal.token);
    }
    out
}

fn decode_renewals(body: &[u8]) -> Option<Vec<Renewal>> {
    let one = |mut bytes: &[u8]| Renewal { id_bits: bytes.get_u16_le(), token: bytes.get_u64_le() };
    let (renewals, rest) = body.as_chunks::<RENEWAL_BYTES>();
    rest.is_empty().then(|| renewals.iter().map(|bytes| one(bytes)).collect())
}

/// The retention policy of one stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamRetention {
    /// The name of the stream.
    pub stream: String,
    /// The stream's retention limits. If no limit is set, the stream's existing policy is removed. Size limits do not
    /// apply to streams.
    pub policy: Policy,
}

/// A retention hold, which temporarily protects old records from deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// The name that identifies the hold.
    pub name: String,
    /// The first protected offset.
    pub from: u64,
    /// The expiry of the hold, in microseconds of the lease clock (the total time during which the log had a leader).
    pub until_us: u64,
}

/// Encodes the commands as an entry payload, together with `lease_clock_us`, the total time during which the log had a
/// leader.
///
/// # Panics
/// Panics if there are more than [`REQUESTS_MAX`] commands.
#[must_use]
pub fn encode(lease_clock_us: u64, requests: &[InternalCommand]) -> Bytes {
    encode_after(None, lease_clock_us, requests)
}

/// Encodes an entry of a base.
#[must_use]
pub fn encode_carry(lease_clock_us: u64, carry: Carry, records: &[u8]) -> Bytes {
    encode_after(Some(records), lease_clock_us, &[InternalCommand::Round(RoundStep::Carry(carry))])
}

/// Returns whether `entry` is part of a base.
#[inline]
#[must_use]
pub fn is_carry(entry: &Entry) -> bool {
    let first_kind = || entry.bytes().get(ENTRY_HEADER_BYTES + HEAD_BYTES..)?.first_chunk().copied();
    entry.header().count == 0 && entry.header().kind == EntryKind::Normal && first_kind() == Some(CARRIED.to_le_bytes())
}

/// Returns the description and the records of an entry of a base, or `None` for any other entry.
#[must_use]
pub fn decode_carry(entry: &Entry) -> Option<(Carry, Bytes)> {
    let payload = is_carry(entry).then(|| entry.payload())?;
    let InternalCommand::Round(RoundStep::Carry(carry)) = decode(&payload).ok()?.1.pop()? else { return None };
    let mut records = payload.slice(HEAD_BYTES + REQUEST_HEAD_BYTES - 4..);
    let len = records.get_u32_le();
    Some((carry, records.split_to(len as usize)))
}

/// Returns the payload of `entry` for a copy of its log whose chain hashes were recomputed. Only a trim point contains
/// such hashes. `chain` looks up the new hash of an earlier entry, if the copy has that entry.
///
/// # Errors
/// The errors of `chain`.
pub fn resealed<E>(entry: &Entry, mut chain: impl FnMut(LogIndex) -> Result<Option<u64>, E>) -> Result<Bytes, E> {
    let payload = entry.payload();
    let is_command = entry.header().count == 0 && entry.header().kind == EntryKind::Normal;
    let decoded = is_command.then(|| decode(&payload).ok()).flatten();
    let Some((lease_clock_us, &[InternalCommand::SegmentEnd(end)])) = decoded.as_ref().map(|(us, all)| (*us, &all[..]))
    else {
        return Ok(payload);
    };
    let before_chain = chain(end.before.index)?.unwrap_or(end.before_chain);
    let chain = chain(end.before.index.next())?.unwrap_or(end.chain);
    Ok(encode(lease_clock_us, &[InternalCommand::SegmentEnd(SegmentEnd { before_chain, chain, ..end })]))
}

fn put_command(out: &mut BytesMut, kind: u16, body: &[u8]) {
    out.put_u16_le(kind);
    out.put_u16_le(0);
    out.put_u32_le(body.len() as u32);
    out.put_slice(body);
}

fn encode_after(carried: Option<&[u8]>, lease_clock_us: u64, requests: &[InternalCommand]) -> Bytes {
    assert!(requests.len() <= REQUESTS_MAX, "too many requests for one entry");
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    out.put_bytes(0, 3);
    out.put_u32_le(requests.len() as u32 + u32::from(carried.is_some()));
    out.put_u64_le(lease_clock_us);
    if let Some(records) = carried {
        put_command(&mut out, CARRIED, records);
    }
    for request in requests {
        let (kind, body) = match request {
            InternalCommand::Hold(hold) => (HOLD, codec::encode_named(hold)),
            InternalCommand::Release(name) => (RELEASE, codec::encode_named(name)),
            InternalCommand::Open(opening) => (OPEN, codec::encode_named(opening)),
            InternalCommand::Consume(order) => (CONSUME, codec::encode_named(order)),
            InternalCommand::Stream(retention) => (STREAM, codec::encode_named(retention)),
            InternalCommand::Commits(commits) => (COMMITS, encode_commits(commits)),
            InternalCommand::Renewals(renewals) => (RENEWALS, encode_renewals(renewals)),
            InternalCommand::Remember(memory) => (REMEMBER, codec::encode_named(memory)),
            InternalCommand::Expire(before) => (EXPIRE, codec::encode_named(before)),
            InternalCommand::Clock(time) => (CLOCK, codec::encode_named(time)),
            InternalCommand::Round(step) => (ROUND, codec::encode(step)),
            InternalCommand::SegmentEnd(end) => (SEGMENT_END, codec::encode_named(end)),
            InternalCommand::Machine(command) => (MACHINE, codec::encode(command)),
            InternalCommand::DeletionReport(report) => (DELETION_REPORT, codec::encode_named(report)),
            InternalCommand::ClockReport(report) => (CLOCK_REPORT, codec::encode_named(report)),
        };
        put_command(&mut out, kind, &body);
    }
    out.freeze()
}

/// Returns the lease clock of an entry payload, without decoding its commands.
pub(super) fn lease_clock_us(payload: &[u8]) -> Result<u64, String> {
    let mut field = payload.get(8..HEAD_BYTES).ok_or("an internal command entry cannot be decoded")?;
    Ok(field.get_u64_le())
}

/// Decodes an entry payload into the total time during which the log had a leader, in microseconds, and the commands.
///
/// # Errors
/// Fails if the payload is malformed or was written by a newer release.
pub fn decode(mut payload: &[u8]) -> Result<(u64, Vec<InternalCommand>), String> {
    let broken = || "an internal command entry cannot be decoded".to_owned();
    if payload.len() < HEAD_BYTES {
        return Err(broken());
    }
    let version = payload.get_u8();
    if version != VERSION {
        return Err(format!("an internal command entry has version {version}; upgrade this agent"));
    }
    payload.advance(3);
    let (count, lease_clock_us) = (payload.get_u32_le() as usize, payload.get_u64_le());
    if count > REQUESTS_MAX {
        return Err(broken());
    }
    let mut requests = Vec::with_capacity(count);
    for _ in 0..count {
        if payload.len() < REQUEST_HEAD_BYTES {
            return Err(broken());
        }
        let (kind, _zero, len) = (payload.get_u16_le(), payload.get_u16_le(), payload.get_u32_le() as usize);
        let (body, rest) = payload.split_at_checked(len).ok_or_else(broken)?;
        payload = rest;
        requests.push(match kind {
            HOLD => InternalCommand::Hold(codec::decode(body, "hold").map_err(|e| e.to_string())?),
            RELEASE => InternalCommand::Release(codec::decode(body, "release").map_err(|e| e.to_string())?),
            OPEN => InternalCommand::Open(codec::decode(body, "opening").map_err(|e| e.to_string())?),
            CONSUME => InternalCommand::Consume(codec::decode(body, "order of a consumer").map_err(|e| e.to_string())?),
            STREAM => InternalCommand::Stream(codec::decode(body, "policy of a stream").map_err(|e| e.to_string())?),
            // No state machine needs the records.
            CARRIED => continue,
            ROUND => InternalCommand::Round(codec::decode(body, "step of a round").map_err(|e| e.to_string())?),
            SEGMENT_END => InternalCommand::SegmentEnd(codec::decode(body, "trim point").map_err(|e| e.to_string())?),
            COMMITS => InternalCommand::Commits(decode_commits(body).ok_or_else(broken)?),
            RENEWALS => InternalCommand::Renewals(decode_renewals(body).ok_or_else(broken)?),
            REMEMBER => InternalCommand::Remember(codec::decode(body, "setting").map_err(|e| e.to_string())?),
            EXPIRE => InternalCommand::Expire(codec::decode(body, "first offset").map_err(|e| e.to_string())?),
            CLOCK => InternalCommand::Clock(codec::decode(body, "time").map_err(|e| e.to_string())?),
            MACHINE => InternalCommand::Machine(codec::decode(body, "command").map_err(|e| e.to_string())?),
            DELETION_REPORT => {
                InternalCommand::DeletionReport(codec::decode(body, "deletion report").map_err(|e| e.to_string())?)
            }
            CLOCK_REPORT => {
                InternalCommand::ClockReport(codec::decode(body, "clock report").map_err(|e| e.to_string())?)
            }
            _ => return Err(format!("an internal command has unknown kind {kind}; upgrade this agent")),
        });
    }
    if payload.is_empty() { Ok((lease_clock_us, requests)) } else { Err(broken()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_of_a_log_gets_the_new_hashes_of_a_trim_point() {
        use quorate_raft::wal::{CHAIN_GENESIS, EntryFields};
        let (index, term, time, kind) = (LogIndex(9), Term(1), Wall(1), EntryKind::Normal);
        let fields = EntryFields {
            seed: 1,
            index,
            term,
            kind,
            base_offset: 2,
            count: 0,
            time,
            lamport: 9,
            shard: 0,
            session: 0,
            seq: 0,
        };
        let before = Position { index: LogIndex(4), term };
        let point = |before_chain, chain| {
            encode(
                7,
                &[InternalCommand::SegmentEnd(SegmentEnd { before, before_chain, next_offset: 2, term, chain, time })],
            )
        };
        let copied = |payload: &Bytes, first: u64| {
            let chain = |index: LogIndex| Ok::<_, ()>((index.0 >= first).then_some(100 * index.0));
            resealed(&Entry::seal(fields, CHAIN_GENESIS, payload), chain).unwrap()
        };
        assert_eq!(copied(&point(4, 5), 1), point(400, 500));
        assert_eq!(copied(&point(4, 5), 5), point(4, 500));
        let other = encode(7, &[InternalCommand::Expire(4)]);
        assert_eq!(copied(&other, 1), other);
    }

    #[test]
    fn commands_round_trip_and_unknown_kinds_require_upgrade() {
        let hold = Hold { name: "backup".into(), from: 7, until_us: 9 };
        let opening = OpenProducerRequest { who: "app".into(), name: "orders".into(), claim: 9 };
        let commit = |releases| Committed {
            consumer_commit: ConsumerCommit { id: u128::MAX, token: 1, position: 2, number: 3 },
            releases,
        };
        let requests = vec![
            InternalCommand::Hold(hold),
            InternalCommand::Release("other".into()),
            InternalCommand::Open(opening),
            InternalCommand::Commits(vec![commit(true), commit(false)]),
            InternalCommand::Renewals(vec![Renewal { id_bits: 1, token: u64::MAX }; 2]),
            InternalCommand::Remember(DedupRetention::default()),
            InternalCommand::Expire(7),
            InternalCommand::Clock(-7),
            InternalCommand::DeletionReport(DeletionReport { ends: vec![("orders".into(), 3)], until: 7 }),
            InternalCommand::ClockReport(ClockReport { step_us: -1, inaccurate_from: Some(2), is_continuous: true }),
            InternalCommand::Machine(MachineCommand { machine: 1, client: "app".into(), body: vec![2] }),
        ];
        let payload = encode(5, &requests);
        assert_eq!(decode(&payload).unwrap(), (5, requests));
        assert_eq!(decode(&encode(0, &[])).unwrap(), (0, vec![]));
        for cut in 0..payload.len() {
            assert!(decode(&payload[..cut]).is_err(), "{cut} bytes");
        }
        let edited = |at: usize, to: u8| {
            let mut bytes = payload.to_vec();
            bytes[at] = to;
            decode(&bytes).unwrap_err()
        };
        assert!(edited(0, 2).contains("upgrade") && edited(16, 77).contains("upgrade"));
        assert!(!edited(4, 99).contains("upgrade"));
    }
}
