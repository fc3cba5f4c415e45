//! Passes each request of an authenticated connection to the part that serves it.

use super::admin::rights::Rights;
use super::admin::{alter_configs, create_topics, delete_records, delete_topics, describe_configs};
use super::codec::request::{ByTopic, Committed, Request, Sender};
use super::codec::response::Response;
use super::error::{Error, ErrorCode};
use super::fetch::Followers;
use super::group::{self, Group};
use super::kafka_streams;
use super::metadata;
use super::partition::{Partition, has_default_grant, serve_partitions};
use super::port::Port;
use crate::gateway::caller::Caller;
use crate::gateway::quota::Permit;
use quorate_client::client::{ClientError, new_nonce};
use std::net::SocketAddr;
use std::sync::Arc;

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
        let rights = Rights { port, caller, has_token: self.has_token };
        let group = async |name: &str| Group::authorized(coordinator, caller, name)?.claimed().await;
        let is_authenticated = || Err(Error::new(ErrorCode::IllegalSaslState, "SASL must precede all other requests"));
        let no_transactions = || Error::no_transactions(ErrorCode::TransactionalIdAuthorizationFailed);
        let response = match request {
            Request::Fetch(request) => {
                let (topics, permit) = self.followers.fetch(caller, request, &*port.backend).await;
                return Ok((Response::Fetch(topics), Some(permit)));
            }
            Request::Produce(_) => unreachable!("batches are queued when they arrive"),
            Request::ApiVersions => Response::ApiVersions,
            Request::Unsupported(refusal) => Response::Unsupported(refusal),
            Request::SaslHandshake { .. } => Response::SaslHandshake(is_authenticated()),
            Request::SaslAuthenticate { .. } => Response::SaslAuthenticate(is_authenticated()),
            Request::Metadata(request) => Response::Metadata(metadata::describe(rights, request).await?),
            Request::InitProducerId { is_transactional: true } => Response::InitProducerId(Err(no_transactions())),
            Request::InitProducerId { .. } => {
                Response::InitProducerId(Ok((new_nonce()? >> (u64::BITS - PRODUCER_ID_BITS)) as i64))
            }
            Request::DescribeConfigs(resources) => {
                let mut results = Vec::new();
                for resource in resources {
                    let result = Box::pin(describe_configs::describe(port, caller, &resource)).await;
                    results.push((resource, result));
                }
                Response::DescribeConfigs(results)
            }
            Request::ListOffsets { times } => {
                let has_grant = has_default_grant(&*port.backend, caller);
                let list = |name: String, index, time_ms| async move {
                    let partition = Partition::find(caller, &name, index).await.map(|it| it.for_reader(has_grant));
                    let partition = partition.map_err(|error| error.retriable_as(ErrorCode::NotLeaderOrFollower))?;
                    let search = async {
                        let _search = caller.quota.searches.wait_for(1).await;
                        partition.offset_at(time_ms, &port.time_indexes).await
                    };
                    caller.leaders.while_led(partition.log.shard_number(), search).await.map_err(Error::of_read)?
                };
                Response::ListOffsets(serve_partitions(times, list).await)
            }
            Request::CreateTopics { topics, timeout_ms, validate_only } => {
                let results = Box::pin(create_topics::create(rights, &topics, timeout_ms, validate_only)).await;
                Response::CreateTopics(topics.into_iter().map(|topic| topic.name).zip(results).collect())
            }
            Request::DeleteTopics { topics, timeout_ms } => {
                let results = delete_topics::delete(rights, &topics, timeout_ms).await;
                Response::DeleteTopics(topics.into_iter().zip(results).collect())
            }
            Request::DeleteRecords { offsets, timeout_ms } => {
                Response::DeleteRecords(delete_records::delete(rights, offsets, timeout_ms).await)
            }
            Request::AlterConfigs { alterations, validate_only } => {
                let results = alter_configs::alter(rights, &alterations, validate_only).await;
                Response::AlterConfigs(alterations.into_iter().map(|it| it.resource).zip(results).collect())
            }
            Request::FindCoordinator { is_transactional: true, .. } => {
                Response::FindCoordinator(Err(no_transactions()))
            }
            Request::FindCoordinator { group: name, .. } => {
                Response::FindCoordinator(Group::find_coordinator(coordinator, caller, &name).await)
            }
            Request::JoinGroup { group: name, mut join } => {
                join.client_host = format!("/{}", self.peer.ip().to_canonical());
                let group = group(&name).await;
                if group.is_ok() && kafka_streams::lacks_own_topics(caller, &join).await {
                    port.warn_of_kafka_streams(&name);
                }
                Group::join(group, join, bytes).await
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
            Request::OffsetDelete { group: name, partitions } => {
                Response::OffsetDelete(async { group(&name).await?.delete_offsets(partitions).await }.await)
            }
            Request::OffsetFetch { group, partitions, .. } => {
                Group::fetch_offsets(coordinator, caller, &group, partitions).await
            }
        };
        Ok((response, None))
    }

    /// Serves consecutive commits of one member.
    pub(super) async fn commit(
        &self,
        group: &str,
        sender: &Sender,
        requests: Vec<ByTopic<Committed>>,
    ) -> Vec<Response> {
        let group = async { Group::authorized(&self.port.coordinator, self.caller, group)?.claimed().await };
        Group::commit(group.await, sender, requests).await
    }
}
