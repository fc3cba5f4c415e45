//! The requests with which the Kafka port fences producers and commits, and the state of their simulated senders.

use super::client::append;
use super::fence_model::GROUP;
use super::plan::MS;
use crate::node::RequestBody;
use quorate_protocol::api::deletions::DeletionProtocol;
use quorate_protocol::api::{
    AppendOptions, ConsumerRequest, Idempotency, MachineRequest, OpenProducerRequest, RequestKind,
};
use quorate_protocol::consumers::FencedCommit;
use quorate_protocol::producer_epoch::{ProducerEpoch, claim_of};
use std::collections::{BTreeMap, BTreeSet};

/// `count` values from `first` on, which follow `at` records of their epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Batch {
    pub(super) first: u64,
    pub(super) count: u64,
    pub(super) at: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum FenceRequest {
    Open { epoch: usize },
    Produce { epoch: usize, token: u64, batch: Batch },
    Fence { token: u64 },
    Commit { token: u64, epoch: u64, counter: u64, position: u64 },
    Seek { position: u64 },
    Drop,
    DeletedEnd(&'static str),
}

/// One idempotent producer, and the coordinators of one group.
#[derive(Debug, Default)]
pub(super) struct FenceClients {
    /// The token and the batches of each epoch that the producer has opened.
    pub(super) epochs: BTreeMap<usize, (u64, Vec<Batch>)>,
    /// The tokens and commit epochs that coordinators have obtained, oldest first.
    pub(super) grants: Vec<(u64, u64)>,
    /// The operations that sent a batch before the preceding one was committed. The log may refuse them.
    pub(super) early: BTreeSet<usize>,
    /// The unchecked requests, each with its operation and the length of the group's history when it was sent.
    pub(super) sent: Vec<(FenceRequest, usize, usize)>,
}

impl FenceRequest {
    pub(super) fn to_body(self, timeout_us: u64) -> RequestBody {
        let timeout_ms = u32::try_from(timeout_us / MS).unwrap_or(u32::MAX);
        let producer = |epoch| ProducerEpoch { id: 1, epoch: epoch as i16, topic: "t" }.name();
        let consume = |ask| RequestKind::Consume { ask, timeout_ms };
        let (name, who) = (GROUP.to_owned(), String::new());
        RequestBody::Ask(match self {
            Self::Open { epoch } => {
                let name = producer(epoch);
                RequestKind::Open { opening: OpenProducerRequest { who, claim: claim_of(&name), name }, timeout_ms }
            }
            Self::Produce { epoch, token, batch: Batch { first, count, at } } => {
                let options =
                    AppendOptions::new(Some(Idempotency::Producer { name: producer(epoch), token, at }), vec![]);
                return RequestBody::AppendOnTerms(append(first, count, timeout_us, 0), Box::new(options));
            }
            Self::Fence { token } => consume(ConsumerRequest::Fence { name, stream: None, token, who }),
            Self::Commit { token, epoch, counter, position } => {
                let commit = FencedCommit { name, token, epoch, counter, position, ..FencedCommit::default() };
                consume(ConsumerRequest::FencedCommit(commit))
            }
            Self::Seek { position } => consume(ConsumerRequest::Seek { name, position, number: 0 }),
            Self::Drop => consume(ConsumerRequest::Drop { name }),
            Self::DeletedEnd(stream) => {
                RequestKind::Machine { request: MachineRequest::query::<DeletionProtocol>(&stream.into()), timeout_ms }
            }
        })
    }
}
