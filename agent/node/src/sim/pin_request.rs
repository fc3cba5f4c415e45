//! The requests about users' state machines and pins that simulated clients send.

use crate::node::RequestBody;
use quorate_protocol::api::pins::{PinCommand, SNAPSHOTS, SnapshotInfo};
use quorate_protocol::api::{Append, AppendOptions, Expect};
use quorate_protocol::record::{Record, encode_batch};

/// A machine's name and id.
pub(super) type MachineId = (&'static str, u64);

/// A request about a machine or a pin.
#[derive(Clone, Debug)]
pub(super) enum PinRequest {
    Command(PinCommand),
    Query(&'static str),
    Append(MachineAppend),
    /// Sets or removes the policy of a stream.
    StreamPolicy {
        stream: String,
        is_on: bool,
    },
}

/// An append of one record to a stream of a machine.
#[derive(Clone, Debug, Default)]
pub(super) struct MachineAppend {
    pub(super) stream: String,
    /// The machine that the append expects, if it comes from a replica.
    pub(super) replica_of: Option<MachineId>,
    /// The number that the record must get in its stream.
    pub(super) number: Option<u64>,
    /// The value of the header that completes a snapshot.
    pub(super) header: Option<String>,
    /// The minimum size of the value.
    pub(super) bytes: usize,
}

/// A request that has not been answered yet.
#[derive(Debug)]
pub(super) enum SentPinRequest {
    Append {
        value: u64,
    },
    /// A query, with the machine's id and committed pin at the time when it was sent.
    Query {
        before: Option<(u64, u64)>,
    },
}

impl MachineAppend {
    /// Returns a replica's append to the stream `NAME` + `suffix`.
    pub(super) fn of_replica(machine: MachineId, suffix: &str) -> Self {
        Self { stream: [machine.0, suffix].concat(), replica_of: Some(machine), ..Self::default() }
    }

    /// Returns the append of the last record of `snapshot`.
    pub(super) fn completing(machine: MachineId, snapshot: SnapshotInfo) -> Self {
        Self { header: Some(snapshot.to_header(machine.1)), ..Self::of_replica(machine, SNAPSHOTS) }
    }

    pub(super) fn into_body(self, value: u64, timeout_ms: u32) -> RequestBody {
        let Self { stream, replica_of, number, header, bytes } = self;
        let next_in = number.map(|number| Expect::NextIn { stream: stream.clone(), number });
        let machine = replica_of.map(|(name, id)| Expect::Machine { name: name.into(), id });
        let expect: Vec<Expect> = next_in.into_iter().chain(machine).collect();
        let headers = header.into_iter().map(|header| (SnapshotInfo::HEADER.into(), header)).collect();
        let record = Record { stream, headers, ..Record::of(format!("{value}.{}", "x".repeat(bytes))) };
        let batch = encode_batch([record].iter()).unwrap_or_default();
        let append = Append { timeout_ms, hops: 0, on_behalf_of: "".into(), batch };
        if expect.is_empty() {
            return RequestBody::Append(append);
        }
        RequestBody::AppendOnTerms(append, Box::new(AppendOptions::new(None, expect)))
    }
}
