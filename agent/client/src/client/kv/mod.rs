//! The client of the key-value store.

mod builders;
mod changes;
mod handle;
mod request;
mod watch;

pub use builders::{ListBuilder, PutBuilder, Txn};
pub use changes::Changes;
pub use handle::Kv;
pub use watch::KeyWatch;
