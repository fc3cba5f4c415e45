//! The Consul port: translates Consul's HTTP API into requests of a client.
//!
//! | component | responsibility |
//! |---|---|
//! | `server`, `port` | tokens and routing; the state that requests share |
//! | `call`, `filter`, `duration`, `reply` | the parts of requests and responses |
//! | `catalog`, `retention` | the members and instances that the port shows, and their indexes |
//! | `discovery`, `agent`, `objects` | the routes that read them, and their JSON |
//! | `registration`, `definition` | the routes that change them, and their JSON |
//! | `keys`, `key_index` | the routes of keys, and their indexes |

mod agent;
mod call;
mod catalog;
mod definition;
mod discovery;
mod duration;
mod filter;
mod key_index;
mod keys;
mod metrics;
mod objects;
mod port;
mod registration;
mod reply;
mod retention;
mod server;

pub use metrics::PortMetrics;
pub use port::{Anonymous, Settings, UnreadableToken};
pub use server::serve;
