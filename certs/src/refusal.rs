//! The reasons for rejecting a certificate in a handshake, shared by both ends. Messages never quote text from the
//! peer.

use std::fmt;

use rustls::{AlertDescription, CertificateError};
use rustls_pki_types::CertificateDer;

use crate::certificates::has_own_issuer;
use crate::{ClusterId, Date, Fault, SubjectError};

/// The reason why a certificate was rejected. The message is worded to follow the prefix `refused: ` in the log of
/// either end of the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// The connecting peer presented no certificate.
    NoCertificate,
    /// The certificate was signed by an untrusted CA.
    OtherAuthority,
    /// The certificate belongs to another cluster.
    OtherCluster {
        /// The cluster id in the certificate, if this end of the connection knows it.
        theirs: Option<ClusterId>,
    },
    /// The certificate has expired.
    Expired {
        /// The expiry time, if known.
        not_after: Option<Date>,
    },
    /// The certificate is not valid yet.
    NotYetValid {
        /// The start of the validity period, if known.
        not_before: Option<Date>,
    },
    /// The peer rejected our certificate as expired or not yet valid, although it is valid by the local clock. The two
    /// clocks must therefore differ.
    ClocksDiffer,
    /// A client certificate was used where an agent certificate is required. Either the client accepted a connection as
    /// if it were an agent, or the client used an agent-only protocol.
    WrongRole,
    /// The certificate does not identify exactly one agent or client.
    Nameless(Option<SubjectError>),
    /// The two sides have no ALPN protocol in common.
    NoCommonProtocol,
    /// The certificate was revoked.
    Revoked,
    /// The issuing CA has expired or is not valid yet. Contains the CA's validity period, if known.
    AuthorityDates(Option<(Date, Date)>),
    /// The certificate is well-formed but violates an X.509 rule.
    Unfit(Fault),
    /// The certificate cannot be parsed, or its signature is invalid.
    Broken,
    /// The key that was presented for joining or renewal is not in the agent's access table. A token that was created
    /// a moment ago may not have reached the agent yet.
    UnknownKey,
    /// The agent does not offer joining and renewal, or not yet.
    NoJoining,
    /// Any other handshake failure.
    Handshake {
        /// The TLS alert code.
        alert: u8,
    },
    /// A client cannot verify an agent whose certificate claims a later generation of their cluster's own authority.
    /// The agent sees this as [`OtherAuthority`](Self::OtherAuthority).
    AuthorityRotated,
}

impl Refusal {
    /// Converts an error from local certificate verification.
    pub fn from_verification(error: &CertificateError) -> Self {
        use CertificateError as E;
        let date = |at: &rustls_pki_types::UnixTime| i64::try_from(at.as_secs()).ok().map(Date::from_unix);
        match error {
            E::Expired => Self::Expired { not_after: None },
            E::ExpiredContext { not_after, .. } => Self::Expired { not_after: date(not_after) },
            E::NotValidYet => Self::NotYetValid { not_before: None },
            E::NotValidYetContext { not_before, .. } => Self::NotYetValid { not_before: date(not_before) },
            // A certificate from a different CA that has the same name as our CA is reported as `BadSignature`.
            E::UnknownIssuer | E::BadSignature => Self::OtherAuthority,
            // Every agent of our cluster has the server name that we connect to. A name mismatch therefore means that
            // the peer belongs to another cluster or is not an agent.
            E::NotValidForName | E::NotValidForNameContext { .. } => Self::OtherCluster { theirs: None },
            E::InvalidPurpose | E::InvalidPurposeContext { .. } => Self::WrongRole,
            E::ApplicationVerificationFailure => Self::OtherCluster { theirs: None },
            E::Revoked => Self::Revoked,
            E::UnsupportedSignatureAlgorithmContext { .. }
            | E::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => Self::Unfit(Fault::Algorithm),
            E::Other(rustls::OtherError(error)) => {
                error.downcast_ref().and_then(Fault::from_webpki).map_or(Self::Broken, Self::Unfit)
            }
            _ => Self::Broken,
        }
    }

