//! The requests about access that simulated admins, clients and agents send, and what they remember of them.

use quorate_protocol::access::{AccessRequest, CredentialId};
use std::collections::BTreeMap;

/// A request to join or to renew.
#[derive(Clone, Copy, Debug)]
pub(super) struct Enrolment {
    pub(super) proof: CredentialId,
    pub(super) key: CredentialId,
}

/// A request whose response is awaited.
#[derive(Clone, Debug)]
pub(super) enum SentAccessRequest {
    /// An admin's request, and when it was sent.
    Admin(AccessRequest, u64),
    Enrol(Enrolment),
}

/// The state of all admins and clients. They share their credentials, so that several use one at the same time.
#[derive(Debug, Default)]
pub(super) struct AccessClients {
    /// The unanswered requests, by their index in `operations`.
    pub(super) sent: BTreeMap<usize, SentAccessRequest>,
    /// The join tokens for clients that were requested, oldest first.
    pub(super) tokens: Vec<CredentialId>,
    /// The keys for which clients have a certificate, oldest first.
    pub(super) keys: Vec<CredentialId>,
    /// The requests of clients to join or to renew, oldest first.
    pub(super) enrolments: Vec<Enrolment>,
}
