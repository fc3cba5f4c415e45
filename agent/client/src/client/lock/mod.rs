//! The client of locks.

mod contender;
mod handle;
mod holder;
mod manual;
mod queries;
mod unlock;

pub use handle::{Lock, LockBuilder};
pub(super) use manual::ManualLock;
pub use manual::{Acquire, LockFailure};
pub(super) use queries::{holder, holder_changed, list};
pub(super) use unlock::unlock;
