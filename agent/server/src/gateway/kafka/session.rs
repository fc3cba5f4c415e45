//! Passes each request of an authenticated connection to the part that serves it.

use super::admin::{delete_topics, settings};
use super::backend::Privilege;
use super::codec::request::{ByTopic, Request, Sender};
use super::codec::response::Response;
use super::error::{Error, ErrorCode};
use super::fetch::Followers;
use super::group::{self, Group};
use super::partition::{Partition, change_failed, serve_partitions};
use super::port::Port;
use super::{create_topics, metadata};
use crate::gateway::caller::Caller;
use crate::gateway::quota::Permit;
use quorate_client::client::{Client, ClientError, new_nonce};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The bounds of the timeout for creating or deleting a topic, in milliseconds.
const ADMIN_TIMEOUT_MS_MIN: i32 = 5_000;
const ADMIN_TIMEOUT_MS_MAX: i32 = 60_000;
/// Producer ids have this many bits, so that JavaScript can hold them in a number.
const PRODUCER_ID_BITS: u32 = 53;

pub(super) struct Session<'a> {
    pub(super) port: &'a Port,
    pub(super) caller: &'a Arc<Caller>,
    pub(super) peer: SocketAddr,
    pub(super) has_token: bool,
    pub(super) followers: Followers,
}

impl Session<'_> {
    /// Serves a request of `bytes` bytes. The permit accounts for the memory of a large response.
    ///
    /// # Errors
    /// Fails if the response has no field for the error, so that the connection must be closed.
    pub(super) async fn serve(
        &self,
        request: Request,
        bytes: usize,
    ) -> Result<(Response, Option<Permit>), ClientError> {
        let (port, coordinator, caller) = (self.port, &self.port.coordinator, self.caller);
        let group = async |name: &str| Group::authorized(coordinator, caller, name)?.claimed().await;
        let is_authenticated = || Err(Error::new(ErrorCode::IllegalSaslState, "SASL must precede all other requests"));
        let no_transactions = || Error::no_transactions(ErrorCode::TransactionalIdAuthorizationFailed);
        let response = match request {
            Request::Fetch(request) => {
                let (topics, permit) = self.followers.fetch(caller, request).await;
                return Ok((Response::Fetch(topics), Some(permit)));
            }
            Request::Produce(_) => unreachable!("batches are queued when they arrive"),
            Request::ApiVersions => Response::ApiVersions,
            Request::Unsupported(refusal) => Response::Unsupported(refusal),
            Request::SaslHandshake { .. } => Response::SaslHandshake(is_authenticated()),
            Request::SaslAuthenticate { .. } => Response::SaslAuthenticate(is_authenticated()),
            Request::Metadata { topics } => Response::Metadata(metadata::describe(caller, port, topics).await?),
            Request::InitProducerId { is_transactional: true } => Response::InitProducerId(Err(no_transactions())),
            Request::InitProducerId { .. } => {
                Response::InitProducerId(Ok((new_nonce()? >> (u64::BITS - PRODUCER_ID_BITS)) as i64))
            }
            Request::DescribeConfigs(resources) => {
                let mut results = Vec::new();
                for resource in resources {
                    let result = Box::pin(settings::describe(port, caller, &resource)).await;
                    results.push((resource, result));
                }
                Response::DescribeConfigs(results)
            }
            Request::ListOffsets { times } => {
                let list = |name: String, index, time_ms| async move {
                    let partition = Partition::find(caller, &name, index).await;
                    let partition = partition.map_err(|error| error.retriable_as(ErrorCode::NotLeaderOrFollower))?;
                    let search = async {
                        let _search = caller.quota.searches.wait_for(1).await;
                        partition.offset_at(time_ms).await
                    };
                    caller.leaders.while_led(partition.log.shard_number(), search).await.map_err(Error::of_read)?
                };
                Response::ListOffsets(serve_partitions(times, list).await)
            }
            Request::CreateTopics { topics, timeout_ms, validate_only } => {
                let mut results = Vec::new();
                for topic in topics {
                    let result =
                        async { create_topics::create(caller, &self.admin(timeout_ms)?, &topic, validate_only).await }
                            .await;
                    results.push((topic.name, result));
                }
                Response::CreateTopics(results)
            }
            Request::DeleteTopics { topics, timeout_ms } => {
                let mut results = Vec::new();
                for name in topics {
                    let result = async { delete_topics::delete(caller, &self.admin(timeout_ms)?, &name).await }.await;
                    results.push((name, result));
                }
                Response::DeleteTopics(results)
            }
            Request::FindCoordinator { is_transactional: true, .. } => {
                Response::FindCoordinator(Err(no_transactions()))
            }
            Request::FindCoordinator { group: name, .. } => {
                Response::FindCoordinator(Group::find_coordinator(coordinator, caller, &name).await)
            }
            Request::JoinGroup { group: name, mut join } => {
                join.client_host = format!("/{}", self.peer.ip().to_canonical());
                Group::join(group(&name).await, join, bytes).await
            }
            Request::SyncGroup { group: name, sender, assignments } => {
                Response::SyncGroup(async { group(&name).await?.sync(&sender, assignments, bytes).await }.await)
            }
            Request::Heartbeat { group: name, sender } => {
                Response::Acknowledgement(async { group(&name).await?.heartbeat(&sender).await }.await)
            }
            Request::LeaveGroup { group: name, member } => {
                Response::Acknowledgement(group(&name).await.and_then(|group| group.leave(&member)))
            }
            Request::ListGroups { states } => {
                Response::ListGroups(group::admin::list(coordinator, caller, &states).await)
            }
            Request::DescribeGroups(names) => group::admin::describe(coordinator, caller, names).await,
            Request::DeleteGroups(names) => group::admin::delete(coordinator, caller, names).await,
            Request::OffsetCommit { .. } => unreachable!("commits are merged when they arrive"),
            Request::OffsetFetch { group, partitions } => {
                Group::fetch_offsets(coordinator, caller, &group, partitions).await
            }
        };
        Ok((response, None))
    }

    /// Serves consecutive commits of one member.
    pub(super) async fn commit(&self, group: &str, sender: &Sender, requests: Vec<ByTopic<i64>>) -> Vec<Response> {
        let group = async { Group::authorized(&self.port.coordinator, self.caller, group)?.claimed().await };
        Group::commit(group.await, sender, requests).await
    }

    /// Returns the client that creates and deletes topics. It checks the role, which the key of a stream would not need.
    fn admin(&self, timeout_ms: i32) -> Result<Client, Error> {
        let timeout = Duration::from_millis(timeout_ms.clamp(ADMIN_TIMEOUT_MS_MIN, ADMIN_TIMEOUT_MS_MAX) as u64);
        if let Some(admin) = self.port.backend.anonymous_admin().filter(|_| !self.has_token) {
            return Ok(admin.with_timeout(timeout));
        }
        let authorized = self.port.backend.authorize(self.caller, Privilege::ManageTopics);
        authorized.map_err(|failure| change_failed(ClientError::Failed(failure)))?;
        Ok(self.caller.client.with_timeout(timeout))
    }
}
