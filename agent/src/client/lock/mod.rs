//! The client of locks.

mod clock;
mod handle;
mod lease;
#[cfg(feature = "gateway")]
mod manual;
mod queries;

pub use handle::{Lock, LockBuilder};
#[cfg(feature = "gateway")]
pub(crate) use manual::{Acquire, LockFailure, ManualLock};
pub(super) use queries::{holder, holder_changed, list};
