//! Agent configuration: the keys of `config.toml` and their defaults.
//!
//! This module never reads the environment or the command line, and never corrects a value. An out-of-range value is
//! rejected with the file, the line, the reason and a suggested fix.

pub use quorate_protocol::kafka_settings::KafkaTopics;
pub use quorate_server::config::{
    CONFIG_BYTES_MAX, Check, CheckedService, Config, ConfigError, DISK_RESERVE_BYTES_MAX, ELECTION_TIMEOUT_MS_MAX,
    GossipProfile, HEARTBEAT_MS, HEARTBEATS_PER_ELECTION_MIN, Handler, HandlerFormat, LogFormat, PORT_DEFAULT,
    SEEDS_MAX, VOTERS_TARGET_MAX, host_and_port, is_loopback,
};
