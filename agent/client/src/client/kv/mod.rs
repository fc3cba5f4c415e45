//! The client of the key-value store.

mod builders;
mod changes;
mod handle;
mod listing;
mod once;
mod request;
mod snapshot;
mod watch;

pub use builders::{ListBuilder, PutBuilder, Txn};
pub use changes::Changes;
pub use handle::Kv;
pub use once::Deduplicated;
pub use watch::KeyWatch;
