//! Formats credentials and grants as table rows and as JSON.

use crate::cli::output::time;
use crate::cli::table::{cell, table};
use quorate_protocol::access::{CredentialInfo, CredentialKind, CredentialState, Grant, OwnerRole};
use quorate_protocol::limits::printable;
use serde::Serialize;

#[derive(Serialize)]
pub(super) struct CredentialObject<'a> {
    /// Null for a banned name.
    id: Option<String>,
    kind: &'static str,
    /// Null for the join token of agents.
    name: Option<&'a str>,
    role: Option<&'static str>,
    state: &'static str,
    expires: Option<String>,
    by: &'a str,
    reused: bool,
    locked_out: bool,
}

impl<'a> CredentialObject<'a> {
    fn of(info: &'a CredentialInfo) -> Self {
        Self {
            id: info.id.map(|id| id.to_string()),
            kind: match info.kind {
                CredentialKind::Key => "key",
                CredentialKind::JoinToken if info.is_cluster_token && info.is_light => "light_token",
                CredentialKind::JoinToken if info.is_cluster_token => "cluster_token",
                CredentialKind::JoinToken => "join_token",
                CredentialKind::ApiToken => "api_token",
                CredentialKind::Name => "name",
            },
            name: Some(info.name.as_str()).filter(|name| !name.is_empty()),
            role: info.role.map(OwnerRole::as_str),
            state: match info.state {
                CredentialState::Active => "active",
                CredentialState::Renewed => "renewed",
                CredentialState::Used => "used",
                CredentialState::Expired => "expired",
                CredentialState::Revoked => "revoked",
            },
            expires: info.expires.map(date),
            by: &info.by,
            reused: info.is_reused,
            locked_out: info.is_locked_out,
        }
    }

    /// Returns the objects of `credentials`, sorted by name and expiry.
    pub(super) fn sorted(credentials: impl IntoIterator<Item = &'a CredentialInfo>) -> Vec<Self> {
        let mut all: Vec<&CredentialInfo> = credentials.into_iter().collect();
        all.sort_by_key(|info| (info.name.as_str(), info.expires, info.id));
        all.into_iter().map(Self::of).collect()
    }
}

pub(super) fn credentials_table(credentials: &[CredentialObject<'_>]) -> String {
    let row = |it: &CredentialObject<'_>| {
        let reused = if it.reused { ",reused" } else { "" };
        let locked_out = if it.locked_out { ",locked_out" } else { "" };
        let state = [it.state, reused, locked_out].concat();
        let (name, expires) = (cell(it.name.map(printable)), cell(it.expires.as_ref()));
        [cell(it.id.as_ref()), it.kind.into(), name, cell(it.role), state, expires, printable(it.by)]
    };
    table(["ID", "KIND", "NAME", "ROLE", "STATE", "EXPIRES", "BY"], credentials.iter().map(row))
}

#[derive(Serialize)]
pub(super) struct GrantObject<'a> {
    team: &'a str,
    right: &'static str,
    kind: &'static str,
    prefix: &'a str,
    /// Null unless the grant is for keys.
    store: Option<&'a str>,
}

impl<'a> GrantObject<'a> {
    pub(super) fn of(grant: &'a Grant) -> Self {
        Self {
            team: &grant.team,
            right: grant.right.as_str(),
            kind: grant.resource.as_str(),
            prefix: &grant.prefix,
            store: Some(grant.store.as_str()).filter(|store| !store.is_empty()),
        }
    }
}

pub(super) fn grants_table(grants: &[GrantObject<'_>]) -> String {
    let row = |it: &GrantObject<'_>| {
        let prefix = if it.prefix.is_empty() { "(all)".into() } else { printable(it.prefix) };
        [printable(it.team), it.right.into(), it.kind.into(), prefix, cell(it.store.map(printable))]
    };
    table(["TEAM", "RIGHT", "KIND", "PREFIX", "STORE"], grants.iter().map(row))
}

/// Formats seconds since the Unix epoch as RFC 3339.
pub(super) fn date(secs: i64) -> String {
    time(secs.saturating_mul(1_000_000), 0)
}
