//! The deterministic state machines that every member runs on the log.
//!
//! [`quorate_node::machine`] has the details.

pub use quorate_node::machine::{ApplyContext, Machine, Sections, State};

// The names of earlier releases.
#[doc(hidden)]
pub use self::{
    ApplyContext as At, bootstrap as founding, checkpoint_marker as milestone, dedup as once,
    internal_command as service, retention as keep,
};

pub mod bootstrap {
    //! The bootstrap entry: the first entry of a log, which stores all bootstrap decisions in one write.

    pub use quorate_node::machine::bootstrap::{Bootstrap, Registration};

    // The names of earlier releases.
    #[doc(hidden)]
    pub use self::Bootstrap as Founding;
}

pub mod checkpoint_marker {
    //! Checkpoint markers: configuration entries that leave the membership unchanged and mark a point at which the log can
    //! be trimmed.
    //!
    //! [`quorate_node::machine::checkpoint_marker`] has the details.

    pub use quorate_node::machine::checkpoint_marker::{CheckpointMarker, PAYLOAD_BYTES_MAX, is_marker};

    // The names of earlier releases.
    #[doc(hidden)]
    pub use self::{CheckpointMarker as Milestone, is_marker as is_one};
}

pub mod consumers {
    //! The state machine that tracks the offset and the owner of each consumer.

    pub use quorate_node::machine::consumers::Consumers;
}

pub mod dedup {
    //! The deduplication state machine: it tracks which idempotent appends are committed, and at which offsets.
    //!
    //! The state is built from the dedup headers that leaders write into records, so answering a retry does not require
    //! reading old records. Eviction depends only on the log, never on a local clock.

    pub use quorate_node::machine::dedup::DedupState;

    // The names of earlier releases.
    #[doc(hidden)]
    pub use self::DedupState as Once;
}

pub mod hidden {
    //! Records that are still in the log, but that their stream's retention policy hides from readers.

    pub use quorate_node::machine::hidden::Hidden;
}

pub mod internal_command {
    //! Internal commands: replicated decisions, such as retention holds and consumer commits, stored in log entries that
    //! contain no user records.
    //!
    //! [`quorate_node::machine::internal_command`] has the details.

    #[doc(hidden)]
    pub use quorate_node::machine::internal_command::{ClockReport, MachineCommand};
    pub use quorate_node::machine::internal_command::{
        Committed, Hold, InternalCommand, REQUESTS_MAX, StreamRetention, decode, encode,
    };

    // The names of earlier releases.
    #[doc(hidden)]
    pub use self::{InternalCommand as Service, StreamRetention as StreamKeep};
}

pub mod log {
    //! The state machine for user records: it tracks contiguous offsets and per-stream sequence numbers.
    //!
    //! It does not store records. They stay in the write-ahead log.

    pub use quorate_node::machine::log::{AssignedNumbers, InFlight, LogMachine, Mismatch, Refused, Stream};

    // The names of earlier releases.
    #[doc(hidden)]
    pub use self::AssignedNumbers as Given;
}

pub mod registry {
    //! The member registry, a replicated state machine. It records which node (data directory) holds each member name, and
    //! which nodes have left permanently. It also stores the autopilot settings and the feature level (cluster-wide format
    //! version).
    //!
    //! The registry controls the admission of connections. It never filters Raft traffic, because the registry may lag
    //! behind the log.

    pub use crate::machine::bootstrap::Registration;
    pub use quorate_node::machine::registry::{Command, PinnedRole, Registry, RegistryItem};
    pub use quorate_protocol::levels::LEVEL_BASE;

    // The names of earlier releases.
    #[doc(hidden)]
    pub use self::{PinnedRole as Seat, RegistryItem as Fact};
}

pub mod retention {
    //! The retention state machine: the policy, the first readable offset, and the points at which the log can be trimmed.
    //!
    //! It deletes nothing itself. Every member computes the same state and trims its own disk accordingly.
    //!
    //! The log can be trimmed only directly before a checkpoint marker, an entry at which every member takes a checkpoint.
    //! Elapsed time is measured on the lease clock, which advances only while the log has a leader.

    pub use quorate_node::machine::retention::{HOLDS_MAX, RetentionState, STREAM_POLICIES_MAX, TrimPoint};

    // The names of earlier releases.
    #[doc(hidden)]
    pub use self::{RetentionState as Keep, TrimPoint as Place};
}

pub mod settings {
    //! The autopilot settings and their defaults. They are replicated, so all agents use the same values.
    //!
    //! [`quorate_node::machine::settings`] has the details.

    pub use quorate_node::machine::settings::{BadSetting, FLAPS_MAX, KEYS, Settings};
}

pub mod streams {
    //! Paginated listing of streams. A log can have up to a million of them.

    pub use quorate_node::machine::streams::StreamsQuery;

    // The names of earlier releases.
    #[doc(hidden)]
    pub use self::StreamsQuery as StreamsOf;
}
