//! What the newest access table means for one caller.

use super::caller::Caller;
use super::context::Context;
use crate::server::access::rights::Rights;
use quorate_node::machine::access::AccessTable;
use quorate_protocol::access::check_team;
use std::collections::HashSet;
use tokio::sync::watch;

/// A caller's permissions according to one version of the access table.
#[derive(Debug)]
pub(super) enum Permissions {
    /// This agent has no valid table, so it cannot know whether the caller is revoked.
    NoTable,
    /// The caller has no team. Its role alone decides.
    Role {
        has_own_authority: bool,
    },
    Team(Team),
    /// An outside authority has put the caller into a team whose names the product uses.
    ReservedTeam,
    /// The caller was revoked after its connection was accepted.
    Revoked,
}

/// The permissions of a team's member.
#[derive(Debug)]
pub(super) struct Team {
    pub(super) rights: Rights,
    pub(super) writable: WritableStreams,
}

/// A cache of streams that a team may write. A lookup is much cheaper than a search among many grants.
#[derive(Debug, Default)]
pub(super) struct WritableStreams {
    names: HashSet<Box<str>>,
    bytes: usize,
}

impl WritableStreams {
    /// The memory at which the cache stops growing. Each RPC stream of a team's member has one.
    const BYTES_MAX: usize = 64 << 10;

    pub(super) fn contains(&self, stream: &str) -> bool {
        self.names.contains(stream)
    }

    pub(super) fn insert(&mut self, stream: &str) {
        if self.bytes < Self::BYTES_MAX {
            self.bytes += size_of::<Box<str>>() + stream.len();
            self.names.insert(stream.into());
        }
    }
}

impl Permissions {
    /// Returns whether the caller's requests for data must wait until this agent hears from a leader.
    pub(super) fn is_pending(&self) -> bool {
        matches!(self, Self::NoTable)
    }

    /// Returns whether the cluster is known to issue its certificates itself.
    pub(super) fn has_own_authority(&self) -> bool {
        match self {
            Self::Role { has_own_authority } => *has_own_authority,
            Self::Team(team) => team.rights.table().authority().is_some(),
            Self::NoTable | Self::ReservedTeam | Self::Revoked => false,
        }
    }

    fn of(caller: &Caller, table: Option<&AccessTable>) -> Self {
        match (table, caller.team()) {
            (None, _) => Self::NoTable,
            (Some(table), _) if caller.key.is_some_and(|key| table.is_revoked(&key, &caller.name)) => Self::Revoked,
            (Some(table), None) => Self::Role { has_own_authority: table.authority().is_some() },
            (Some(_), Some(team)) if check_team(team).is_err() => Self::ReservedTeam,
            (Some(table), Some(team)) => {
                Self::Team(Team { rights: Rights::new(team, table), writable: WritableStreams::default() })
            }
        }
    }
}

/// Recomputes a caller's permissions when the access table has changed.
#[derive(Debug)]
pub(super) struct PermissionsWatch {
    caller: Caller,
    tables: watch::Receiver<Option<AccessTable>>,
    current: Permissions,
}

impl PermissionsWatch {
    pub(super) fn new(caller: &Caller, context: &Context) -> Self {
        let mut tables = context.access.clone();
        let current = Permissions::of(caller, tables.borrow_and_update().as_ref());
        Self { caller: caller.clone(), tables, current }
    }

    /// Returns the permissions according to the newest table.
    pub(super) fn current(&mut self) -> &mut Permissions {
        // A closed channel may still have a table that was not seen.
        if self.tables.has_changed().unwrap_or(true) {
            self.update();
        }
        &mut self.current
    }

    /// Waits for the next table. Never resolves if there will be none. Cancel safe.
    pub(super) async fn changed(&mut self) {
        match self.tables.changed().await {
            Ok(()) => self.update(),
            Err(_) => std::future::pending().await,
        }
    }

    fn update(&mut self) {
        self.current = Permissions::of(&self.caller, self.tables.borrow_and_update().as_ref());
    }
}
