//! Random bytes from the operating system.

use crate::{CertsError, ClusterId};
use aws_lc_rs::rand::{SecureRandom, SystemRandom};

impl ClusterId {
    /// Generates a cluster id from the operating system's random source.
    pub fn random() -> Result<Self, CertsError> {
        Ok(Self::from_bytes(entropy()?))
    }
}

/// Returns `N` bytes from the operating system's random source.
pub(crate) fn entropy<const N: usize>() -> Result<[u8; N], CertsError> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| CertsError::Entropy)?;
    Ok(bytes)
}
