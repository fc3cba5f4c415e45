//! The command-line options of the part `readers`.

use clap::{Args, ValueEnum, value_parser};
use serde::{Deserialize, Serialize};

#[derive(Debug, Args)]
#[command(next_help_heading = "Readers")]
pub(crate) struct ReaderOptions {
    /// The loads of the part `readers`
    #[arg(long, value_name = "LOAD", value_delimiter = ',', default_value = "quiet,fan-out,idle,memory")]
    pub(crate) reader_loads: Vec<ReaderLoad>,
    /// The kinds of readers
    #[arg(long, value_name = "KIND", value_delimiter = ',', default_value = "native,sse,kafka,nats")]
    pub(crate) reader_kinds: Vec<ReaderKind>,
    /// Numbers of readers in the loads `quiet` and `memory`
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "1000,10000", value_parser = value_parser!(u32).range(1..=16_384))]
    pub(crate) quiet_readers: Vec<u32>,
    /// The lower number of appends per second in the load `quiet`; the higher is five times that
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = value_parser!(u32).range(10..=1000))]
    pub(crate) quiet_rate: u32,
    /// Numbers of readers in the load `fan-out`
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "1,100,1000", value_parser = value_parser!(u32).range(1..=4000))]
    pub(crate) fan_out_readers: Vec<u32>,
    /// Numbers of native and NATS readers on each connection in the load `fan-out`
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "1,48", value_parser = value_parser!(u32).range(1..=48))]
    pub(crate) fan_out_sharing: Vec<u32>,
    /// Number of readers in the load `idle`
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = value_parser!(u32).range(1..=16_384))]
    pub(crate) idle_readers: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReaderLoad {
    /// The CPU time of an append while readers follow other streams
    Quiet,
    /// The CPU time and latency of a delivery to many readers of one stream
    FanOut,
    /// The CPU time of waiting readers while nothing is appended
    Idle,
    /// The resident memory of a waiting reader
    Memory,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReaderKind {
    /// A tail of Quorate's client library
    Native,
    /// Server-Sent Events from Quorate's HTTP API
    Sse,
    /// A partition that is fetched from Quorate's Kafka port
    Kafka,
    /// An ephemeral push consumer of NATS JetStream
    Nats,
}

impl ReaderKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Sse => "SSE",
            Self::Kafka => "Kafka",
            Self::Nats => "push consumer",
        }
    }
}
