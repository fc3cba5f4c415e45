//! Certificate expiry warnings: when they start and what they say. The caller supplies the current time.

use std::fmt;

use crate::{Date, Principal, Subject, Who};

/// Number of days before a certificate's expiry at which warnings start. For short-lived certificates, the warning
/// period is capped at a third of the lifetime.
const WARN_DAYS: i64 = 30;
const DAY_SECONDS: i64 = 24 * 60 * 60;

/// Returns when expiry warnings start for a certificate valid from `not_before` to `not_after`. The warning period is
/// the last 30 days or the last third of the lifetime, whichever is shorter.
#[must_use]
pub fn warns_from(not_before: Date, not_after: Date) -> Date {
    let lifetime = not_after.unix().saturating_sub(not_before.unix()).max(0);
    not_after.plus_seconds(-(WARN_DAYS * DAY_SECONDS).min(lifetime / 3))
}

/// A warning that a certificate, or the CA that issued it, has expired or will soon. Displayed as `the certificate of
/// agent n1 expires at 2027-01-03T10:00:00Z, in 12 days`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExpiryWarning {
    /// The owner of the certificate.
    pub subject: Subject,
    /// Whether it is the issuing CA that expires, rather than the certificate itself.
    pub authority: bool,
    /// The last second at which the expiring certificate or CA is valid.
    pub not_after: Date,
    /// The time at which the warning was created.
    pub now: Date,
    pub(crate) principal: Principal,
    /// Whether the cluster's own authority issued the certificate.
    pub(crate) is_renewable: bool,
}

impl ExpiryWarning {
    /// Returns renewal instructions for the operator. The text is worded so that it can be printed after the warning
    /// and a semicolon.
    #[must_use]
    pub fn next(&self) -> String {
        if self.is_renewable {
            let next = match (self.authority, self.principal.is_agent()) {
                (true, _) => "run `quorate ca rotate`",
                (false, true) => "its automatic renewal is overdue, run `quorate doctor`",
                (false, false) => {
                    "make its directory writable so that it is renewed, or run `quorate login` with a new token"
                }
            };
            return next.to_owned();
        }
        let reload = match self.subject.who {
            Who::Agent { .. } => " and send SIGHUP",
            Who::Client { .. } => "",
        };
        if self.authority {
            format!(
                "run `quorate certs renew --authority --out PKI` on the machine that keeps the authority, then copy PKI/ca.pem here{reload}"
            )
        } else {
            let name = self.principal.name();
            format!(
                "run `quorate certs renew {name} --out PKI` on the machine that keeps the authority, then copy the files in PKI/{name} here{reload}"
            )
        }
    }
}

impl fmt::Display for ExpiryWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { principal: subject, not_after, now, .. } = self;
        let what = if self.authority { "the authority (CA) that issued the certificate" } else { "the certificate" };
        if now > not_after {
            return write!(f, "{what} of {subject} expired at {not_after}");
        }
        write!(f, "{what} of {subject} expires at {not_after}, in {}", format_duration(not_after.unix() - now.unix()))
    }
}

/// Formats a duration in the largest unit (days, hours or minutes) that gives a count of at least two.
fn format_duration(seconds: i64) -> String {
    let (count, unit) = match seconds {
        172_800.. => (seconds / DAY_SECONDS, "days"),
        7_200.. => (seconds / 3_600, "hours"),
        120.. => (seconds / 60, "minutes"),
        _ => return "less than two minutes".to_owned(),
    };
    format!("{count} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The warning period is 30 days for a one-year certificate, ten days for one month, and eight hours for one day.
    #[test]
    fn expiry_warning_starts_30_days_or_third_of_lifetime_before_expiry() {
        let begin = Date::from_unix(0);
        for (days, before) in [(365, 30 * DAY_SECONDS), (90, 30 * DAY_SECONDS), (30, 10 * DAY_SECONDS), (1, 8 * 3_600)]
        {
            let end = begin.plus_days(days);
            assert_eq!(warns_from(begin, end), end.plus_seconds(-before), "{days} days");
        }
        assert_eq!(warns_from(begin, begin.plus_days(-1)), begin.plus_days(-1), "an end before its beginning");
    }

    #[test]
    fn remaining_time_is_formatted_in_days_hours_or_minutes() {
        for (seconds, expected) in [(30 * 86_400 + 5, "30 days"), (172_799, "47 hours"), (7_199, "119 minutes")] {
            assert_eq!(format_duration(seconds), expected);
        }
        assert_eq!(format_duration(0), "less than two minutes");
    }
}