    /// Converts an error from direct webpki verification.
    pub(crate) fn from_webpki(error: &webpki::Error) -> Self {
        use webpki::Error as E;
        let date = |at: &rustls_pki_types::UnixTime| i64::try_from(at.as_secs()).ok().map(Date::from_unix);
        match error {
            E::CertExpired { not_after, .. } => Self::Expired { not_after: date(not_after) },
            E::InvalidCertValidity => Self::Expired { not_after: None },
            E::CertNotValidYet { not_before, .. } => Self::NotYetValid { not_before: date(not_before) },
            E::UnknownIssuer | E::InvalidSignatureForPublicKey => Self::OtherAuthority,
            E::RequiredEkuNotFoundContext(_) => Self::WrongRole,
            E::CertRevoked => Self::Revoked,
            other => Fault::from_webpki(other).map_or(Self::Broken, Self::Unfit),
        }
    }

    /// Corrects the reason for refusing `leaf`, if one side has a provisional certificate. Its issuer has the same name as
    /// the cluster's later authorities, so webpki complains about their other type of key.
    pub(crate) fn unless_provisional(self, leaf: &CertificateDer<'_>) -> Self {
        if self == Self::Unfit(Fault::Algorithm) && has_own_issuer(leaf) { Self::OtherAuthority } else { self }
    }

    /// Converts a local rustls error.
    pub fn from_rustls(error: &rustls::Error) -> Self {
        match error {
            rustls::Error::InvalidCertificate(error) => Self::from_verification(error),
            rustls::Error::NoCertificatesPresented => Self::NoCertificate,
            rustls::Error::AlertReceived(alert) => Self::from_alert((*alert).into()),
            rustls::Error::NoApplicationProtocol => Self::NoCommonProtocol,
            _ => Self::Broken,
        }
    }

    /// Converts a TLS alert sent by either side. In QUIC, the alert is the low byte of a crypto error code.
    pub fn from_alert(alert: u8) -> Self {
        use AlertDescription as A;
        match A::from(alert) {
            A::CertificateRequired => Self::NoCertificate,
            A::UnknownCA | A::DecryptError => Self::OtherAuthority,
            A::AccessDenied => Self::OtherCluster { theirs: None },
            A::CertificateExpired => Self::Expired { not_after: None },
            A::UnsupportedCertificate => Self::WrongRole,
            A::CertificateUnknown => Self::Nameless(None),
            A::CertificateRevoked => Self::Revoked,
            A::NoApplicationProtocol => Self::NoCommonProtocol,
            A::DecodeError | A::BadCertificate => Self::Broken,
            _ => Self::Handshake { alert },
        }
    }

    /// Interprets an alert that the peer sent about our own certificate.
    ///
    /// TLS uses one alert for both "expired" and "not yet valid", so the certificate's validity period decides between
    /// them. If the certificate is valid by the local clock, returns `ClocksDiffer`.
    pub fn of_ours(alert: u8, not_before: Date, not_after: Date) -> Self {
        match Self::from_alert(alert) {
            Self::Expired { .. } => {
                let now = Date::now();
                if now > not_after {
                    Self::Expired { not_after: Some(not_after) }
                } else if now < not_before {
                    Self::NotYetValid { not_before: Some(not_before) }
                } else {
                    Self::ClocksDiffer
                }
            }
            other => other,
        }
    }

    /// Converts this reason to a rustls verification error. The error is chosen so that rustls sends a TLS alert from
    /// which the peer recovers the reason with [`from_alert`](Self::from_alert).
    pub(crate) fn to_verification(&self) -> CertificateError {
        match self {
            Self::OtherCluster { .. } | Self::UnknownKey => CertificateError::ApplicationVerificationFailure,
            Self::WrongRole => CertificateError::InvalidPurpose,
            Self::Nameless(_) => CertificateError::Other(rustls::OtherError(std::sync::Arc::new(NamelessCertificate))),
            Self::OtherAuthority | Self::AuthorityRotated => CertificateError::UnknownIssuer,
            Self::Expired { .. } | Self::AuthorityDates(_) => CertificateError::Expired,
            Self::Unfit(Fault::KeyUsage) => CertificateError::InvalidPurpose,
            Self::NotYetValid { .. } | Self::ClocksDiffer => CertificateError::NotValidYet,
            Self::Revoked => CertificateError::Revoked,
            Self::NoCertificate
            | Self::NoCommonProtocol
            | Self::NoJoining
            | Self::Unfit(_)
            | Self::Broken
            | Self::Handshake { .. } => CertificateError::BadEncoding,
        }
    }

