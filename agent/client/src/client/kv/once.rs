//! What an idempotency key has made of a write of keys.

use crate::client::error::ClientError;

/// An idempotency key, and what happens if it was used for other keys or operations.
#[derive(Clone, Debug)]
pub(super) enum WriteId {
    /// The write gets the first result.
    Lenient(String),
    /// The write is refused, unless the agent or the leader is too old to notice.
    Strict(String),
}

/// The result of a write with a strict idempotency key.
#[derive(Debug)]
#[doc(hidden)]
pub enum Deduplicated<T> {
    Applied(T),
    /// The result of an earlier write with the same key, store and operations.
    Repeated(T),
    /// Like `Repeated`, but only the revision is known. The rest was trimmed, or the caller may not read it.
    RepeatedInPart(T),
    /// The key belongs to a write of other keys or operations. Nothing was written.
    Reused,
}

impl<T> Deduplicated<T> {
    pub(super) fn and_then<U>(
        self,
        convert: impl FnOnce(T) -> Result<U, ClientError>,
    ) -> Result<Deduplicated<U>, ClientError> {
        Ok(match self {
            Self::Applied(result) => Deduplicated::Applied(convert(result)?),
            Self::Repeated(result) => Deduplicated::Repeated(convert(result)?),
            Self::RepeatedInPart(result) => Deduplicated::RepeatedInPart(convert(result)?),
            Self::Reused => Deduplicated::Reused,
        })
    }

    /// Returns the result of a write without a strict key.
    pub(super) fn result(self) -> Result<T, ClientError> {
        match self {
            Self::Applied(result) | Self::Repeated(result) | Self::RepeatedInPart(result) => Ok(result),
            Self::Reused => Err(crate::client::unexpected("write")),
        }
    }
}
