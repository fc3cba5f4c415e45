//! The cluster's members as JSON.

use super::matching::{self, Pattern};
use super::warning::Warning;
use quorate_client::client::Member;
use quorate_protocol::listing::Completeness;
use quorate_protocol::tag_list::TagList;
use serde::Serialize;
use std::collections::BTreeMap;

/// The gossip states, plus `unseen` for a member of the Raft group that gossip has not seen yet.
pub const STATES: [&str; 6] = ["alive", "suspect", "leaving", "left", "failed", "unseen"];

/// The members as one agent sees them, sorted by name.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Members))]
pub struct MembersObject<'a> {
    v: u32,
    members: Vec<MemberObject<'a>>,
    /// `incomplete` if the agent has not synchronized with its cluster since it started, or `stale` if it is cut off.
    /// Absent otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    completeness: Option<&'static str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schema(required = false))]
    warnings: Vec<Warning>,
}

impl<'a> MembersObject<'a> {
    /// Lists `members`, with a warning if the list cannot be relied on.
    pub fn new(members: impl IntoIterator<Item = &'a Member>, completeness: Completeness) -> Self {
        let warning = Warning::of_list(completeness);
        Self {
            v: 1,
            members: members.into_iter().map(object).collect(),
            completeness: warning.as_ref().map(|warning| warning.code),
            warnings: warning.into_iter().collect(),
        }
    }
}

/// An agent of the cluster.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Member))]
pub struct MemberObject<'a> {
    name: &'a str,
    /// The node id, in hexadecimal.
    id: String,
    addr: &'a str,
    /// `alive`, `suspect`, `leaving`, `left`, `failed`, or `unseen` since the responding agent started.
    state: &'a str,
    /// `leader`, `voter`, `learner` or `none`.
    raft: &'a str,
    /// The entries by which the member lags behind the leader. Null if the leader has not reported it.
    #[cfg_attr(test, schema(required))]
    lag: Option<u64>,
    /// The round-trip time from the responding agent.
    #[cfg_attr(test, schema(required))]
    rtt_ms: Option<f64>,
    version: &'a str,
    #[cfg_attr(test, schema(value_type = BTreeMap<String, String>))]
    tags: &'a BTreeMap<String, String>,
    draining: bool,
    /// The role that an operator has pinned, if any: `voter` or `learner`.
    #[cfg_attr(test, schema(required))]
    pinned: Option<&'a str>,
    /// `true` for a light agent, which stores no log or shard and never votes. Absent otherwise.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[cfg_attr(test, schema(required = false))]
    light: bool,
}

/// Returns the JSON form of `member`.
pub fn object(member: &Member) -> MemberObject<'_> {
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
        light: member.is_light(),
    }
}

/// Keeps the members that have this `name` and `state` and whose tags match `patterns`, and sorts them by name.
pub fn select(members: &mut Vec<Member>, name: Option<&str>, state: Option<&str>, patterns: &[Pattern]) {
    members.retain(|member| {
        name.is_none_or(|name| member.name == name)
            && state.is_none_or(|state| member.state == state)
            && matching::matches_all(patterns, &member.tags)
    });
    members.sort_by(|a, b| a.name.cmp(&b.name).then(a.id.cmp(&b.id)));
}

/// Returns whether `member` has all `tags`.
pub fn has_tags(member: &Member, tags: &[TagList]) -> bool {
    tags.iter().flat_map(|list| &list.0).all(|(key, value)| member.tags.get(key) == Some(value))
}
