//! Pins the Rust API that the release at commit `c55d2386` (version 0.1.4, feature level 12) added to the earlier ones.

use quorate::api::Member;
use quorate::client::{Client, ClientError, CompactionRound, Completeness, Listing, ServiceWatch, Topic};
use quorate::config::{Config, KafkaTopics};
use quorate::record::Record;
use quorate::server::{Agent, Extras};
use quorate::services::{
    CheckDefinition, CheckState, CheckStatus, Instances, Service, ServiceDefinition, ServiceDetails,
};
use quorate::topics::{Compaction, CompactionStatus, ShardInfo, TopicInfo, TopicOptions};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

type Members = Listing<Member>;

held! {
    input CheckState { Passing, Warning, Starting, Failing }
    input Completeness { Complete, Incomplete, Stale, Unknown }
    input KafkaTopics { Streams, Own }
}
fields! {
    CheckStatus { id: String, name: String, notes: String, kind: String, state: CheckState, output: String }
    Compaction { min_lag: Duration, max_lag: Duration, tombstone_retention: Duration }
    CompactionStatus { boundary: u64, live_records: u64, live_bytes: u64, rounds: u64, last_round: Option<i64> }
    Config { dns_domain: Option<String>, kafka_topics: Option<KafkaTopics> }
    Config { consul: Option<SocketAddr>, consul_token_file: Option<PathBuf> }
    Extras { dns_domain: Option<String>, kafka_topics: Option<KafkaTopics> }
    Extras { consul: Option<SocketAddr>, consul_token_file: Option<PathBuf> }
    Members { items: Vec<Member>, completeness: Completeness }
    Service { details: Option<Box<ServiceDetails>> }
    ServiceDetails { id: String, labels: Vec<String>, meta: BTreeMap<String, String>, checks: Vec<CheckStatus> }
    ShardInfo { compaction: Option<CompactionStatus> }
    TopicInfo { compaction: Option<Compaction> }
    TopicOptions { compaction: Option<Compaction> }
}
functions! {
    Agent::consul: fn(&Agent) -> Option<SocketAddr>;
    CheckDefinition::tcp: fn(String) -> CheckDefinition;
    CheckDefinition::http: fn(String) -> CheckDefinition;
    CheckDefinition::ttl: fn(Duration) -> CheckDefinition;
    CheckDefinition::id: fn(CheckDefinition, String) -> CheckDefinition;
    CheckDefinition::every: fn(CheckDefinition, Duration) -> CheckDefinition;
    CheckDefinition::timeout: fn(CheckDefinition, Duration) -> CheckDefinition;
    CheckDefinition::failures: fn(CheckDefinition, u32) -> CheckDefinition;
    CheckDefinition::remove_after: fn(CheckDefinition, Duration) -> CheckDefinition;
    CheckDefinition::header: fn(CheckDefinition, String, String) -> CheckDefinition;
    CheckDefinition::ca_file: fn(CheckDefinition, PathBuf) -> CheckDefinition;
    CheckDefinition::server_name: fn(CheckDefinition, String) -> CheckDefinition;
    Compaction::default: fn() -> Compaction;
    Compaction::min_lag: fn(Compaction, Duration) -> Compaction;
    Compaction::max_lag: fn(Compaction, Duration) -> Compaction;
    Compaction::tombstone_retention: fn(Compaction, Duration) -> Compaction;
    Completeness::word: fn(Completeness) -> &'static str;
    Completeness::warning: fn(Completeness) -> Option<&'static str>;
    Instances::with_id: fn(String) -> Instances;
    Record::tombstone: fn(String) -> Record;
    ServiceDefinition::id: fn(ServiceDefinition, String) -> ServiceDefinition;
    ServiceDefinition::label: fn(ServiceDefinition, String) -> ServiceDefinition;
    ServiceDefinition::meta: fn(ServiceDefinition, String, String) -> ServiceDefinition;
    ServiceDefinition::checks: fn(ServiceDefinition, Vec<CheckDefinition>) -> ServiceDefinition;
    TopicOptions::compact: fn(TopicOptions, Compaction) -> TopicOptions;
}
futures! {
    Client::add_check: fn(&Client, Option<&str>, CheckDefinition) -> Result<Vec<Service>, ClientError>;
    Client::compact: fn(&Client) -> Result<CompactionRound, ClientError>;
    Client::consumer_idle_times: fn(&Client, Vec<String>) -> Result<BTreeMap<String, Duration>, ClientError>;
    Client::member_listing: fn(&Client) -> Result<Members, ClientError>;
    Client::remove_check: fn(&Client, &str) -> Result<Vec<Service>, ClientError>;
    Client::report_check: fn(&Client, &str, CheckState, &str) -> Result<Vec<Service>, ClientError>;
    Client::service_listing: fn(&Client, Option<&str>) -> Result<Listing<Service>, ClientError>;
    Client::set_agent_maintenance: fn(&Client, Option<&str>) -> Result<Vec<Service>, ClientError>;
    CompactionRound::finished: fn(&CompactionRound) -> Result<CompactionStatus, ClientError>;
    ServiceWatch::next_listing: fn(&mut ServiceWatch) -> Option<Result<Listing<Service>, ClientError>>;
    Topic::compact: fn(&Topic) -> Result<Vec<CompactionRound>, ClientError>;
}
