//! The kinds of request that the leader's command queue serves, and the dispatch of each to its validation rules.

use super::batch::Write;
use super::shares::CommandShares;
use super::validator::Validator;
use super::{consumers, machines, producers, queries, retention};
use crate::node::context::Context;
use crate::node::failures::{QUERY_BEFORE_RETRY, not_applied, not_committed, unknown_outcome};
use crate::node::host::Host;
use crate::node::message::{LeaderRequest, LeaderResponse};
use crate::node::replica::shares::Share;
use crate::node::replica::verdict::Verdict;
use quorate_protocol::api::progress::ProducerLookup;
use quorate_protocol::api::{
    Code, ConsumerRequest, Effect, Failure, MachineRequest, OpenProducerRequest, RetentionRequest,
};
use quorate_protocol::consumers::FencedCommit;

/// A command or a query for the replicated state.
#[derive(Debug)]
pub(crate) enum Request {
    Consumer(ConsumerRequest),
    OpenProducer(OpenProducerRequest),
    LookUpProducers(ProducerLookup),
    Retention(RetentionRequest),
    /// A command for a [`CommandMachine`](crate::machine::command::CommandMachine).
    Machine(MachineRequest),
    /// One of the [`queries`].
    Query(MachineRequest),
}

/// A class of requests with its own queue length limit, so that a flood of one class cannot lock out another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Queue {
    Consumers,
    Producers,
    Retention,
    Machines,
    /// Linearizable queries, which write nothing.
    Queries,
}

impl Queue {
    pub(super) const COUNT: usize = Self::Queries as usize + 1;

    /// The maximum number of queued requests.
    pub(super) fn capacity(self) -> usize {
        match self {
            // Enough for four requests per consumer, at the maximum number of consumers.
            Self::Consumers => 65_536,
            Self::Queries => 16_384,
            // Enough to fill one batch of commands.
            Self::Producers | Self::Machines => 1_024,
            // A small queue suffices, because only operators and backups send retention requests.
            Self::Retention => 64,
        }
    }

    /// Returns the name that error messages use for this queue's requests.
    pub(super) fn subject(self) -> &'static str {
        match self {
            Self::Consumers => "consumer requests",
            Self::Producers => "producer registrations",
            Self::Retention => "retention requests",
            Self::Machines => "commands",
            Self::Queries => "queries",
        }
    }
}

impl TryFrom<LeaderRequest> for Request {
    /// The unchanged request, if it is not one that the command queue serves.
    type Error = LeaderRequest;

    fn try_from(request: LeaderRequest) -> Result<Self, LeaderRequest> {
        match request {
            LeaderRequest::Consume(request) => Ok(Self::Consumer(request)),
            LeaderRequest::Open(opening) => Ok(Self::OpenProducer(opening)),
            LeaderRequest::Producers(lookup) => Ok(Self::LookUpProducers(lookup)),
            LeaderRequest::Keep(request) => Ok(Self::Retention(request)),
            LeaderRequest::Machine(request) if request.is_query => Ok(Self::Query(request)),
            LeaderRequest::Machine(request) => Ok(Self::Machine(request)),
            other => Err(other),
        }
    }
}

impl Request {
    pub(super) fn queue(&self) -> Queue {
        match self {
            Self::Retention(RetentionRequest::Show) | Self::LookUpProducers(_) | Self::Query(_) => Queue::Queries,
            Self::Consumer(_) => Queue::Consumers,
            Self::OpenProducer(_) => Queue::Producers,
            Self::Retention(_) => Queue::Retention,
            Self::Machine(_) => Queue::Machines,
        }
    }

    /// Returns the name of the client, or the empty string if this kind of request does not carry it.
    pub(super) fn client(&self) -> &str {
        match self {
            Self::Consumer(
                ConsumerRequest::Open { who, .. }
                | ConsumerRequest::OpenWithLease { who, .. }
                | ConsumerRequest::Fence { who, .. }
                | ConsumerRequest::FencedCommit(FencedCommit { who, .. }),
            )
            | Self::OpenProducer(OpenProducerRequest { who, .. })
            | Self::LookUpProducers(ProducerLookup { who, .. })
            | Self::Machine(MachineRequest { client: who, .. })
            | Self::Query(MachineRequest { client: who, .. }) => who,
            Self::Consumer(_) | Self::Retention(_) => "",
        }
    }

    /// If this request is a retention hold, which protects records from trimming, returns the first offset that it
    /// protects.
    pub(super) fn hold_from(&self) -> Option<u64> {
        if let Self::Retention(RetentionRequest::Hold { from, .. }) = self { Some(*from) } else { None }
    }

    /// Returns whether this request commits a position that its consumer has not reached, or is part of a fenced commit.
    pub(super) fn advances_consumer(&self, cx: &Context) -> bool {
        matches!(self, Self::Consumer(request) if consumers::advances(cx, request))
    }

    /// If this is a query, returns a value that changes whenever it may have an answer.
    pub(super) fn query_generation(&self, cx: &Context) -> Option<u128> {
        let Self::Query(request) = self else { return None };
        queries::generation(cx, request)
    }

