//! Serves the requests of consumer groups. Each is authorized with its own caller.
//!
//! | part | job |
//! |---|---|
//! | `admin` | ListGroups, DescribeGroups and DeleteGroups |
//! | `commits` | OffsetCommit, OffsetFetch and OffsetDelete |
//! | `coordinator` | which agent coordinates a group |
//! | `expiry` | deleting idle groups |
//! | `membership`, `member`, `activity` | the rebalance protocol |
//! | `offsets` | committed offsets |
//! | `offset_index`, `last_commits` | which partitions have offsets, and which commits change nothing |
//! | `shares` | each team's share of the coordinator |
//! | `store` | the members, for the next coordinator |
//! | `use_reports` | when the group was last used |

mod activity;
pub(super) mod admin;
mod commits;
pub(super) mod coordinator;
pub(super) mod expiry;
mod last_commits;
mod member;
mod membership;
mod offset_index;
mod offsets;
mod shares;
mod store;
mod use_reports;

use super::backend::Privilege;
use super::codec::request::{Join, Sender};
use super::codec::response::{Broker, Response};
use super::error::{Error, ErrorCode};
use super::names::scoped;
use crate::gateway::caller::Caller;
use bytes::Bytes;
use coordinator::Coordinator;
use member::{Awaited, Memory};
use membership::{ID_BYTES, Membership};
use quorate_client::client::{ClientError, new_nonce};
use quorate_protocol::limits::{LABEL_BYTES_MAX, STREAM_BYTES_MAX, check_id, shown};
use shares::Priority;
use std::sync::Arc;
use tokio::time::Instant;

/// The maximum length of a group's native name. A colon and a stream's name may follow it in that of a consumer.
const NAME_BYTES_MAX: usize = LABEL_BYTES_MAX - STREAM_BYTES_MAX - 1;
/// The memory of a member, apart from the bytes of its request.
const MEMBER_BYTES: usize = 2048;

/// A group, and a caller that may use it.
pub(super) struct Group<'a> {
    coordinator: &'a Arc<Coordinator>,
    caller: &'a Caller,
    /// The native name.
    name: String,
}

impl<'a> Group<'a> {
    fn named(coordinator: &'a Arc<Coordinator>, caller: &'a Caller, group: &str) -> Result<Self, Error> {
        let name = scoped(caller, group);
        if name.len() > NAME_BYTES_MAX || check_id("group", group).is_err() {
            let max = NAME_BYTES_MAX - (name.len() - group.len());
            let why =
                format!("the group.id {} is not valid; use 1 to {max} bytes without control characters", shown(group));
            return Err(Error::new(ErrorCode::InvalidGroupId, why));
        }
        Ok(Self { coordinator, caller, name })
    }

    /// Returns the group if the caller may move its consumers.
    pub(super) fn authorized(
        coordinator: &'a Arc<Coordinator>,
        caller: &'a Caller,
        group: &str,
    ) -> Result<Self, Error> {
        let group = Self::named(coordinator, caller, group)?;
        group.require(Privilege::MoveConsumer(&group.name))?;
        Ok(group)
    }

    /// Returns the group if the caller may list its consumers.
    fn readable(coordinator: &'a Arc<Coordinator>, caller: &'a Caller, group: &str) -> Result<Self, Error> {
        let group = Self::named(coordinator, caller, group)?;
        group.require(Privilege::ListConsumers)?;
        Ok(group)
    }

    fn require(&self, privilege: Privilege<'_>) -> Result<(), Error> {
        self.coordinator.backend.authorize(self.caller, privilege).map_err(|failure| {
            let error = ClientError::Failed(failure);
            Error::of_client(&error, ErrorCode::GroupAuthorizationFailed, ErrorCode::CoordinatorNotAvailable)
        })
    }

    /// Makes this agent the coordinator if the group has none. An agent that takes no more groups sends their members
    /// to another one, without asking it.
    pub(super) async fn claimed(self) -> Result<Self, Error> {
        self.claim().await.map(|()| self)
    }

    async fn claim(&self) -> Result<(), Error> {
        self.while_led(self.coordinator.claim(&self.name, &self.caller.name)).await
    }

