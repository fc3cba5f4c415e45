//! Pins the Rust API that the release at commit `39347720` (version 0.1.2, feature level 10) added to the earlier ones.

use quorate::access::{OwnerRole, Revoked};
use quorate::certs::{Identity, Role};
use quorate::client::{Client, ClientError, Consume, Kv, WorkerGroup};
use quorate::config::Config;
use quorate::kv::Change;
use quorate::server::{Agent, Extras};
use quorate::state::{Difference, MachineInfo, ReplicaStatus, StopReason, StoppedReplica};
use quorate::view::{Notice, Position, TopicView, View, ViewError};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

held! {
    input StopReason { Undecodable { offset, why } }
    input ViewError { NotInHistory { offset, common_end } }
    input Notice { Warning { code, text } }
}
fields! {
    Change { is_last: bool }
    Config { kafka: Option<SocketAddr>, kafka_advertise: Option<String> }
    Extras { kafka: Option<SocketAddr>, kafka_advertise: Option<String> }
    MachineInfo { stopped: Option<StoppedReplica> }
    ReplicaStatus { loss: Option<Difference> }
    Revoked { covers_renewals: bool }
    StoppedReplica { offset: u64, client: String, detail: String }
}
functions! {
    Agent::kafka: fn(&Agent) -> Option<SocketAddr>;
    Client::spread_reads: fn(&Client) -> Client;
    Consume::lease: fn(Consume, Duration) -> Consume;
    Identity::tls_objection: fn(&Identity) -> Option<String>;
    OwnerRole::from: fn(Role) -> OwnerRole;
    WorkerGroup::lease: fn(WorkerGroup, Duration) -> WorkerGroup;
}
futures! {
    Kv::unlock: fn(&Kv, &str, u64) -> Result<bool, ClientError>;
    TopicView::resume: fn(&TopicView, &BTreeMap<u32, u64>) -> Result<BTreeMap<u32, Position>, ViewError>;
    View::resume: fn(&View, Option<u64>) -> Result<Position, ViewError>;
}
