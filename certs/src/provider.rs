//! The rustls cryptography provider used throughout Quorate.

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use std::sync::{Arc, LazyLock};

/// Returns the shared cryptography provider, `aws-lc-rs`, which prefers the post-quantum key exchange X25519MLKEM768.
/// It is always passed explicitly, so the process-wide default is never used.
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| Arc::new(aws_lc_rs::default_provider()));
    PROVIDER.clone()
}
