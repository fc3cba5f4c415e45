//! The reasons of failures that are more specific than their [`Code`].
//!
//! The wire format of a [`Failure`] has no field for a reason, so it is transmitted as the start of the hint.
//! Only this file encodes and decodes it. Agents of 0.1.5 send the same texts, so they must not change.

use super::failure::{Code, Effect, Failure};

/// A reason on which a caller acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Reason {
    /// The caller needs a certificate with another role, from an outside authority.
    NeedsCertificate,
    /// The caller needs to log in with another role.
    NeedsLogin,
    ClosedToTeams,
    ReservedTeam,
    /// A record's key belongs to another shard.
    OtherShard,
    ShardRecovered,
    NoSpaceForKeys,
    /// The leader was lost during a command. The hint assumes that the command is idempotent.
    CommandInDoubt,
    /// The agent or the caller has reached its limit on readers.
    TooManyReaders,
    /// Compaction has purged a tombstone that the reader needs.
    MissedTombstones,
    /// A record for a compacted topic has no key.
    NeedsKey,
}

impl Reason {
    /// Returns the start of the hint.
    pub const fn hint(self) -> &'static str {
        match self {
            Self::NeedsCertificate => "issue a certificate with `quorate certs issue ",
            Self::NeedsLogin => "log in with a token from `quorate token create ",
            Self::ClosedToTeams => "ask an admin, or use a certificate without a team and with the role ",
            Self::ReservedTeam => "ask an admin for a certificate with another team",
            Self::OtherShard => "append through the topic, which selects the shard by the key",
            Self::ShardRecovered => "open the topic again, or restart the command; ",
            Self::NoSpaceForKeys => "nothing was changed; ",
            Self::CommandInDoubt => "repeat the command: that is safe, even if the first one was carried out",
            Self::MissedTombstones => "discard the state that was built from the records, and read them again: ",
            Self::NeedsKey => "give each record a key",
            Self::TooManyReaders => "close one of them, or ask another agent",
        }
    }

    /// Returns the refusal of a request for this reason. `details` complete the hint.
    pub fn refusal(self, code: Code, what: String, details: &str) -> Failure {
        Failure { code, effect: Effect::NotApplied, what, hint: [self.hint(), details].concat() }
    }

    /// Returns the details of `failure` if it has this reason.
    pub fn details(self, failure: &Failure) -> Option<&str> {
        failure.hint.strip_prefix(self.hint())
    }
}
