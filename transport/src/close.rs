//! Application close codes and close reasons. Text supplied by a peer is never sent back to it.

use std::fmt;

use quorate_certs::Refusal;

use crate::sanitize;

/// An application close code. The numeric values are part of the wire format, so codes may only be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Code {
    /// The connection was closed normally.
    Ok,
    /// The peer presented no certificate.
    AuthRequired,
    /// The identity was revoked.
    Revoked,
    /// The certificate's role may not use this protocol.
    RoleForbidden,
    /// The peer's claimed identity does not match its certificate or node key.
    IdentityMismatch,
    /// The peer belongs to a different cluster. This code is also used if the connection requires both sides to have
    /// the same replicated log, and the peer has a different log.
    ClusterMismatch,
    /// The agent's data directory is a copy or an old backup, and another running agent uses the original directory.
    StaleInstance,
    /// The two sides have no protocol version in common.
    Version,
    /// The certificate has expired.
    CertExpired,
    /// A newer connection replaced this one.
    Superseded,
    /// The process is shutting down.
    GoingAway,
    /// A frame exceeds the size limit for its connection type.
    FrameTooLarge,
    /// The received data violates the protocol.
    Malformed,
    /// An expected message did not arrive in time.
    Deadline,
    /// A resource limit was reached; retry later.
    Busy,
    /// The application's admission policy rejected the peer.
    NotAdmitted,
    /// The endpoint dialled itself.
    Myself,
    /// An unknown code, defined by a newer version.
    Other(u32),
}

/// Each close code with its wire value, short name and description.
const TABLE: [(Code, u32, &str, &str); 17] = [
    (Code::Ok, 0x00, "ok", "normal end"),
    (Code::AuthRequired, 0x10, "auth_required", "this port needs a certificate of the cluster"),
    (Code::Revoked, 0x11, "revoked", "the identity was revoked"),
    (Code::RoleForbidden, 0x12, "role_forbidden", "the role of the certificate does not allow this protocol"),
    (
        Code::IdentityMismatch,
        0x13,
        "identity_mismatch",
        "the hello message does not match the certificate or the node key",
    ),
    (Code::ClusterMismatch, 0x14, "cluster_mismatch", "another cluster or another log"),
    (Code::StaleInstance, 0x15, "stale_instance", "the data directory is a copy or an old backup of one in use"),
    (Code::Version, 0x16, "version", "no common protocol version"),
    (Code::CertExpired, 0x17, "cert_expired", "the certificate expired"),
    (Code::Superseded, 0x18, "superseded", "a newer connection replaced this one"),
    (Code::GoingAway, 0x19, "going_away", "the agent is stopping, ask another one"),
    (Code::FrameTooLarge, 0x20, "frame_too_large", "a frame is longer than the limit of its class"),
    (Code::Malformed, 0x21, "malformed", "malformed data"),
    (Code::Deadline, 0x22, "deadline", "an expected message did not arrive in time"),
    (Code::Busy, 0x23, "busy", "no room now, try again in 1 s"),
    (Code::NotAdmitted, 0x24, "not_admitted", "the agent does not accept this peer now"),
    (Code::Myself, 0x25, "myself", "the agent connected to itself"),
];

impl Code {
    /// Returns the code's wire value.
    pub fn number(self) -> u32 {
        match self {
            Self::Other(number) => number,
            known => TABLE.iter().find(|row| row.0 == known).map_or(0x21, |row| row.1),
        }
    }

    /// Returns the code with the given wire value.
    pub fn from_number(number: u64) -> Self {
        let known = TABLE.iter().find(|row| u64::from(row.1) == number).map(|row| row.0);
        known.unwrap_or(Self::Other(u32::try_from(number).unwrap_or(u32::MAX)))
    }

    /// Returns a short, stable name for logs and metrics.
    pub fn word(self) -> &'static str {
        TABLE.iter().find(|row| row.0 == self).map_or("other", |row| row.2)
    }

    /// Returns a human-readable description of the code.
    pub fn text(self) -> &'static str {
        TABLE.iter().find(|row| row.0 == self).map_or("a reason that this version does not know", |row| row.3)
    }

    pub(crate) fn to_varint(self) -> quinn::VarInt {
        quinn::VarInt::from_u32(self.number())
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Other(number) => write!(f, "other(0x{number:x})"),
            known => f.write_str(known.word()),
        }
    }
}

/// A close code and the reason text to send to the peer. The text must not echo anything that the peer sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// The application close code.
    pub code: Code,
    /// The reason text. At most [`Refused::TEXT_BYTES_MAX`] bytes are sent.
    pub text: String,
}