    /// Runs the checks that are needed only once, when the request arrives. Returns the response if the request need
    /// not be queued.
    pub(super) fn admit(&self, validator: &Validator<'_>) -> Result<Option<LeaderResponse>, Failure> {
        match self {
            Self::Consumer(request) => Ok(consumers::precheck(validator, request)?.map(LeaderResponse::Consumers)),
            Self::OpenProducer(opening) => producers::precheck(opening).map(|()| None),
            Self::LookUpProducers(lookup) => {
                Ok(Some(LeaderResponse::Producers(producers::look_up(validator, lookup)?)))
            }
            Self::Retention(_) => Ok(None),
            Self::Machine(request) => machines::precheck(request).map(|()| None),
            Self::Query(request) => queries::precheck(request).map(|()| None),
        }
    }

    /// Validates the request against the applied state. `is_proposed` means that the request has already been written
    /// to the log once. `arrived_us` is the lease clock at its arrival.
    pub(super) fn validate(
        &self,
        validator: &Validator<'_>,
        is_proposed: bool,
        arrived_us: u64,
    ) -> Verdict<LeaderResponse, Write> {
        // This also applies to a fence that is raised already, and needs no write.
        if let Self::Consumer(ConsumerRequest::Fence { name, who, .. }) = self
            && let Some(share) = Share::of(validator.host, who)
            && let Err(obstacle) = CommandShares::fence(&validator.cx.state, &share, name)
        {
            return obstacle.into();
        }
        let verdict = self.validate_for_any_client(validator, is_proposed, arrived_us);
        let (Verdict::Write(_), Some(share)) = (&verdict, Share::of(validator.host, self.client())) else {
            return verdict;
        };
        let (cx, mut shares) = (validator.cx, validator.shares.borrow_mut());
        let admitted = match self {
            Self::Consumer(ConsumerRequest::Open { name, .. } | ConsumerRequest::OpenWithLease { name, .. }) => {
                shares.open_consumer(&cx.state, &share, name)
            }
            Self::Consumer(ConsumerRequest::FencedCommit(commit))
                if cx.state.consumers.named(&commit.name).is_none() =>
            {
                shares.open_consumer(&cx.state, &share, &commit.name)
            }
            Self::OpenProducer(opening) => {
                shares.open_producer(&cx.state, &share, opening, (cx.lease_clock.us() / 1_000_000) as u32)
            }
            Self::Machine(request) => shares.execute(&cx.state, &share, request),
            Self::Consumer(_) | Self::LookUpProducers(_) | Self::Retention(_) | Self::Query(_) => Ok(()),
        };
        admitted.map_or_else(Verdict::from, |()| verdict)
    }

    fn validate_for_any_client(
        &self,
        validator: &Validator<'_>,
        is_proposed: bool,
        arrived_us: u64,
    ) -> Verdict<LeaderResponse, Write> {
        match self {
            Self::Consumer(request) => {
                consumers::validate(validator, request, (is_proposed, arrived_us)).map(LeaderResponse::Consumers)
            }
            Self::OpenProducer(opening) => producers::validate(validator, opening).map(LeaderResponse::Opened),
            Self::LookUpProducers(lookup) => {
                Verdict::IfLeading(producers::look_up(validator, lookup)).map(LeaderResponse::Producers)
            }
            Self::Retention(request) => retention::validate(validator, request).map(LeaderResponse::Kept),
            // State machine commands are not idempotent, so never write one a second time.
            Self::Machine(_) if is_proposed => Verdict::Wait,
            Self::Machine(request) => machines::validate(validator, request).map(LeaderResponse::Machine),
            Self::Query(request) => queries::answer(validator, request).map(LeaderResponse::Machine),
        }
    }

    /// Returns the error for a request that has reached its deadline. `is_proposed` means that it is in the log.
    pub(super) fn timed_out(&self, host: &Host, cx: &Context, is_proposed: bool) -> Failure {
        let subject = match self {
            _ if self.queue() == Queue::Queries => {
                let hint = "retry when `quorate status` shows a leader";
                return Failure { effect: Effect::None, ..not_applied(Code::NoQuorum, cx.why_no_leader(host), hint) };
            }
            Self::Consumer(request) if is_proposed && request.lease().is_some() => "the lease of the consumer",
            Self::Consumer(request) => return consumers::timed_out(cx, request),
            Self::OpenProducer(_) => "the registration of the producer",
            Self::Retention(RetentionRequest::Trim { .. }) => "the trim",
            Self::Retention(RetentionRequest::Hold { .. } | RetentionRequest::Release { .. }) => {
                "the change of a backup's hold on the records"
            }
            Self::Retention(_) => "the retention request",
            Self::LookUpProducers(_) | Self::Machine(_) | Self::Query(_) => {
                return unknown_outcome("the command was not committed in time", QUERY_BEFORE_RETRY);
            }
        };
        not_committed(cx.leading.no_space.as_ref(), subject)
    }

    /// Returns the error for a request that was in the log, but not applied, when the leader lost its leadership.
    pub(super) fn interrupted(&self) -> Failure {
        let what = "the leader changed before this was committed";
        match self {
            // These requests are safe to retry. Each carries a random request id (`claim`) or a fencing token, by which
            // the next leader recognizes the retry.
            Self::Consumer(_) | Self::OpenProducer(_) | Self::LookUpProducers(_) => {
                unknown_outcome(what, "retry: the request is idempotent")
            }
            Self::Retention(_) => {
                unknown_outcome(what, "check with `quorate log keep`, and repeat the command if needed")
            }
            Self::Machine(_) | Self::Query(_) => unknown_outcome(what, QUERY_BEFORE_RETRY),
        }
    }
}
