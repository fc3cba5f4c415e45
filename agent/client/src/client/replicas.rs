//! What a client that spreads its reads knows about the replicas of one log.

use super::error::ClientError;
use super::session::Session;
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use tokio::sync::Mutex;
use tokio::time::Instant;

/// The agents that can serve one log. All tails of a client share their sessions and checks.
#[derive(Default)]
pub(super) struct Replicas {
    pub(super) list: Mutex<ReplicaList>,
    /// Whichever agent serves the client's other requests.
    pub(super) connected: Arc<Replica>,
    /// The random first turn, which spreads the tails of different processes.
    pub(super) first_turn: OnceLock<usize>,
    /// The number of tails so far that end, and that follow. They are counted separately, because a consumer opens one
    /// of each, and all consumers would otherwise choose the same of two followers.
    pub(super) turns: [AtomicUsize; 2],
}

#[derive(Default)]
pub(super) struct ReplicaList {
    /// The followers and learners, sorted by address.
    pub(super) followers: Vec<Arc<Replica>>,
    pub(super) leader: Option<Arc<Replica>>,
    pub(super) requested_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Replica {
    /// `None` for the client's agent.
    pub(super) addr: Option<SocketAddr>,
    /// Locked during a check, so that concurrent tails share it.
    pub(super) state: Mutex<ReplicaState>,
}

#[derive(Default)]
pub(super) struct ReplicaState {
    /// The session, and how often the client's identity had been replaced when it was opened.
    pub(super) session: Option<(Arc<Session>, usize)>,
    /// The start of the last check if it passed, or else its end.
    pub(super) checked: Option<(Instant, Result<Arc<Session>, ClientError>)>,
}
