//! Serves the requests of clients.
//!
//! [`dispatcher::serve`] is the entry point for every transport. It reads requests from a [`source::RequestSource`], checks them with
//! [`authorize::authorize`], and writes the responses to a [`sink::ResponseSink`]. [`quic`] implements both traits for a QUIC stream.
//!
//! Only [`quic`] imports the transport to serve a client. [`peers`], the relay modules and [`diagnostics`] import it to call other agents.

mod authorize;
pub(super) mod backlog;
mod bind;
pub(super) mod caller;
pub(super) mod context;
pub(crate) mod diagnostics;
pub(super) mod dispatcher;
pub(super) mod key_feed;
pub(crate) mod monitor;
pub(super) mod peers;
mod pipeline;
pub(super) mod quic;
mod relay;
mod relay_pool;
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
