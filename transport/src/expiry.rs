//! Detects when a peer's certificate expires on an open connection, since TLS checks expiry only during the handshake.
//! Our own certificate is not checked here: the peer checks our certificate against the peer's clock.

use std::time::Duration;

use quorate_certs::Date;

use crate::session::Session;
use crate::{Code, Refused};

/// Maximum time between checks of the wall clock, which can jump when it is set or the machine is suspended.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// Waits until the peer's newest certificate has expired by the local clock, and returns the close reason.
pub(crate) async fn expired(session: &Session) -> Refused {
    while let Some(remaining) = remaining(session.not_after(), Date::now()) {
        tokio::time::sleep(remaining.min(CHECK_INTERVAL)).await;
    }
    Refused::new(Code::CertExpired, format!("the certificate expired at {}", session.not_after()))
}

/// Returns the certificate's remaining validity, or `None` if the certificate has expired. A certificate is still valid
/// during the second `not_after`, as in the TLS handshake.
fn remaining(not_after: Date, now: Date) -> Option<Duration> {
    let seconds = not_after.unix().saturating_sub(now.unix()).saturating_add(1);
    u64::try_from(seconds).ok().filter(|remaining| *remaining > 0).map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_valid_during_its_last_second() {
        let end = Date::from_unix(1_000);
        assert_eq!(remaining(end, Date::from_unix(998)), Some(Duration::from_secs(3)));
        assert_eq!(remaining(end, end), Some(Duration::from_secs(1)));
        assert_eq!(remaining(end, end.plus_seconds(1)), None);
        assert_eq!(remaining(end, end.plus_days(999)), None);
    }
}
