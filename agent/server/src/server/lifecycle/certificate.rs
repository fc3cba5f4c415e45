//! Applies renewed certificates to a running agent, and warns before the certificate expires.
//!
//! A certificate with a different name is never accepted, and unusable files never replace the certificate in use.

use crate::server::reload_refusals::Reloaded;
use crate::server::rpc::diagnostics::facts;
use quorate_certs::{Date, ExpiryWarning, Identity};
use quorate_protocol::log;
use quorate_transport::Endpoint;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between expiry checks. Polling is needed because the clock may be changed or the machine may sleep.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// Range of the interval between expiry warnings, in seconds: one day at first, shorter as expiry approaches.
const WARNING_INTERVAL_SECS: std::ops::RangeInclusive<i64> = 60..=24 * 60 * 60;
/// Interval between error messages about an expired certificate, in seconds.
const EXPIRED_ERROR_INTERVAL_SECS: i64 = 60 * 60;

/// Applies each renewed identity to new connections, and logs warnings when the current certificate nears expiry.
pub(super) async fn maintain(
    endpoint: Endpoint,
    in_use: watch::Sender<Arc<Identity>>,
    mut renewals: watch::Receiver<Option<Arc<Identity>>>,
    diagnostics: facts::DiagnosticsRecorder,
) {
    let mut identity = Arc::clone(&in_use.borrow());
    if !identity.is_provisional() {
        log::info!("the certificate of {} is valid until {}", identity.subject(), identity.not_after());
    }
    let mut reminder = Reminder::default();
    loop {
        if let Some(expiry) = reminder.due(&identity, Date::now()) {
            let next = expiry.next();
            if expiry.now > expiry.not_after {
                log::error!("{expiry}: other agents refuse this one; {next}");
            } else {
                log::warn!("{expiry}; {next}");
            }
        }
        tokio::select! {
            changed = renewals.changed() => {
                if changed.is_err() {
                    return;
                }
                let Some(renewed) = renewals.borrow_and_update().clone() else { continue };
                let result = endpoint.set_identity(&renewed);
                diagnostics.reload_refusals().set(Reloaded::Certificate, result.as_ref().err().map(ToString::to_string));
                match result {
                    Ok(()) => {
                        diagnostics.identity_renewed(&renewed);
                        log::info!("the certificate was reloaded; new connections use it; it is valid until {}", renewed.not_after());
                        in_use.send_replace(Arc::clone(&renewed));
                        identity = renewed;
                        reminder = Reminder::default();
                    }
                    Err(error) => log::error!("the new certificate cannot be used, the agent keeps the old one: {error}"),
                }
            }
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// Rate-limits the expiry warnings for one certificate.
#[derive(Default)]
struct Reminder {
    warned_at: Option<Date>,
}

impl Reminder {
    /// Returns the expiry details if a warning is due. The first warning is due when the warning period begins, and
    /// later ones are due daily. Close to expiry, the next warning is due once half of the remaining validity has
    /// passed.
    fn due(&mut self, identity: &Identity, now: Date) -> Option<ExpiryWarning> {
        let expiry = identity.ends_soon(now)?;
        if let Some(warned_at) = self.warned_at {
            let left = expiry.not_after.unix() - warned_at.unix();
            let pause = if left > 0 {
                (left / 2).clamp(*WARNING_INTERVAL_SECS.start(), *WARNING_INTERVAL_SECS.end())
            } else {
                EXPIRED_ERROR_INTERVAL_SECS
            };
            // Suppress the warning only if `now` lies within the pause after the last one. If the clock was set back to
            // before the last warning, warn again.
            if (warned_at..warned_at.plus_seconds(pause)).contains(&now) {
                return None;
            }
        }
        self.warned_at = Some(now);
        Some(expiry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_certs::{AgentName, Authority, ClusterId, Subject, Validity};

    const DAY: i64 = 24 * 60 * 60;

    fn identity(days_left: i64) -> Identity {
        let now = Date::now();
        let validity = Validity { not_before: now.plus_days(days_left - 365), not_after: now.plus_days(days_left) };
        let cluster = ClusterId::random().unwrap();
        let subject = Subject::agent(cluster, AgentName::new("n1").unwrap());
        Identity::from_issued(&Authority::create(cluster).unwrap().issue(&subject, validity).unwrap()).unwrap()
    }

    /// Warnings start 30 days before expiry and come daily, more often on the last day, and hourly after expiry.
    #[test]
    fn certificate_expiry_warnings_are_rate_limited() {
        let identity = identity(40);
        let end = identity.not_after();
        let mut reminder = Reminder::default();
        let mut warnings = Vec::new();
        for minute in 0..60 * 24 * 42 {
            let now = end.plus_days(-40).plus_seconds(minute * 60);
            warnings.extend(reminder.due(&identity, now).map(|expiry| expiry.now.unix() - end.unix()));
        }
        assert_eq!(warnings.first(), Some(&(-30 * DAY)));
        let first_days = warnings.iter().filter(|at| **at < -2 * DAY).count();
        assert_eq!(first_days, 28, "{warnings:?}");
        let last_days = warnings.iter().filter(|at| (-2 * DAY..=0).contains(*at)).count();
        assert!((8..=14).contains(&last_days), "{warnings:?}");
        let after = warnings.iter().filter(|at| **at > 0).count();
        assert!((46..=49).contains(&after), "{warnings:?}");
    }

    #[test]
    fn clock_set_back_does_not_suppress_expiry_warning() {
        let identity = identity(20);
        let now = Date::now();
        let mut reminder = Reminder::default();
        assert!(reminder.due(&identity, now).is_some());
        assert!(reminder.due(&identity, now.plus_seconds(60)).is_none());
        assert!(reminder.due(&identity, now.plus_seconds(-60)).is_some());
    }
}
