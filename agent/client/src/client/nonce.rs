//! Random numbers by which the leader recognizes a retried request.

use super::error::ClientError;

/// Generates a random nonce, which stays the same across the retries of one request.
pub fn new_nonce() -> Result<u64, ClientError> {
    getrandom::u64()
        .map_err(|e| ClientError::Invalid { why: format!("the system random number generator failed: {e}") })
}

/// Returns 16 random bytes, which identify the creation of a topic.
pub fn new_long_nonce() -> Result<[u8; 16], ClientError> {
    Ok((u128::from(new_nonce()?) << 64 | u128::from(new_nonce()?)).to_le_bytes())
}
