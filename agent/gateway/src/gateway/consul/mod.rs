//! The Consul port: translates Consul's HTTP API into requests of a client.
//!
//! | component | responsibility |
//! |---|---|
//! | `server`, `port` | tokens and routing; the state that requests share |
//! | `call`, `path`, `filter`, `duration`, `reply` | the parts of requests and responses |
//! | `catalog`, `versions` | the members and instances that the port shows; the indexes of queries and of objects |
//! | `discovery`, `agent`, `local_health`, `objects` | the routes that read them, and their JSON |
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
mod local_health;
mod metrics;
mod objects;
mod path;
mod port;
mod registration;
mod reply;
mod server;
mod versions;

pub use metrics::PortMetrics;
pub use port::{Anonymous, Settings, UnreadableToken};
pub use server::serve;
