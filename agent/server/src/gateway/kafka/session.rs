//! Passes each request of an authenticated connection to the part that serves it.

use super::codec::request::{ByTopic, NewTopic, Request, Sender};
use super::codec::response::Response;
use super::error::{Error, ErrorCode};
use super::fetch::Followers;
use super::group::Group;
use super::partition::{Partition, serve_partitions};
use super::port::Port;
use super::{create_topics, metadata};
use crate::gateway::caller::Caller;
use crate::gateway::quota::Permit;
use quorate_client::client::{ClientError, new_nonce};
use quorate_protocol::api::RequestKind;
use quorate_protocol::topics::{TopicOptions, TopicRequest};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The bounds of the timeout for creating a topic, in milliseconds.
const CREATE_TIMEOUT_MS_MIN: i32 = 5_000;
const CREATE_TIMEOUT_MS_MAX: i32 = 60_000;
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
            Request::ConsumerGroupHeartbeat => {
                let why = "only the classic group protocol is supported; set group.protocol=classic";
                Response::ConsumerGroupHeartbeat(Error::new(ErrorCode::UnsupportedVersion, why))
            }
            Request::SaslHandshake { .. } => Response::SaslHandshake(is_authenticated()),
            Request::SaslAuthenticate { .. } => Response::SaslAuthenticate(is_authenticated()),
            Request::Metadata { topics } => {
                Response::Metadata(metadata::describe(caller, &port.cluster, topics).await?)
            }
            Request::InitProducerId { is_transactional: true } => Response::InitProducerId(Err(no_transactions())),
            Request::InitProducerId { .. } => {
                Response::InitProducerId(Ok((new_nonce()? >> (u64::BITS - PRODUCER_ID_BITS)) as i64))
            }
            Request::DescribeConfigs(_) => Response::DescribeConfigs(Vec::new()),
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
                    let result = self.create_topic(&topic, timeout_ms, validate_only).await;
                    results.push((topic.name, result));
                }
                Response::CreateTopics(results)
            }
            Request::DeleteTopics { .. } => Response::DeleteTopics(Vec::new()),
            Request::FindCoordinator { is_transactional: true, .. } => {
                Response::FindCoordinator(Err(no_transactions()))
            }
            Request::FindCoordinator { group: name, .. } => Response::FindCoordinator(
                async { Group::authorized(coordinator, caller, &name)?.find_coordinator().await }.await,
            ),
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
            Request::ListGroups => Response::ListGroups(Ok(Vec::new())),
            Request::DescribeGroups(_) => Response::DescribeGroups(Vec::new()),
            Request::DeleteGroups(_) => Response::DeleteGroups(Vec::new()),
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

    /// Checks the caller's role first, because a topic with one partition needs no request to the cluster.
    async fn create_topic(&self, topic: &NewTopic, timeout_ms: i32, validate_only: bool) -> Result<(), Error> {
        let admin = match self.port.backend.anonymous_admin().filter(|_| !self.has_token) {
            Some(admin) => admin,
            None => {
                let request =
                    TopicRequest::Create { name: topic.name.clone(), options: TopicOptions::new(1), nonce: [0; 16] };
                self.port.backend.authorize(self.caller, RequestKind::Topics { request, timeout_ms: 0 }).map_err(
                    |failure| {
                        Error::of_client(
                            &ClientError::Failed(failure),
                            ErrorCode::TopicAuthorizationFailed,
                            ErrorCode::RequestTimedOut,
                        )
                    },
                )?;
                self.caller.client.clone()
            }
        };
        let timeout = Duration::from_millis(timeout_ms.clamp(CREATE_TIMEOUT_MS_MIN, CREATE_TIMEOUT_MS_MAX) as u64);
        create_topics::create(self.caller, &admin.with_timeout(timeout), topic, validate_only).await
    }
}
