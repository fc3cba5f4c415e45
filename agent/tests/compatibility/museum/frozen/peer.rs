//! The MessagePack messages that agents exchange, as the first release defined them.

use super::api::{AutopilotAnswer, AutopilotAsk, Operated, TagsChange, TagsOf, Verb};
use super::core::{BootId, LogIndex, Position, Term};
use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum LeaderAsk {
    Remove { node: u64 },
    Barrier,
    Transfer { to: Option<String> },
    Forget { name: String },
    Operate { name: String, node: Option<u64>, verb: Verb },
    Tags(TagsChange),
    HandingOver,
    Drained,
    Autopilot(AutopilotAsk),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum LeaderAnswer {
    Removed,
    Readable { next: u64 },
    Transferred { from: String, to: String, ms: u64 },
    Forgotten { name: String, nodes: Vec<u64> },
    Operated(Operated),
    Autopilot(Box<AutopilotAnswer>),
    Tags(TagsOf),
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct View {
    log_id: [u8; 16],
    term: u64,
    leader: u64,
    voters: Vec<u64>,
    learners: Vec<u64>,
    committed: u64,
    next: u64,
    waiting: Option<String>,
    departed: bool,
    #[serde(default)]
    forgotten: Vec<u64>,
    #[serde(default)]
    draining: Vec<u64>,
    #[serde(default)]
    removed: bool,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Message {
    term: Term,
    fence: Fence,
    body: Body,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Fence {
    admitted: LogIndex,
    from_boot: BootId,
    to_boot: BootId,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Body {
    #[serde(rename = "p")]
    PreVote { round: u64, last: Position },
    #[serde(rename = "P")]
    PreVoteReply { round: u64, granted: bool },
    #[serde(rename = "v")]
    Vote { last: Position, transfer: bool },
    #[serde(rename = "V")]
    VoteReply { granted: bool },
    #[serde(rename = "a")]
    Append { prev: Position, last: Position, commit: LogIndex, round: u64, quiet: bool },
    #[serde(rename = "A")]
    AppendReply {
        matched: LogIndex,
        verified: LogIndex,
        round: u64,
        #[serde(default)]
        full: bool,
    },
    #[serde(rename = "C")]
    Conflict { prev: LogIndex, last: LogIndex, runs: Vec<Run>, round: u64 },
    #[serde(rename = "S")]
    StaleTerm,
    #[serde(rename = "r")]
    ReadIndex { id: u64 },
    #[serde(rename = "R")]
    ReadIndexReply { id: u64, index: Option<LogIndex> },
    #[serde(rename = "t")]
    TimeoutNow { last: Position },
    #[serde(rename = "m")]
    Missing { promised: Position },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Run {
    first: LogIndex,
    term: Term,
}
