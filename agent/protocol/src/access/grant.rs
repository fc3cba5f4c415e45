//! Grants, which give a team access to names outside its own prefix.

use super::credential::check_team;
use crate::limits::{KEY_BYTES_MAX, check_stream};
use crate::services::registration::check_service_name;
use serde::{Deserialize, Serialize};

/// A grant for services is stored as one for the keys of this store. Agents and clients of 0.1.5 could not decode an
/// access table, or a backup, with another kind of grant.
pub const SERVICE_GRANTS: &str = "quorate:services";

/// What a grant allows. `Write` includes `Read`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Right {
    /// Reading.
    Read,
    /// Reading and writing.
    Write,
}

impl Right {
    /// Returns `read` or `write`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
        }
    }
}

/// The kinds of names that a grant applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Resource {
    /// Streams, in the main log and in every topic.
    Stream,
    /// The keys of one store.
    Key,
    /// Consumers and worker groups.
    Consumer,
    /// Locks.
    Lock,
    /// The names of services, which every team may list. [`Right::Write`] allows it to register them.
    Service,
}

impl Resource {
    /// Returns `stream`, `key`, `consumer`, `lock` or `service`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stream => "stream",
            Self::Key => "key",
            Self::Consumer => "consumer",
            Self::Lock => "lock",
            Self::Service => "service",
        }
    }
}

/// A team's right to all names of one kind that start with a prefix.
// The table searches grants in the order of these fields.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Grant {
    /// The team.
    pub team: String,
    /// The kind of names that the grant applies to.
    pub resource: Resource,
    /// The store, for [`Resource::Key`]. Otherwise empty.
    pub store: String,
    /// What the grant allows the team to do.
    pub right: Right,
    /// The prefix of the names that the grant applies to. It is compared as bytes. An empty prefix matches all names.
    pub prefix: String,
}

impl Grant {
    /// Creates a grant. A grant for keys applies to the default store.
    pub fn new(team: impl Into<String>, right: Right, resource: Resource, prefix: impl Into<String>) -> Self {
        let store = if resource == Resource::Key { crate::kv::STORE_DEFAULT.to_owned() } else { String::new() };
        Self { team: team.into(), resource, store, right, prefix: prefix.into() }
    }

    /// Makes a grant for keys apply to `store`.
    #[must_use]
    pub fn in_store(self, store: impl Into<String>) -> Self {
        Self { store: store.into(), ..self }
    }

    /// Validates the grant.
    ///
    /// # Errors
    /// Returns the rule that is violated.
    pub fn check(&self) -> Result<(), String> {
        check_team(&self.team)?;
        if self.prefix.len() > KEY_BYTES_MAX {
            return Err(format!("a prefix has at most {KEY_BYTES_MAX} bytes"));
        }
        match self.resource {
            Resource::Key => crate::kv::check_store(&self.store).map_err(|why| why.to_string()),
            _ if !self.store.is_empty() => Err("only a grant for keys names a store".into()),
            Resource::Stream if self.prefix.starts_with('$') => {
                Err("streams that begin with $ have the keys of all teams: grant a prefix of keys instead".into())
            }
            Resource::Stream if !self.prefix.is_empty() => check_stream(&self.prefix).map_err(|why| why.to_string()),
            Resource::Service if self.right == Right::Read => Err("every team may list services: grant write".into()),
            Resource::Service if !self.prefix.is_empty() => {
                check_service_name(&self.prefix).map_err(|why| why.to_string())
            }
            Resource::Stream | Resource::Consumer | Resource::Lock | Resource::Service => Ok(()),
        }
    }

    /// Returns the grant as it is sent and stored. See [`SERVICE_GRANTS`].
    #[doc(hidden)]
    #[must_use]
    pub fn encoded(&self) -> Self {
        match self.resource {
            Resource::Service => Self { resource: Resource::Key, ..self.clone() }.in_store(SERVICE_GRANTS),
            _ => self.clone(),
        }
    }

    /// Reverses [`encoded`](Self::encoded).
    #[doc(hidden)]
    #[must_use]
    pub fn decoded(self) -> Self {
        let is_service = self.store == SERVICE_GRANTS && self.right == Right::Write;
        if is_service { Self { resource: Resource::Service, ..self }.in_store("") } else { self }
    }
}
