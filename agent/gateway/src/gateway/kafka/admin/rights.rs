//! Decides whether a connection may change topics, and describes its rights in Kafka's terms.

use crate::gateway::caller::Caller;
use crate::gateway::kafka::backend::Privilege;
use crate::gateway::kafka::error::Error;
use crate::gateway::kafka::names::change_failed;
use crate::gateway::kafka::port::Port;
use quorate_certs::Role;
use quorate_client::client::{Client, ClientError};
use std::time::Duration;

/// The bounds of the timeout for changing a topic, in milliseconds.
const TIMEOUT_MS_MIN: i32 = 5_000;
const TIMEOUT_MS_MAX: i32 = 60_000;

// The bits of Kafka's operations.
const READ: i32 = 1 << 3;
const WRITE: i32 = 1 << 4;
const CREATE: i32 = 1 << 5;
const DELETE: i32 = 1 << 6;
const ALTER: i32 = 1 << 7;
const DESCRIBE: i32 = 1 << 8;
const CLUSTER_ACTION: i32 = 1 << 9;
const DESCRIBE_CONFIGS: i32 = 1 << 10;
const ALTER_CONFIGS: i32 = 1 << 11;
const IDEMPOTENT_WRITE: i32 = 1 << 12;

/// The rights of one connection.
#[derive(Clone, Copy)]
pub(crate) struct Rights<'a> {
    pub(crate) port: &'a Port,
    pub(crate) caller: &'a Caller,
    pub(crate) has_token: bool,
}

impl Rights<'_> {
    /// Returns the client that changes topics. It checks the role, which the key of a stream would not need.
    pub(super) fn admin(&self, timeout_ms: i32) -> Result<Client, Error> {
        let timeout = Duration::from_millis(timeout_ms.clamp(TIMEOUT_MS_MIN, TIMEOUT_MS_MAX) as u64);
        if let Some(admin) = self.port.backend.anonymous_admin().filter(|_| !self.has_token) {
            return Ok(admin.with_timeout(timeout));
        }
        self.require(Privilege::ManageTopics)?;
        Ok(self.caller.client.with_timeout(timeout))
    }

    pub(super) fn require(&self, privilege: Privilege<'_>) -> Result<(), Error> {
        let authorized = self.port.backend.authorize(self.caller, privilege);
        authorized.map_err(|failure| change_failed(ClientError::Failed(failure)))
    }

    pub(crate) fn topic_operations(&self) -> i32 {
        self.operations() & !(CLUSTER_ACTION | IDEMPOTENT_WRITE)
    }

    pub(crate) fn cluster_operations(&self) -> i32 {
        self.operations() & !(READ | WRITE | DELETE)
    }

    /// An admin corresponds to Kafka's super user.
    fn operations(&self) -> i32 {
        let mut allowed = READ | DESCRIBE | DESCRIBE_CONFIGS;
        if self.caller.role >= Role::Append {
            allowed |= WRITE | IDEMPOTENT_WRITE;
        }
        if self.admin(0).is_ok() {
            allowed |= CREATE | DELETE | ALTER | ALTER_CONFIGS | CLUSTER_ACTION;
        }
        allowed
    }
}