    /// Returns a short, stable identifier for logs and metrics.
    pub fn code(&self) -> &'static str {
        match self {
            Self::NoCertificate => "no_certificate",
            Self::OtherAuthority | Self::AuthorityRotated => "other_authority",
            Self::OtherCluster { .. } => "other_cluster",
            Self::Expired { .. } => "expired",
            Self::NotYetValid { .. } => "not_yet_valid",
            Self::ClocksDiffer => "clocks_differ",
            Self::WrongRole => "wrong_role",
            Self::Nameless(_) => "nameless",
            Self::NoCommonProtocol => "no_common_protocol",
            Self::Revoked => "revoked",
            Self::AuthorityDates(_) => "authority_dates",
            Self::Unfit(fault) => fault.code(),
            Self::Broken => "broken",
            Self::UnknownKey => "unknown_key",
            Self::NoJoining => "no_joining",
            Self::Handshake { .. } => "handshake",
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoCertificate => f.write_str("no certificate was presented"),
            Self::OtherAuthority => f.write_str("the certificate was issued by another authority (CA)"),
            Self::AuthorityRotated => f.write_str(
                "this client is locked out, because it has missed five rotations of the cluster's authority (CA), or the authority was replaced",
            ),
            Self::OtherCluster { theirs: Some(id) } => write!(f, "the certificate belongs to another cluster ({id})"),
            Self::OtherCluster { theirs: None } => f.write_str("the certificate belongs to another cluster"),
            Self::Expired { not_after: Some(at) } => write!(f, "the certificate expired at {at}"),
            Self::Expired { not_after: None } => f.write_str("the certificate expired"),
            Self::NotYetValid { not_before: Some(at) } => write!(f, "the certificate is not valid before {at}"),
            Self::NotYetValid { not_before: None } => f.write_str("the certificate is not yet valid"),
            Self::ClocksDiffer => f.write_str(
                "by the clock of the other side the certificate is not valid, by the clock of this machine it is; compare the clocks",
            ),
            Self::WrongRole => f.write_str(
                "the certificate has the wrong role (it belongs to a client where an agent is needed, or is for another purpose)",
            ),
            Self::Nameless(Some(why)) => write!(f, "the certificate names no agent or client of a cluster: {why}"),
            Self::Nameless(None) => f.write_str("the certificate names no agent or client of a cluster"),
            Self::NoCommonProtocol => f.write_str("the two sides support no common protocol; compare the versions"),
            Self::Revoked => f.write_str("the certificate was revoked"),
            Self::AuthorityDates(Some((not_before, not_after))) => {
                write!(f, "the certificate's authority (CA) is valid only from {not_before} to {not_after}")
            }
            Self::AuthorityDates(None) => f.write_str("the certificate's authority (CA) has expired or is not valid yet"),
            Self::Unfit(fault) => write!(f, "the certificate cannot be used: {fault}"),
            Self::Broken => f.write_str("the certificate cannot be read, or its signature is wrong"),
            Self::UnknownKey => f.write_str("the cluster does not know the token or key; it may have expired"),
            Self::NoJoining => f.write_str(
                "the agent issues no certificates (its cluster has an outside authority, or it is still starting)",
            ),
            Self::Handshake { alert } => write!(f, "the TLS handshake failed (alert {alert})"),
        }
    }
}

impl std::error::Error for Refusal {}

/// The error passed through rustls for `Refusal::Nameless`. rustls sends the `certificate_unknown` alert for it.
#[derive(Debug)]
struct NamelessCertificate;

impl fmt::Display for NamelessCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the certificate names no agent or client of a cluster")
    }
}

impl std::error::Error for NamelessCertificate {}

#[cfg(test)]
mod tests {
    use super::*;

    /// The peer must be able to recover the reason from the one-byte TLS alert.
    #[test]
    fn refusal_reason_round_trips_through_tls_alert() {
        for reason in [
            Refusal::OtherAuthority,
            Refusal::OtherCluster { theirs: None },
            Refusal::Expired { not_after: None },
            Refusal::WrongRole,
            Refusal::Nameless(None),
            Refusal::Revoked,
        ] {
            let alert = AlertDescription::from(reason.to_verification());
            assert_eq!(Refusal::from_alert(alert.into()), reason);
        }
    }

    #[test]
    fn every_tls_alert_has_error_message() {
        for alert in 0..=u8::MAX {
            assert!(!Refusal::from_alert(alert).to_string().is_empty());
        }
    }
}
