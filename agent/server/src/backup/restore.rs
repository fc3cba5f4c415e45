//! Restores backup files into a data directory, and rolls the directory back on failure.

use crate::server::offline::restore::{self, RestoreError, RestoreSources, RestoreTarget, Restored};
use quorate_certs::ClusterId;

/// The progress of a restore.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub enum RestoreEvent {
    /// This many more bytes were read from the backup files.
    Read { bytes: u64 },
    /// The restore failed. The rollback starts when the callback returns.
    RollingBack,
}

/// Restores `sources` into `target`.
///
/// `cluster` overrides the cluster id in the backup. `entropy` provides the id and the seed of the new main log.
///
/// # Errors
/// Fails if a file is unusable or the directory cannot be written. The partial data is then removed.
pub fn restore(
    target: &RestoreTarget,
    sources: &RestoreSources,
    cluster: Option<ClusterId>,
    entropy: ([u8; 16], u64),
    on_event: &dyn Fn(RestoreEvent),
) -> Result<Restored, RestoreError> {
    let restored = restore::restore(target, sources, cluster, entropy, &|bytes| on_event(RestoreEvent::Read { bytes }));
    if restored.is_err() {
        on_event(RestoreEvent::RollingBack);
        target.roll_back();
    }
    restored
}
