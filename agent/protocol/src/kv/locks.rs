//! The commands and queries of the state machine for locks. Commands are stored in the log.

use super::binary;
use super::limits::{LOCK_TTL_MAX, LOCK_TTL_MIN, LOCK_VALUE_BYTES_MAX, check_store, out_of_range};
use super::types::LockInfo;
use crate::api::{CommandProtocol, MACHINE_BODY_BYTES_MAX, Protocol, QueryProtocol};
use crate::limits::{Illegal, check_id};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The protocol between clients and the state machine for locks.
pub struct LockProtocol;

impl Protocol for LockProtocol {
    const ID: u16 = 1;
}

impl CommandProtocol for LockProtocol {
    type Command = LockCommand;
    type Output = LeaseState;
    type Error = LockError;
}

impl QueryProtocol for LockProtocol {
    type Query = LockQuery;
    type Response = LockResponse;

    fn response_bytes_max(query: &LockQuery) -> usize {
        match query {
            LockQuery::List { .. } => MACHINE_BODY_BYTES_MAX,
            LockQuery::AwaitGrant { .. } => 128,
            LockQuery::AwaitChange { .. } | LockQuery::Holder(_) => LOCK_VALUE_BYTES_MAX + 1024,
        }
    }
}

/// Identifies a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockName {
    /// The store that contains the lock.
    pub store: String,
    /// The lock's name in that store.
    pub name: String,
}

/// A change of one lease. Every command is idempotent, and has no effect on the lease of a client with another name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockCommand {
    /// The lock to change.
    pub lock: LockName,
    /// The id of the lease, which its client has chosen. Actions with a fencing token ignore it.
    pub lease: u64,
    /// The change.
    pub action: LockAction,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum LockAction {
    /// Takes the lock, or joins its queue if `waits` is set. If the lease already exists, renews it for `ttl_ms`.
    Acquire {
        ttl_ms: u64,
        #[serde(with = "binary")]
        value: Bytes,
        waits: bool,
    },
    /// Renews the lease of a holder or waiter.
    Renew,
    /// Ends the lease. If it held the lock, the first waiter gets it.
    Release,
    /// Ends the lease unless it was renewed after the leader saw this deadline.
    Expire { deadline_us: u64 },
    /// Ends the lease unless it holds the lock.
    LeaveQueue,
    /// Renews the lease that holds the lock with `token`, for `ttl_ms` or else for its own time to live.
    RenewHeld { token: u64, ttl_ms: Option<u64> },
    /// Ends the lease that holds the lock with `token`.
    ReleaseHeld { token: u64 },
}

/// The state of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum LeaseState {
    Holding {
        token: u64,
    },
    Waiting,
    /// The lease has ended, or never existed.
    Ended,
    /// The result of [`LockAction::RenewHeld`]: the lease holds the lock for at least this long.
    Renewed {
        ttl_ms: u64,
    },
}

/// The reason why a lease was not created or changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum LockError {
    /// Another lease holds the lock, and the client does not wait.
    Held,
    /// The lock has the maximum number of waiters, or the log that of leases.
    TooMany,
    Invalid(String),
    /// The lock is not held with this fencing token.
    NotHeld,
    /// A client with another name holds the lock with this fencing token.
    OtherClient,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum LockQuery {
    /// Lists the locks whose names start with `prefix` and follow `after`.
    List { store: String, prefix: String, after: Option<String> },
    /// Waits until the lease holds the lock or has ended.
    AwaitGrant { lock: LockName, lease: u64 },
    /// Waits until the holder's token differs from `token`, where `None` means that the lock is free.
    AwaitChange { lock: LockName, token: Option<u64> },
    /// Returns the holder at once.
    Holder(LockName),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum LockResponse {
    Page { locks: Vec<LockInfo>, more: bool },
    Lease(LeaseState),
    Holder(Option<LockInfo>),
}

impl LockName {
    /// Checks the names against their limits.
    pub fn check(&self) -> Result<(), Illegal> {
        check_store(&self.store).and(check_id("lock name", &self.name))
    }
}

impl LockAction {
    /// Returns the fencing token by which this action selects the lease, if it does.
    pub fn token(&self) -> Option<u64> {
        match self {
            Self::RenewHeld { token, .. } | Self::ReleaseHeld { token } => Some(*token),
            _ => None,
        }
    }
}

impl LockCommand {
    /// Checks the names, the time to live and the value against their limits.
    pub fn check(&self) -> Result<(), Illegal> {
        self.lock.check()?;
        let (ttl_ms, value) = match &self.action {
            LockAction::Acquire { ttl_ms, value, .. } => (ttl_ms, &value[..]),
            LockAction::RenewHeld { ttl_ms: Some(ttl_ms), .. } => (ttl_ms, &[][..]),
            _ => return Ok(()),
        };
        if !(LOCK_TTL_MIN..=LOCK_TTL_MAX).contains(&Duration::from_millis(*ttl_ms)) {
            return Err(out_of_range("time to live of a lock", "use 1 second to 24 hours".into()));
        }
        if value.len() > LOCK_VALUE_BYTES_MAX {
            let why = format!("at most {LOCK_VALUE_BYTES_MAX} bytes, this has {}", value.len());
            return Err(out_of_range("value of a lock", why));
        }
        Ok(())
    }
}
