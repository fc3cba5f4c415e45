//! Serves the requests of clients.
//!
//! `dispatcher::serve` is the entry point for every transport. It reads requests from a `source::RequestSource`, checks them with
//! `authorize::authorize`, and writes the responses to a `sink::ResponseSink`. `quic` implements both traits for a QUIC stream, and
//! `local` for the HTTP API.
//!
//! Only those two import the transport to serve a client. `peers`, the relay modules and `diagnostics` import it to call other agents.

mod authorize;
pub(super) mod backlog;
mod bind;
pub(super) mod caller;
mod consumer_streams;
pub(super) mod context;
mod control;
mod deferred;
pub mod diagnostics;
pub(super) mod dispatcher;
mod excess;
mod hold;
mod lists;
#[cfg(feature = "gateway")]
pub(super) mod local;
mod lookahead;
pub mod monitor;
mod node_request;
mod outbox;
pub(super) mod peers;
mod permissions;
mod pipeline;
pub(super) mod quic;
mod relay;
pub(super) mod relay_pool;
pub(super) mod remote_streams;
pub(super) mod saved_state;
pub(super) mod services;
pub(super) mod shard_table;
pub(super) mod sink;
pub(super) mod source;
pub(super) mod tail;
#[cfg(test)]
mod tests;
mod unfold;
pub(super) mod watch;
