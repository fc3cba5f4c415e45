//! What one team may read and write, according to one version of the access table.

use quorate_node::machine::access::AccessTable;
use quorate_protocol::access::{Resource, Right, SERVICE_GRANTS};
use quorate_protocol::limits::shown;
use quorate_protocol::record::Outline;
use quorate_protocol::record::kv::{Kind, STORE_STREAM};
use quorate_protocol::record::kv_codec::KvRecord;
use std::sync::Arc;

/// A set of names to which grants apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Namespace<'a> {
    /// Streams, and the state machines and pins that protect their records.
    Streams,
    /// The keys of the store with this name.
    Keys(&'a str),
    Consumers,
    Locks,
    Services,
}

impl<'a> Namespace<'a> {
    fn scope(self) -> (Resource, &'a str) {
        match self {
            Self::Streams => (Resource::Stream, ""),
            Self::Keys(store) => (Resource::Key, store),
            Self::Consumers => (Resource::Consumer, ""),
            Self::Locks => (Resource::Lock, ""),
            Self::Services => (Resource::Key, SERVICE_GRANTS),
        }
    }

    /// Returns the word for one of the names, which is also the flag of `quorate grant`.
    pub(in crate::server) fn noun(self) -> &'static str {
        match self {
            Self::Streams => "stream",
            Self::Keys(_) => "key",
            Self::Consumers => "consumer",
            Self::Locks => "lock",
            Self::Services => "service",
        }
    }

    /// Returns whether `name` is a stream of the key-value store. Those have the keys of all teams, so no grant covers
    /// them, not even one with an empty prefix.
    pub(in crate::server) fn is_shared(self, name: &str) -> bool {
        self == Self::Streams && name.starts_with('$')
    }

    /// Describes all names with `prefix` for an error message.
    pub(in crate::server) fn describe(self, prefix: &str) -> String {
        format!("the {}s that begin with {}", self.noun(), shown(prefix))
    }
}

/// The rights of a team. Cheap to clone.
#[derive(Clone, Debug)]
pub(in crate::server) struct Rights(Arc<(String, AccessTable)>);

impl Rights {
    pub(in crate::server) fn new(team: &str, table: &AccessTable) -> Self {
        Self(Arc::new((team.into(), table.clone())))
    }

    pub(in crate::server) fn team(&self) -> &str {
        &self.0.0
    }

    pub(in crate::server) fn table(&self) -> &AccessTable {
        &self.0.1
    }

    /// Returns whether the team has `right` to `name`, and therefore to every name that begins with it.
    pub(in crate::server) fn allows(&self, right: Right, namespace: Namespace<'_>, name: &str) -> bool {
        !namespace.is_shared(name) && self.table().allows(self.team(), right, namespace.scope(), name.as_bytes())
    }

    pub(in crate::server) fn can_read(&self, namespace: Namespace<'_>, name: &str) -> bool {
        self.allows(Right::Read, namespace, name)
    }

    /// Returns whether the team may read at least one name that begins with `prefix`.
    pub(in crate::server) fn can_read_some(&self, namespace: Namespace<'_>, prefix: &str) -> bool {
        self.team().starts_with(prefix)
            || self.can_read(namespace, prefix)
            || self.table().granted_within(self.team(), namespace.scope(), prefix).next().is_some()
    }

    /// Returns the prefixes of exactly those names that begin with `prefix` and that the team may read. They are sorted,
    /// and none begins with another.
    pub(in crate::server) fn readable_prefixes(&self, namespace: Namespace<'_>, prefix: &str) -> Vec<String> {
        if self.can_read(namespace, prefix) {
            return vec![prefix.into()];
        }
        let own = Some(format!("{}/", self.team())).filter(|own| own.starts_with(prefix));
        let granted = self.table().granted_within(self.team(), namespace.scope(), prefix);
        let mut prefixes: Vec<String> = granted.map(str::to_owned).chain(own).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        prefixes
    }

    pub(in crate::server) fn has_service_grant(&self) -> bool {
        self.table().granted_within(self.team(), Namespace::Services.scope(), "").next().is_some()
    }

    /// Returns the stores in which the team has grants.
    pub(in crate::server) fn granted_stores(&self) -> Vec<&str> {
        let for_keys = self.table().grants_of(self.team()).filter(|grant| grant.resource == Resource::Key);
        let mut stores: Vec<&str> = for_keys.map(|grant| grant.store.as_str()).collect();
        stores.dedup();
        stores
    }

    /// Returns whether the team may read a record of the log.
    pub(in crate::server) fn can_read_record(&self, record: &Outline<'_>) -> bool {
        let Some(store) = record.stream.strip_prefix(STORE_STREAM) else {
            return self.can_read(Namespace::Streams, record.stream);
        };
        let Ok(key) = record.key() else { return false };
        // A watch must see the deletion of a shorter prefix. That prefix is part of one that the team knows.
        let deletes_readable_keys = || {
            self.can_read_some(Namespace::Keys(store), key)
                && KvRecord::decode(record).is_ok_and(|change| change.kind == Kind::DeletePrefix)
        };
        self.can_read(Namespace::Keys(store), key) || deletes_readable_keys()
    }
}
