//! The cluster's members as JSON.

use crate::client::Member;
use serde::Serialize;
use std::collections::BTreeMap;

/// The gossip states, plus `unseen` for a member of the Raft group that gossip has not seen yet.
pub(crate) const STATES: [&str; 6] = ["alive", "suspect", "leaving", "left", "failed", "unseen"];

#[derive(Serialize)]
pub(crate) struct MembersObject<'a> {
    pub(crate) v: u32,
    pub(crate) members: Vec<MemberObject<'a>>,
}

#[derive(Serialize)]
pub(crate) struct MemberObject<'a> {
    name: &'a str,
    id: String,
    addr: &'a str,
    state: &'a str,
    raft: &'a str,
    lag: Option<u64>,
    rtt_ms: Option<f64>,
    version: &'a str,
    tags: &'a BTreeMap<String, String>,
    draining: bool,
    pinned: Option<&'a str>,
}

pub(crate) fn object(member: &Member) -> MemberObject<'_> {
    MemberObject {
        name: &member.name,
        id: format!("{:016x}", member.id),
        addr: &member.addr,
        state: &member.state,
        raft: &member.raft,
        lag: member.lag,
        rtt_ms: member.rtt_ms.map(|ms| (ms * 1_000.0).round() / 1_000.0),
        version: &member.version,
        tags: &member.tags,
        draining: member.draining,
        pinned: member.pinned.as_deref(),
    }
}
