//! Random numbers by which the leader recognizes a retried request.

use super::error::ClientError;

/// Generates a random nonce, which stays the same across the retries of one request.
pub fn new_nonce() -> Result<u64, ClientError> {
    getrandom::u64()
        .map_err(|e| ClientError::Invalid { why: format!("the system random number generator failed: {e}") })
}
