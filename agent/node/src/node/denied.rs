//! The reasons for rejecting an agent's connection, with the messages that its operator sees.
//!
//! The decision itself is made in `admission`.

use quorate_protocol::levels::LEVEL_MIN;
use quorate_protocol::wire::enrol::NAMESAKE_PHRASE;
use quorate_raft::NodeId;
use std::time::Duration;

/// Maps rejection messages to machine-readable reasons. Each message is recognized by a phrase that is unique to it.
/// The mapping is needed because a rejection is sent as text, and several reasons share one error code.
const REASON_BY_PHRASE: [(&str, &str); 10] = [
    ("this data directory is a copy or an old backup", "stale"),
    ("this data directory is a copy or has been copied", "copy"),
    // These two messages come from the transport, because only the transport sees both of the conflicting connections.
    ("another live agent uses its node key", "copy"),
    ("a newer instance of this node is already connected", "stale"),
    ("which took it over", "superseded"),
    ("this node was dropped by an operator", "forgotten"),
    ("which is alive; stop that agent", "name_held"),
    ("which is silent; it is free in", "name_kept"),
    ("keeps it until it is removed", "name_held"),
    ("and this program supports only", "level"),
];

/// The reason why an agent's connection is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The cluster has seen a later start (boot) of the same data directory.
    #[error(
        "this data directory is a copy or an old backup: it is in its boot {got}, and the cluster has seen boot {known} of it; wipe it to join as a new node; to get old records back, use `quorate restore`"
    )]
    Stale {
        /// The boot epoch (start count) in the agent's Hello message.
        got: u64,
        /// The highest boot epoch (start count) that the cluster has seen for this data directory.
        known: u64,
    },
    /// Another process has already used this data directory with the same boot epoch (start count).
    #[error(
        "this data directory is a copy or has been copied: its boot {epoch} was another process; wipe one of the two to join as a new node"
    )]
    Copy {
        /// The boot epoch (start count) that both processes used.
        epoch: u64,
    },
    /// Another node (data directory) has taken over the agent's name.
    #[error(
        "the name of this data directory is held by node {holder}, which took it over; wipe the directory to join as a new node"
    )]
    Superseded {
        /// The id of the node that now holds the name.
        holder: NodeId,
    },
    /// An operator has permanently removed the node.
    #[error(
        "this node was dropped by an operator (`quorate remove`, `quorate forget`, or `quorate recover` on another disk); wipe its data directory to join as a new node under the same name"
    )]
    Forgotten,
    /// The agent does not support the cluster's feature level (format version).
    #[error(
        "the cluster is at feature level {needed} and this program supports only {supports}; upgrade it to the version of the others"
    )]
    Level {
        /// The cluster's feature level (format version).
        needed: u32,
        /// The highest feature level (cluster-wide format version) that the agent supports.
        supports: u32,
    },
    /// The agent is too old to run in one cluster with this release. The operators of both agents see the message,
    /// and the refused one shows only its first 200 bytes.
    #[error(
        "version 0.2 needs feature level {LEVEL_MIN} of every agent, and this program supports only {supports}; stop all agents older than 0.1.5 or with a lower --feature-level-max, back up, and upgrade them together"
    )]
    Unsupported {
        /// The highest feature level that the agent supports.
        supports: u32,
    },
    /// The agent's name belongs to another node that is alive.
    #[error("the name is held by node {holder}, which is alive; stop that agent, or choose another name")]
    NameHeld {
        /// The id of the node that holds the name.
        holder: NodeId,
    },
    /// The agent's name belongs to another node (data directory). That node is unreachable, but the name stays reserved
    /// for a while longer.
    #[error("the name is held by node {holder}, which is silent; it is free in about {} s", .left.as_secs())]
    NameKept {
        /// The id of the node that holds the name.
        holder: NodeId,
        /// The time until the name becomes free, if its holder remains unreachable.
        left: Duration,
    },
    /// The data directory has run at the same time as another with its node key, and has lost against it.
    #[error(
        "this data directory is a copy or has been copied: another agent used its node key during its boot {epoch}; wipe one of the two to join as a new node"
    )]
    Duplicate {
        /// The boot epoch (start count) of the start that was refused.
        epoch: u64,
    },
    /// The agent has run beside the holder of its name.
    #[error(
        "the name is held by node {holder} {NAMESAKE_PHRASE}, which keeps it until it is removed; choose another name with --name"
    )]
    Namesake {
        /// The id of the node that holds the name.
        holder: NodeId,
    },
}

impl Denied {
    /// Returns the machine-readable reason for a rejection that was received as text. See
    /// [`quorate_protocol::diagnostics::ConnectFailure::detail`].
    #[must_use]
    pub fn word_of(text: &str) -> Option<&'static str> {
        REASON_BY_PHRASE.iter().find(|(phrase, _)| text.contains(phrase)).map(|(_, word)| *word)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;

    #[test]
    fn each_rejection_message_maps_to_unique_reason() {
        let all = [
            (Denied::Stale { got: 1, known: 2 }, "stale"),
            (Denied::Copy { epoch: 1 }, "copy"),
            (Denied::Superseded { holder: node_id(3) }, "superseded"),
            (Denied::Forgotten, "forgotten"),
            (Denied::Duplicate { epoch: 1 }, "copy"),
            (Denied::Namesake { holder: node_id(3) }, "name_held"),
            (Denied::NameHeld { holder: node_id(3) }, "name_held"),
            (Denied::NameKept { holder: node_id(3), left: Duration::from_secs(10) }, "name_kept"),
            (Denied::Level { needed: 3, supports: 2 }, "level"),
            (Denied::Unsupported { supports: 12 }, "level"),
        ];
        for (denied, word) in all {
            assert_eq!(Denied::word_of(&denied.to_string()), Some(word), "{denied}");
            assert_eq!(
                REASON_BY_PHRASE.iter().filter(|(phrase, _)| denied.to_string().contains(phrase)).count(),
                1,
                "{denied}"
            );
        }
        assert_eq!(Denied::word_of("another reason"), None);
    }
}
