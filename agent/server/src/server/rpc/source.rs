//! The interface through which the dispatcher receives requests, and the memory that each request reserves.

use bytes::Bytes;
use quorate_protocol::api::progress::LOOKUP_NAMES_MAX;
use quorate_protocol::api::{Code, ConsumerRequest, Failure, Protocol, RequestKind, WorkerRequest, not_applied};
use quorate_protocol::codec::Malformed;
use quorate_protocol::kv::locks::LockProtocol;
use quorate_protocol::kv::request::RESPONSE_BYTES_MAX;
use quorate_protocol::wire::rpc::Request;

/// The extra bytes that each request reserves within the limit on in-flight requests, in addition to its own size. They
/// cover bookkeeping and a short response.
const REQUEST_BYTES: usize = 1 << 10;
/// The bytes reserved for a member list response while its request is in flight. Enough for a few hundred members.
const MEMBERS_BYTES: usize = 64 << 10;
/// The bytes reserved for a large response, such as the diagnostics of several agents, while its request is in flight.
const LARGE_RESPONSE_BYTES: usize = 256 << 10;
/// The bytes reserved for a status response while its request is in flight.
const STATUS_BYTES: usize = 16 << 10;
/// The bytes reserved for an overview response while its request is in flight. An overview contains the members and the
/// status.
const OVERVIEW_BYTES: usize = MEMBERS_BYTES + STATUS_BYTES;
/// The bytes reserved for an autopilot response while its request is in flight. The autopilot decides which agents
/// vote. Its response lists the latest decisions, and every agent with the reasons for that agent's role.
const AUTOPILOT_BYTES: usize = 128 << 10;
/// The bytes reserved for a tags response while its request is in flight. Enough for the maximum size of an agent's
/// tags.
const TAGS_BYTES: usize = quorate_protocol::limits::TAGS_BYTES_MAX + REQUEST_BYTES;

/// Yields the requests of one stream, in order.
pub(in crate::server) trait RequestSource: Send + Sized + 'static {
    /// Waits for the next request. Returns `None` at the end of the stream, and an error for input that is not a
    /// request.
    ///
    /// The dispatcher reads nothing more after it has received `None` or an error.
    ///
    /// # Cancel safety
    /// Must be cancel safe.
    fn next(&mut self) -> impl Future<Output = Option<Result<DecodedRequest, Failure>>> + Send;

    /// Returns the next request if it has already arrived, without waiting. If reading from the stream fails, the next
    /// call to [`next`](Self::next) encounters that failure again.
    fn ready(&mut self) -> Option<Result<DecodedRequest, Failure>>;

    /// Ends the reading of requests. Returns the source if it must stay open while the responses are sent.
    fn into_idle(self) -> Option<Self> {
        Some(self)
    }
}

/// A request decoded from a client stream.
pub(in crate::server) struct DecodedRequest {
    /// The request id chosen by the client.
    pub(super) id: u64,
    /// The request's size in bytes for the limit on in-flight requests.
    pub(super) cost: usize,
    /// The size of the request's frame.
    pub(super) bytes: usize,
    pub(super) body: Request,
}

impl DecodedRequest {
    /// Wraps a request that arrived as `bytes` bytes.
    pub(in crate::server) fn new(id: u64, what: Request, bytes: usize) -> Self {
        Self { id, cost: bytes + response_reserve_bytes(&what), bytes, body: what }
    }
}

pub(super) fn decode(frame: Bytes) -> Result<DecodedRequest, Failure> {
    let bytes = frame.len();
    Request::decode(frame).map(|(id, what)| DecodedRequest::new(id, what, bytes)).map_err(malformed)
}

pub(super) fn malformed(error: Malformed) -> Failure {
    not_applied(Code::Invalid, error.to_string(), "upgrade the older program; `quorate --version` shows the version")
}

/// Returns whether `request` is a commit, a heartbeat or a command for a lock. Delaying it could end a lease.
pub(super) fn is_renewal(request: &Request) -> bool {
    match request {
        Request::Ask(RequestKind::Consume { ask, .. }) => {
            matches!(
                ask,
                ConsumerRequest::Commit { .. } | ConsumerRequest::Fence { .. } | ConsumerRequest::FencedCommit(_)
            )
        }
        Request::Ask(RequestKind::Workers { request, .. }) => matches!(request, WorkerRequest::Heartbeat { .. }),
        Request::Ask(RequestKind::Machine { request, .. }) => request.machine == LockProtocol::ID && !request.is_query,
        _ => false,
    }
}

/// Returns the bytes to reserve for a request's bookkeeping and its response, within the limit on in-flight requests.
fn response_reserve_bytes(what: &Request) -> usize {
    match what {
        Request::Ask(RequestKind::Members | RequestKind::MemberListing) => MEMBERS_BYTES,
        Request::Ask(RequestKind::Status) => STATUS_BYTES,
        Request::Ask(RequestKind::Overview) => OVERVIEW_BYTES,
        Request::Ask(RequestKind::Autopilot { .. }) => AUTOPILOT_BYTES,
        Request::Ask(RequestKind::Tags { .. }) => TAGS_BYTES,
        Request::Ask(
            RequestKind::Facts { .. }
            | RequestKind::SharedFacts { .. }
            | RequestKind::Streams(_)
            | RequestKind::Topics { .. }
            | RequestKind::Access { .. }
            | RequestKind::Workers { request: WorkerRequest::Owners, .. },
        ) => LARGE_RESPONSE_BYTES,
        Request::Ask(RequestKind::Consume {
            ask: ConsumerRequest::List { .. } | ConsumerRequest::ListUpTo { .. },
            ..
        }) => LARGE_RESPONSE_BYTES,
        // A producer's state takes at most 50 bytes in a response.
        Request::Ask(RequestKind::Producers { lookup, .. }) => {
            REQUEST_BYTES + 64 * lookup.names.len().min(LOOKUP_NAMES_MAX)
        }
        Request::Ask(RequestKind::Machine { request, .. }) => REQUEST_BYTES + request.response_bytes_max(),
        Request::Ask(RequestKind::Keys { request, .. }) => {
            REQUEST_BYTES + request.response_bytes_max.min(RESPONSE_BYTES_MAX) as usize
        }
        _ => REQUEST_BYTES,
    }
}
