//! Three independent health probes: whether the agent is alive, whether it serves reads, and whether it accepts
//! appends.

use super::coalesced::Coalesced;
use crate::server::rpc::context::Context;
use crate::server::rpc::diagnostics::leader_status::LeaderStatusCache;
use quorate_node::node::Published;
use quorate_protocol::api::{Failure, RequestKind, ResponseKind, Status};
use quorate_protocol::cluster_size::{self, MESH_MAX};
use quorate_protocol::wire::rpc::Response;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Timeout for a probe's request to the node. Short, because probing clients have short timeouts too.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// If too many write probes are already waiting for a quorum, a further probe gets the last result instead. This is the
/// maximum age of that result. The age is longer than the duration of one attempt that times out.
const OVERFLOW_VERDICT_AGE: Duration = Duration::from_secs(3);
/// How long a write probe waits before it fails, if too many probes are already waiting for a quorum and there is no
/// recent cached result.
const OVERFLOW_WAIT: Duration = Duration::from_millis(100);

/// The result of a health probe, with an explanation for both success and failure.
pub(in crate::server) type Verdict = Result<String, String>;

pub(in crate::server) const STOPPING: &str = "this agent is stopping";

/// Returns why this agent refuses all reads, if it does.
pub(in crate::server) fn why_reads_are_refused(published: &Published) -> Option<&'static str> {
    match () {
        () if published.stopping => Some(STOPPING),
        () if published.is_second_log => Some("this agent has created a second log; `quorate status` says what to do"),
        () if published.drained => Some("this agent is drained; `quorate drain --undo` ends that"),
        () => None,
    }
}

/// Answers the health probes. Concurrent probes share their requests to the node.
pub(in crate::server) struct Health {
    context: Context,
    leader_status: LeaderStatusCache,
    status: Coalesced<Option<Arc<Status>>>,
    writable: Coalesced<Verdict>,
    keeps_up: Coalesced<Verdict>,
    /// Limits the number of probes that wait for a quorum.
    waiting: Semaphore,
}

impl Health {
    /// Creates the probe handler. At most `waiting_max` probes wait for a quorum at once; further ones get the latest
    /// cached result.
    pub(in crate::server) fn new(context: Context, waiting_max: usize) -> Self {
        Self {
            context,
            leader_status: LeaderStatusCache::default(),
            status: Coalesced::default(),
            writable: Coalesced::default(),
            keeps_up: Coalesced::default(),
            waiting: Semaphore::new(waiting_max),
        }
    }

    async fn status(&self) -> Option<Arc<Status>> {
        let request = async {
            match self.context.request(RequestKind::Overview, REQUEST_TIMEOUT).await {
                Some(Response::Overview(overview)) => {
                    self.leader_status.set_large(cluster_size::live(&overview.members) > MESH_MAX);
                    Some(Arc::new(overview.status))
                }
                _ => None,
            }
        };
        self.status.fresh(request).await
    }

    /// Liveness probe: checks that the node responds. If it does not, a restart may help.
    pub(in crate::server) async fn is_alive(&self) -> Verdict {
        match self.status().await {
            Some(status) => Ok(format!("agent {} runs", status.name)),
            None => Err(format!("the agent has not answered for {} s", REQUEST_TIMEOUT.as_secs())),
        }
    }

    /// Readiness probe: checks that this agent can serve reads.
    pub(in crate::server) async fn serves_reads(&self) -> Verdict {
        self.refuse_while_founding().await?;
        let published = self.context.published.borrow().clone();
        if let Some(why) = why_reads_are_refused(&published) {
            return Err(why.into());
        }
        if published.has_log && published.current {
            if published.is_short {
                self.ask_quorum(&self.keeps_up, self.confirm_reads()).await?;
            }
            return Ok(format!("records before offset {} can be read here", published.readable));
        }
        if !published.has_log && !published.replicas.is_empty() {
            return Ok("this agent has no copy of the log and reads from others".into());
        }
        let why = "this agent has not heard from a leader since it started, so it does not know how far it may read";
        Err(self.with_problem(why).await)
    }

    /// Write probe: checks that appends through this agent can succeed, which requires a quorum and free disk space on
    /// the leader.
    pub(in crate::server) async fn accepts_writes(&self) -> Verdict {
        self.refuse_while_founding().await?;
        self.ask_quorum(&self.writable, self.confirm_writes()).await
    }

    /// Returns the result of `check`, which may wait for a quorum, or of a concurrent one.
    async fn ask_quorum(&self, shared: &Coalesced<Verdict>, check: impl Future<Output = Verdict>) -> Verdict {
        let verdict = shared.fresh(check);
        if let Ok(_waiting) = self.waiting.try_acquire() {
            return verdict.await;
        }
        if let Some(latest) = shared.recent(OVERFLOW_VERDICT_AGE) {
            return latest;
        }
        let overloaded = |_| Err("too many requests are waiting for a quorum; retry later".into());
        timeout(OVERFLOW_WAIT, verdict).await.unwrap_or_else(overloaded)
    }

    async fn refuse_while_founding(&self) -> Result<(), String> {
        if self.context.is_founding() { Err(self.with_problem("the cluster is not founded yet").await) } else { Ok(()) }
    }

    /// Fails if this agent is behind its leader. Without a leader, it has all that it can know to be committed.
    async fn confirm_reads(&self) -> Verdict {
        let barrier = self.context.request(RequestKind::Barrier, REQUEST_TIMEOUT).await;
        let is_current = matches!(barrier, Some(Response::Answer(ResponseKind::Readable { .. })));
        if is_current || self.status().await.is_some_and(|status| status.leader.is_none()) {
            return Ok(String::new());
        }
        Err("the disk of this agent is nearly full, so it lacks the newest records".into())
    }

    async fn confirm_writes(&self) -> Verdict {
        match self.context.request(RequestKind::Barrier, REQUEST_TIMEOUT).await {
            Some(Response::Answer(ResponseKind::Readable { .. })) => {}
            Some(Response::Failed(Failure { what, .. })) => return Err(self.with_problem(&what).await),
            _ => return Err(self.with_problem("no quorum has confirmed a read in time").await),
        }
        let own = self.status().await;
        let leader = match own {
            Some(status) if status.raft == "leader" => Some(status),
            _ => {
                let first = self.context.published.borrow().replicas.first().copied();
                let rpc = self.context.peers.rpc_client();
                match first {
                    Some(leader) => self.leader_status.status(&rpc, leader).await.map(Arc::from),
                    None => None,
                }
            }
        };
        match leader {
            // A leader with a full disk transfers leadership to any voter that has free space. This leader has not done
            // so, which means that no other voter has free space.
            Some(leader) if leader.space.full && leader.raft == "leader" => Err(format!(
                "the disk of the leader, {}, is nearly full, and no other voter has free space",
                leader.name
            )),
            Some(leader) => Ok(format!("{} leads, and a quorum answers", leader.name)),
            None => Ok("a quorum answers".into()),
        }
    }

    async fn with_problem(&self, why: &str) -> String {
        let problem = self.status().await.and_then(|status| status.problems.first().cloned());
        problem.filter(|problem| problem != why).map_or_else(|| why.to_owned(), |problem| format!("{why}: {problem}"))
    }
}
