//! The request for a tail, in its three forms.

use crate::server::access::rights::Rights;
use quorate_protocol::api::{RecordFilter, TailFrom};
use quorate_protocol::wire::rpc::Request;
use tokio::sync::watch;

/// A client's tail request, whichever frame has carried it.
#[derive(Debug)]
pub(in crate::server::rpc) struct TailRequest {
    pub(super) from: TailFrom,
    /// The record filter. Set if the client accepts individual records instead of whole entries.
    pub(super) only: Option<Box<RecordFilter>>,
    /// Whether the client understands progress frames, which carry only a position.
    pub(super) accepts_progress: bool,
    /// The current rights of the client's team, if it has one.
    pub(super) rights: Option<watch::Receiver<Rights>>,
}

impl TailRequest {
    /// Extracts the tail parameters from `request`. Returns `None` if it is not a tail request.
    pub(in crate::server::rpc) fn from_request(request: &Request) -> Option<Self> {
        let (from, only, accepts_progress) = match request {
            Request::Tail(from) => (from, None, false),
            Request::TailWithProgress(from) => (from, None, true),
            Request::Records(from, only) => (from, Some(only.clone()), true),
            _ => return None,
        };
        Some(Self { from: from.clone(), only, accepts_progress, rights: None })
    }

    /// Returns whether the sender claims to read on behalf of a client of its own.
    pub(in crate::server::rpc) fn is_proxied(&self) -> bool {
        self.from.hops > 0
    }

    /// Builds the request to send to another agent.
    pub(super) fn to_request(&self) -> Request {
        match &self.only {
            Some(only) => Request::Records(self.from.clone(), only.clone()),
            None if self.accepts_progress => Request::TailWithProgress(self.from.clone()),
            None => Request::Tail(self.from.clone()),
        }
    }
}