impl Refused {
    /// Maximum length of the reason text on the wire, in bytes.
    pub const TEXT_BYTES_MAX: usize = 240;

    /// Creates a refusal with a custom reason text.
    pub fn new(code: Code, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }

    /// Returns the close reason that is equivalent to a rejection of the peer's certificate in a TLS handshake.
    pub(crate) fn of_certificate(refusal: &Refusal) -> Self {
        let code = match refusal {
            Refusal::NoCertificate => Code::AuthRequired,
            Refusal::OtherAuthority | Refusal::AuthorityRotated | Refusal::OtherCluster { .. } => Code::ClusterMismatch,
            Refusal::Expired { .. }
            | Refusal::NotYetValid { .. }
            | Refusal::ClocksDiffer
            | Refusal::AuthorityDates(_) => Code::CertExpired,
            Refusal::WrongRole => Code::RoleForbidden,
            Refusal::Revoked => Code::Revoked,
            Refusal::NoCommonProtocol => Code::Version,
            _ => Code::IdentityMismatch,
        };
        Self::new(code, refusal.to_string())
    }

    /// Returns the reason bytes for the close frame, truncated at a character boundary.
    pub(crate) fn reason_bytes(&self) -> &[u8] {
        crate::sanitize::prefix(&self.text, Self::TEXT_BYTES_MAX).as_bytes()
    }

    pub(crate) fn received(code: quinn::VarInt, text: &[u8]) -> Self {
        Self { code: Code::from_number(code.into_inner()), text: sanitize(&String::from_utf8_lossy(text)) }
    }
}

impl From<Code> for Refused {
    fn from(code: Code) -> Self {
        Self { code, text: code.text().to_owned() }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = if self.text.is_empty() { self.code.text() } else { &self.text };
        write!(f, "{text} ({})", self.code)
    }
}

impl std::error::Error for Refused {}

/// The reason why a connection, or a peer's last connection, was closed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// The connection was closed locally.
    Local(Refused),
    /// The peer closed the connection with this reason. The text is sanitised.
    Remote(Refused),
    /// Nothing was received from the peer before the timeout.
    Silent,
    /// The peer sent a QUIC stateless reset, which does not prove that the peer crashed. The peer may have restarted,
    /// or it may have closed the connection gracefully and then answered a late packet with a reset. In the latter case
    /// the close reason is lost, because quinn keeps only the last reason.
    Restarted,
    /// A QUIC or TLS error, with a locally generated description.
    Transport(String),
}

impl Reason {
    /// Returns the reason for a normal local close.
    pub fn ok() -> Self {
        Self::Local(Code::Ok.into())
    }

    pub(crate) fn of(error: &quinn::ConnectionError) -> Self {
        use quinn::ConnectionError as E;
        match error {
            E::ApplicationClosed(close) => Self::Remote(Refused::received(close.error_code, &close.reason)),
            E::ConnectionClosed(close) => {
                Self::Transport(format!("closed by the other side: {}", sanitize(&close.error_code.to_string())))
            }
            E::TimedOut => Self::Silent,
            E::Reset => Self::Restarted,
            E::LocallyClosed => Self::ok(),
            E::TransportError(error) => Self::Transport(sanitize(&error.to_string())),
            E::VersionMismatch => Self::Transport("no common QUIC version".to_owned()),
            E::CidsExhausted => Self::Transport("no connection ids are left".to_owned()),
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(why) => write!(f, "closed by this side: {why}"),
            Self::Remote(why) => write!(f, "closed by the other side: {why}"),
            Self::Silent => f.write_str("nothing was received within the idle timeout"),
            Self::Restarted => f.write_str("the other side no longer knows the connection (it stopped or restarted)"),
            Self::Transport(why) => write!(f, "the connection failed: {why}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn close_codes_round_trip_through_wire_values() {
        for (code, number, word, text) in TABLE {
            assert_eq!(code.number(), number);
            assert_eq!(Code::from_number(u64::from(number)), code);
            assert_eq!(code.word(), word);
            assert!(text.len() <= 120 && text.is_ascii());
        }
        assert_eq!(Code::from_number(0x99), Code::Other(0x99));
        assert_eq!(Code::from_number(u64::MAX), Code::Other(u32::MAX));
    }

    #[test]
    fn long_close_reason_is_truncated_at_char_boundary() {
        let refused = Refused::new(Code::Busy, "ä".repeat(Refused::TEXT_BYTES_MAX));
        assert_eq!(refused.reason_bytes().len(), Refused::TEXT_BYTES_MAX);
        assert!(std::str::from_utf8(Refused::new(Code::Busy, format!("x{}", "ä".repeat(200))).reason_bytes()).is_ok());
    }
}
