//! The Kafka port. Like the HTTP API, it serves each request through a [`Client`](quorate_client::client::Client) of its
//! caller, and stores nothing of its own.
//!
//! | part | job |
//! |---|---|
//! | `backend` | what the port needs from the agent |
//! | `codec`, `error` | the wire format |
//! | `connection`, `frame`, `pipeline`, `sasl`, `session`, `port` | connections, their authentication and their requests |
//! | `redirect`, `offset_retries` | making clients turn to another broker |
//! | `reserved` | the memory of large responses |
//! | `names`, `partition`, `record`, `brokers`, `broker_ids` | how topics, records and brokers map to logs, records and agents |
//! | `metadata`, `stream_list` | describing topics |
//! | `admin` | the requests of administration tools |
//! | `produce`, `lane`, `submission` | Produce, the order of a partition's batches, and the checks of each batch |
//! | `sequence`, `pauses` | idempotent producers, and batches that have outlasted a pause |
//! | `policies`, `expansion` | what the retention of a topic means for its producers |
//! | `fetch`, `follower`, `single_table`, `bounds`, `time_index` | reads, and the offsets that they may start at |
//! | `group`, `commit_run` | consumer groups |

mod admin;
mod backend;
mod bounds;
mod broker_ids;
mod brokers;
mod codec;
mod commit_run;
mod connection;
mod error;
mod expansion;
mod fetch;
mod follower;
mod frame;
mod group;
mod kafka_streams;
mod lane;
mod metadata;
mod names;
mod offset_retries;
mod partition;
mod pauses;
mod pipeline;
mod policies;
mod port;
mod produce;
mod record;
mod redirect;
mod reserved;
mod sasl;
mod sequence;
mod session;
mod single_table;
mod stream_list;
mod submission;
mod time_index;
mod watermark;

pub use backend::{KafkaBackend, Privilege};
pub use brokers::TAG;
pub use port::{Port, PortMetrics};

use super::listener::{Listener, Tls};
use std::sync::Arc;
use tokio::sync::watch;

/// Serves Kafka's protocol on `listener` until `stop` is true.
pub async fn serve(listener: Listener, tls: Option<Tls>, port: Arc<Port>, stop: watch::Receiver<bool>) {
    let serving =
        listener.run("Kafka", tls, stop, |socket, accepted| connection::serve(Arc::clone(&port), socket, accepted));
    tokio::select! {
        () = serving => {}
        never = group::expiry::run(&port.coordinator) => never,
        never = port.pauses.watch() => never,
    }
}
