//! What an idempotency key has made of a write of keys.

use crate::client::error::ClientError;

/// The result of a write with an idempotency key.
#[derive(Debug)]
pub enum Deduplicated<T> {
    /// This request has made the change.
    Applied(T),
    /// The result of an earlier write with the same key, store and operations.
    Repeated(T),
    /// Like `Repeated`, but only the revision is known. The rest was trimmed, or the caller may not read it.
    RepeatedInPart(T),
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
        })
    }

    /// Returns the result, whichever request has made the change.
    pub fn into_inner(self) -> T {
        let (Self::Applied(result) | Self::Repeated(result) | Self::RepeatedInPart(result)) = self;
        result
    }
}
