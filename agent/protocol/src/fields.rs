//! Lets the other internal crates construct the `#[non_exhaustive]` structs of this one.
//!
//! Each struct here has the fields of its namesake: `fields::Holder { .. }.build()` returns a `Holder`. Unlike with a
//! constructor, the fields keep their names, and a new field is a compile error until every caller sets it.
//!
//! To add a struct, wrap its definition in `with_fields!`, and list its name here.

use crate::has_fields::HasFields;

macro_rules! aliases {
    ($($module:ident::{$($name:ident),* $(,)?};)*) => {$($(
        #[doc(hidden)]
        pub type $name = <crate::$module::$name as HasFields>::Fields;
    )*)*};
}

aliases! {
    access::{AuthorityInfo, CredentialInfo, Revoked};
    api::{Counts, Divergence, MachineInfo, PinInfo, RecordFilter, SnapshotInfo, StoppedReplica};
    append_options::{AppendOptions};
    compaction::{CompactionStatus};
    consumers::{ConsumerInfo};
    events::{
        EventMember, FactEvent, LogLine, PathsSeen, QueryEnd, QueryEvent, QueryFailure, QueryReply, RecordEvent,
        SeenFrom, SeenTo, UserEvent,
    };
    kv::{Change, Compared, Deleted, KeyValue, LockInfo, Page, TxnResult, Usage};
    retention::{DedupRetention, Holder, RetentionStatus};
    services::{CheckDefinition, CheckStatus, Instances, Service, ServiceDefinition};
    streams::{StreamInfo};
    topics::{MoveInfo, ShardInfo, TopicInfo};
}
