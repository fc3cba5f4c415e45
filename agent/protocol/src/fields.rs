//! Lets the other internal crates construct the `#[non_exhaustive]` structs of this one.
//!
//! Each struct here has the fields of its namesake: `fields::Holder { .. }.build()` returns a `Holder`. Unlike with a
//! constructor, the fields keep their names, and a new field is a compile error until every caller sets it.

use crate::access::{CredentialId, CredentialKind, CredentialState, OwnerRole};
use crate::api::progress::Progress;
use crate::append_options::{Expect, Idempotency};
use crate::consumers::Commit;
use crate::kv::{ChangeKind, OperationResult};
use crate::retention::{HolderKind, Policy};
use crate::services::ServiceState;
use crate::topics::TopicState;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

macro_rules! fields {
    ($($module:ident::$name:ident { $($field:ident: $type:ty),* $(,)? })*) => {$(
        #[doc(hidden)]
        pub struct $name {
            $(pub $field: $type,)*
        }

        impl $name {
            #[inline]
            pub fn build(self) -> crate::$module::$name {
                crate::$module::$name { $($field: self.$field,)* }
            }
        }

        impl From<crate::$module::$name> for $name {
            fn from(value: crate::$module::$name) -> Self {
                Self { $($field: value.$field,)* }
            }
        }

        // With the unused lifetime, a namesake that has no default is not an error.
        impl Default for $name
        where
            for<'a> crate::$module::$name: Default,
        {
            fn default() -> Self {
                <crate::$module::$name as Default>::default().into()
            }
        }
    )*};
}

fields! {
    access::AuthorityInfo {
        generation: u32, certificate: Vec<u8>, holders: Vec<String>, departed_holders: Vec<String>, is_linked: bool,
    }
    access::CredentialInfo {
        id: Option<CredentialId>, kind: CredentialKind, name: String, role: Option<OwnerRole>, state: CredentialState,
        expires: Option<i64>, by: String, is_reused: bool,
    }
    access::Revoked {
        revoked: Vec<crate::access::CredentialInfo>, confirmed: Vec<String>, silent: Vec<String>, rotated: bool,
        is_rotation_due: bool, covers_renewals: bool,
        made: Vec<crate::access::CredentialInfo>,
    }
    api::Counts {
        up_ms: u64, appends_acked: u64, appends_refused: u64, appends_unknown: u64, leader_changes: u64,
        suspicions: u64, failures: u64, events: u64,
    }
    api::Divergence { offset: u64, client: String, detail: String }
    api::MachineInfo {
        name: String, id: u64, pin: u64, first_command: u64, first_event: u64, commands: u64, events: u64, log_end: u64,
        event_bytes_max: u64, snapshot: Option<crate::api::SnapshotInfo>, blocks_retention: bool,
        is_snapshot_requested: bool,
        divergence: Option<crate::api::Divergence>, accepted_before: u64, stopped: Option<crate::api::StoppedReplica>,
    }
    api::PinInfo { name: String, offset: u64, blocks_retention: bool }
    api::RecordFilter {
        kind: Option<String>, correlation: Option<String>, headers: Vec<(String, String)>, key_prefix: Option<String>,
    }
    api::StoppedReplica { offset: u64, client: String, detail: String }
    api::SnapshotInfo {
        id: u64, resume: u64, commands: u64, command_bytes: u64, version: u32, bytes: u64, checksum: u64,
        output_hash: u64, offset: u64, time: i64,
    }
    append_options::AppendOptions {
        once: Option<Idempotency>, expect: Vec<Expect>, commit: Option<Commit>, progress: Option<Progress>,
        merged: Option<u32>,
    }
    consumers::ConsumerInfo {
        name: String, stream: Option<String>, position: u64, lag: Option<u64>, token: u64, is_owned: bool,
        holds_back: bool, holds_bytes: u64, owner: Option<String>, number: Option<u64>,
    }
    events::EventMember { name: String, id: u64, addr: String, version: String, tags: BTreeMap<String, String> }
    events::FactEvent { key: String, value: Option<String>, writer: String, is_conflict: bool }
    events::LogLine { time: i64, level: String, target: String, text: String }
    events::PathsSeen { to: Vec<crate::events::SeenTo>, from: Vec<crate::events::SeenFrom> }
    events::QueryEnd { answered: u32, silent: Vec<String>, unhandled: Vec<String> }
    events::QueryEvent { name: String, payload: Vec<u8>, ltime: u64, from: String, timeout_ms: u32 }
    events::QueryFailure { reply: crate::events::QueryReply, error: String }
    events::QueryReply { from: String, payload: Vec<u8>, is_truncated: bool }
    events::RecordEvent { offset: u64, stream: String, key: String, kind: String, time: i64, value: Vec<u8> }
    events::SeenFrom { name: String, small: f64, large: f64 }
    events::SeenTo { name: String, rtt_ms: Option<f64> }
    events::UserEvent { name: String, payload: Vec<u8>, ltime: u64, from: String, coalesce: bool, offset: Option<u64> }
    kv::Change { kind: ChangeKind, key: String, value: Bytes, revision: u64, is_last: bool }
    kv::Compared { holds: bool, current: Option<crate::kv::KeyValue> }
    kv::Deleted { count: u64, revision: u64 }
    kv::KeyValue { key: String, value: Bytes, revision: u64, ttl: Option<Duration> }
    kv::LockInfo { name: String, holder: String, token: u64, value: Bytes, waiters: u64 }
    kv::Page { keys: Vec<crate::kv::KeyValue>, next_revision: u64, more: bool }
    kv::TxnResult { succeeded: bool, revision: u64, results: Vec<OperationResult>, compared: Vec<crate::kv::Compared> }
    kv::Usage { keys: u64, bytes: u64, bytes_max: u64, locks: u64, waiters: u64, next_revision: u64 }
    retention::DedupRetention { id_s: u32, producer_s: u32, producers: u32 }
    retention::Holder { kind: HolderKind, name: String, from: Option<u64> }
    retention::RetentionStatus {
        policy: Policy, first: u64, next: u64, held_by: Vec<crate::retention::Holder>,
        memory: crate::retention::DedupRetention,
    }
    services::Instances { name: Option<String>, address: Option<String> }
    services::Service {
        name: String, address: String, agent: String, state: ServiceState, since: i64, reason: String,
        tags: BTreeMap<String, String>,
    }
    services::ServiceDefinition {
        name: String, address: String, http: Option<String>, https: Option<String>, command: Option<String>,
        ttl: Option<String>, every: Option<String>, timeout: Option<String>, failures: Option<u32>,
        ca_file: Option<PathBuf>, server_name: Option<String>, headers: BTreeMap<String, String>,
        tags: BTreeMap<String, String>,
    }
    streams::StreamInfo {
        name: String, records: u64, first: u64, last_offset: Option<u64>, last_time: Option<i64>, bytes: u64,
        policy: Policy,
    }
    topics::MoveInfo { from: Vec<String>, to: Vec<String>, percent: u8, stalled_secs: u32 }
    topics::ShardInfo {
        shard: u32, log_id: [u8; 16], state: TopicState, leader: Option<String>, term: u64, voters: Vec<String>,
        learners: Vec<String>, target: Vec<String>, tolerates: u32, first: u64, next: u64, bytes: u64,
        moving: Option<crate::topics::MoveInfo>, addrs: Vec<SocketAddr>, impaired: Vec<String>, removed: Vec<String>,
    }
    topics::TopicInfo { name: String, state: TopicState, replicas: u32, shards: Vec<crate::topics::ShardInfo> }
}
