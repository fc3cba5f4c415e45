//! The logic of the whole agent as one sans-I/O core: it uses no socket, file, clock, logger or source of randomness.
//!
//! [`quorate_node::node`] has the details.

pub use crate::checkpoint::seed as log_seed;
pub use crate::machine::bootstrap::Bootstrap;
#[doc(hidden)]
pub use quorate_node::node::{
    AccessCopy, AccessInput, AccessMessage, AccessOutput, CatalogDigest, Certified, EnrolCall, Garbage,
    InitialAuthority, KeyMessage, OpenedShard, ReplicaReport, Routes, Secret, ShardInput, ShardKey, ShardOutput,
    ShardsMessage, SigningBoot, SigningInput, SigningKey, StoredCatalog,
};
pub use quorate_node::node::{
    Boot, BroadcastItem, BroadcastKind, BroadcastMessage, CHECKPOINT_BYTES_DEFAULT, CHECKPOINT_ENTRIES_DEFAULT, Caller,
    ChainPoint, Changes, Class, Denied, FetchFor, Formation, GROWTH_DELAY_DEFAULT, Gate, Input, KnownPeer,
    LOOK_FOR_DEFAULT, LeaderRequest, LeaderResponse, Level, LogReset, LogStart, MISSED_MAX, NAME_HOLD_DEFAULT, Node,
    Offence, Options, Output, Peer, PeerMessage, ProcessRun, Progress, Published, QueryId, REPLICAS_MAX_DEFAULT,
    RaftMessage, RepairFailed, RepairResponse, Reply, Request, RequestBody, StateHash, StateMessage, Topic, View,
    others_in,
};

// The names of earlier releases.
#[doc(hidden)]
pub use self::{
    Bootstrap as Founding, BroadcastItem as Carried, BroadcastKind as CarriedKind, BroadcastMessage as NewsMessage,
    ChainPoint as Mark, GROWTH_DELAY_DEFAULT as GROWTH_PATIENCE_DEFAULT, KnownPeer as Known,
    LeaderRequest as LeaderAsk, LeaderResponse as LeaderAnswer, LogReset as Anew, LogStart as Beginning,
    ProcessRun as Life, RepairResponse as Spare, RequestBody as What,
};

pub mod level {
    //! Feature levels. The level of a log identifies the features that all its members support. It is replicated, is raised
    //! once all members support a higher one, and is never lowered.
    //!
    //! [`quorate_protocol::levels`] has the details.

    pub use quorate_node::node::level::{EXPECTS, FEATURE_LEVEL, HEARS_NEWS, expects, features, is_founder, supported};
}