    /// Runs `lookup`, which may need the group's lock, while the main log has a leader.
    async fn while_led<T>(&self, lookup: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let result = self.caller.leaders.while_led(0, lookup).await;
        result.map_err(|error| Error::new(ErrorCode::CoordinatorNotAvailable, error))?
    }

    fn with_members<T>(&self, change: impl FnOnce(&mut Membership, Instant) -> Result<T, Error>) -> Result<T, Error> {
        self.coordinator.with_members(&self.name, change)
    }

    /// Reserves the memory of a request whose `bytes` the group keeps.
    fn reserve(&self, bytes: usize, priority: Priority) -> Result<Memory, Error> {
        let Self { coordinator, caller, .. } = self;
        let bytes = 2 * bytes + MEMBER_BYTES;
        let refused = |why| Error::new(ErrorCode::CoordinatorLoadInProgress, why);
        let permit = caller.quota.groups.try_acquire(bytes).ok_or_else(|| {
            refused(format!("the subscriptions and assignments of {} exceed its memory quota", caller.name))
        })?;
        let percent = coordinator.backend.team_share_percent();
        Ok((permit, coordinator.memory_shares.charge(&caller.name, bytes, percent, priority).map_err(refused)?))
    }

    /// Returns the group's coordinator. For a caller that can only read, it takes no lock.
    pub(super) async fn find_coordinator(
        coordinator: &'a Arc<Coordinator>,
        caller: &'a Caller,
        name: &str,
    ) -> Result<Broker, Error> {
        let Ok(group) = Self::authorized(coordinator, caller, name) else {
            let group = Self::readable(coordinator, caller, name)?;
            return group.while_led(coordinator.find(&group.name, None)).await;
        };
        let declined = match group.while_led(coordinator.claim(&group.name, &caller.name)).await {
            Err(error) if error.code != ErrorCode::NotCoordinator => return Err(error),
            claimed => claimed.err(),
        };
        group.while_led(coordinator.find(&group.name, declined.as_ref().and_then(Error::message))).await
    }

    /// Serves a JoinGroup request of `bytes` bytes.
    pub(super) async fn join(group: Result<Self, Error>, request: Join, bytes: usize) -> Response {
        let mut id = request.member.clone();
        let awaited = async {
            let group = group?;
            if id.is_empty() {
                id = new_member_id(&request.client_id)?;
            }
            let is_member = group.with_members(|members, _| Ok(members.contains(&id)))?;
            let memory = group.reserve(bytes, if is_member { Priority::Existing } else { Priority::New })?;
            group.with_members(|members, now| members.join(now, &group.caller.name, &id, request.clone(), memory))
        };
        let result = answer(awaited.await).await;
        // After any other error, the client would join with an id that the group does not know.
        let has_id = result.as_ref().err().is_none_or(|error| error.code == ErrorCode::MemberIdRequired);
        Response::JoinGroup(if has_id { id } else { request.member }, result)
    }

    pub(super) async fn sync(
        &self,
        sender: &Sender,
        assignments: Vec<(String, Bytes)>,
        bytes: usize,
    ) -> Result<Bytes, Error> {
        let memory = self.reserve(bytes, Priority::Existing)?;
        let synced =
            self.with_members(|members, now| members.sync(now, &self.caller.name, sender, assignments, memory));
        answer(synced).await
    }

    pub(super) async fn heartbeat(&self, sender: &Sender) -> Result<(), Error> {
        self.with_members(|members, now| members.heartbeat(now, &self.caller.name, sender))?;
        self.coordinator.confirm(&self.name).await
    }

    pub(super) fn leave(&self, member: &str) -> Result<(), Error> {
        self.with_members(|members, now| members.leave(now, &self.caller.name, member))
    }
}

/// Returns an id that begins with `client_id`. Assignors sort members by their ids, so programs can order them that way.
fn new_member_id(client_id: &str) -> Result<String, Error> {
    let nonce = new_nonce().map_err(|error| Error::new(ErrorCode::UnknownServerError, error))?;
    Ok(format!("{client_id}-{nonce:0ID_BYTES$x}"))
}

/// Waits for a response. There is none if this agent stops coordinating the group meanwhile.
async fn answer<T>(awaited: Result<Awaited<T>, Error>) -> Result<T, Error> {
    awaited?.await.unwrap_or(Err(ErrorCode::NotCoordinator.into()))
}
