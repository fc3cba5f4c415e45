//! The client of the key-value store.

mod builders;
#[cfg(feature = "gateway")]
mod changes;
mod handle;
mod request;
mod watch;

pub use builders::{ListBuilder, PutBuilder, Txn};
#[cfg(feature = "gateway")]
pub(crate) use changes::Changes;
pub use handle::Kv;
pub use watch::KeyWatch;
