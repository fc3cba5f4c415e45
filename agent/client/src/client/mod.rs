//! An async client that appends to and reads from the log through any agent of the cluster.
//!
//! The documentation for users is in `quorate::client`.

mod access;
mod admin;
mod agent_identity;
mod agent_speed;
mod append;
mod attempts;
pub(crate) mod backoff;
mod class;
mod closing;
mod compaction;
mod connect;
mod connection;
mod consumer;
mod control;
mod discovery;
pub mod enrol;
mod entries;
mod error;
mod events;
mod failover;
pub mod gaps;
mod group;
mod health;
mod identity_files;
mod item;
mod kv;
pub mod last;
mod lease;
mod listing;
pub mod local;
mod lock;
mod log_binding;
mod machine;
mod nonce;
pub(crate) mod pins;
mod pool;
mod probe_budget;
mod producer_scope;
mod reads;
mod renewing;
mod replicas;
mod retention;
mod retries;
mod retry_state;
mod routes;
mod routing;
mod saved_state;
mod selection;
mod services;
mod session;
mod shard_stream;
mod shared_status;
mod source;
mod spread;
mod streams;
mod tail;
mod tail_connections;
pub mod tails;
mod token;
mod topic;
mod write_session;

pub use access::AccessList;
pub use append::builder::AppendBuilder;
pub use append::ordered::{OrderedWriter, Pending, Stopped};
pub use append::producer::Producer;
pub use append::resumable::{InputWriter, Resumed};
pub use class::Class;
pub use compaction::CompactionRound;
pub use consumer::{Consume, Consumer, ConsumerLogs, IdleConsumer};
pub use discovery::ServiceWatch;
pub use entries::EntryTail;
pub use error::{ClientError, StartError};
pub use events::{Monitor, Query, Replies, Watch};
pub use events::{durable_event_record, record_event};
pub use group::SHARD_PAUSE;
pub use group::{Worker, WorkerGroup};
pub use identity_files::IdentityFiles;
pub use item::Item;
pub use kv::{Changes, Deduplicated};
pub use kv::{KeyWatch, Kv, ListBuilder, PutBuilder, Txn};
pub use lease::LeaseDeadline;
pub use lock::{Acquire, LockFailure};
pub use lock::{Lock, LockBuilder};
pub use nonce::{new_long_nonce, new_nonce};
pub use producer_scope::ProducerScope;
pub use quorate_protocol::api::{
    AppendOptions, Appended, AutopilotDecision, AutopilotExplained, AutopilotMember, AutopilotState, Code, Conflict,
    ConsumerInfo, Effect, Expect, Failure, Idempotency, MachineInfo, Member, Operated, PinInfo, Policy, ReadLevel,
    RecordFilter, Repeat, RetentionRequest, RetentionStatus, Start, Status, TagsChange, TagsOf, TailFrom, Transferred,
    Verb,
};
pub use tail::Tail;
pub use token::{CreatedToken, JoinTokenOptions};
pub use topic::InputRoute;
pub use topic::{
    CreatedTopic, Produced, ShardAppended, ShardError, ShardPending, ShardStopped, Topic, TopicProducer,
    TopicProducerError, TopicStopped, TopicTail, TopicWriter,
};

use crate::mutex::lock;
use append::held::HeldAppends;
use append::merged::Merger;
use attempts::{agent_timeout_ms, bounded};
use connection::Connector;
use error::error_from_failure;
use quorate_certs::{Date, Identity};
use quorate_protocol::api::{RequestKind, ResponseKind};
use quorate_protocol::compaction::ReadGuard;
use quorate_protocol::diagnostics::ClusterDiagnostics;
use quorate_protocol::limits::RECORD_BYTES_MAX_DEFAULT;
use quorate_protocol::log;
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_transport::rpc::RpcClient;
use quorate_transport::{BindError, Limits};
use session::{CallError, Session};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use write_session::WriteSession;

/// The default request timeout.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// The idle timeout of a connection. It bounds how long a tail (a streaming read of the log) waits for an unresponsive
/// agent.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of agent addresses that the client remembers. Members of the Raft group may double it.
const ADDRESSES_MAX: usize = 64;
/// The interval at which the client refreshes the member list. Refreshing is needed because all other members may be
/// replaced while the client stays connected to one agent.
const MEMBER_REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The addresses, identity and timeout of a [`Client`].
#[derive(Clone, Debug)]
pub struct ConnectOptions {
    /// The agents' addresses, as `HOST:PORT`. Host names are resolved, and every resulting address is tried.
    pub addrs: Vec<String>,
    /// The certificate and key with which the client authenticates.
    pub identity: Arc<Identity>,
    /// The request timeout, including connecting and retries. The default is 10 s; `Duration::MAX` means no limit.
    pub timeout: Duration,
    /// The maximum size of a record value that the client assumes at first. Before sending a larger value, the client
    /// fetches the cluster's actual limit. A value above the actual limit is rejected without being sent.
    pub record_bytes_max: usize,
    /// Whether to use only `addrs` and not discover other agents. Use this to query a specific agent about itself.
    pub pinned: bool,
}

impl ConnectOptions {
    /// Creates options with the given addresses and identity, and defaults for everything else.
    pub fn new<A: Into<String>>(addrs: impl IntoIterator<Item = A>, identity: impl Into<Arc<Identity>>) -> Self {
        Self {
            addrs: addrs.into_iter().map(Into::into).collect(),
            identity: identity.into(),
            timeout: TIMEOUT_DEFAULT,
            record_bytes_max: RECORD_BYTES_MAX_DEFAULT,
            pinned: false,
        }
    }

    /// Sets the request timeout.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Restricts the client to the given addresses, so that it does not discover other agents.
    #[must_use]
    pub fn pinned(self) -> Self {
        Self { pinned: true, ..self }
    }
}

/// A connection to the cluster that fails over between agents. Cloning is cheap, and clones share the connection.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    /// If set, the client only uses agents that serve the log with this id. A log that is restored from a backup gets a
    /// new id.
    log_id: Option<Arc<str>>,
    /// Whether each read first waits until the agent has every previously acknowledged write (a read barrier), which
    /// makes reads linearizable.
    reads_own_writes: bool,
    /// What the tails of a compacted shard assume about earlier reads.
    read_guard: ReadGuard,
    /// Whether tails prefer followers and learners to the agent of the session.
    spreads_reads: bool,
    /// The scope in which producers are opened and looked up.
    producer_scope: ProducerScope,
    timeout: Duration,
}

/// The state of the clients of one log.
struct Shared {
    common: Arc<Common>,
    /// `None` for the main log.
    shard: Option<Shard>,
    /// How often the identity had been replaced when the current session was opened.
    session_identity: AtomicUsize,
    timeout: Duration,
    record_bytes_max: AtomicUsize,
    pinned: bool,
    /// The addresses that the user configured.
    configured_addrs: Vec<String>,
    /// The known agent addresses, as `HOST:PORT`, with the most recently used first. Empty for a shard.
    addrs: Mutex<Vec<String>>,
    /// The current session. The lock is held while connecting, so that concurrent callers share one connection.
    session: tokio::sync::Mutex<Option<Arc<Session>>>,
    merger: Merger,
    held_appends: Arc<HeldAppends>,
    closing: Arc<closing::Closing>,
    writes: WriteSession,
    /// Set within this process, where one client serves many callers.
    status: Option<Box<shared_status::SharedStatus>>,
    replicas: replicas::Replicas,
}

/// The state that the clients of the main log and of all shards share.
struct Common {
    rpc: Mutex<Diallers>,
    /// How often the identity was replaced.
    identity_changes: AtomicUsize,
    pool: pool::Pool,
    /// The directory of the identity, if the client follows it.
    files: OnceLock<Arc<IdentityFiles>>,
}

/// The state that only the client of a shard has.
struct Shard {
    main: Arc<Shared>,
    route: routes::Route,
}

/// The endpoints that open connections, for the current and the previous identity.
struct Diallers {
    /// The identity of `current`, unless that connects within this process.
    identity: Option<Arc<Identity>>,
    /// The endpoint for new connections.
    current: Connector,
    /// The endpoint of the previous identity. Tails (streaming reads of the log) may still use this endpoint's
    /// connections, so closing the client must close this endpoint too.
    previous: Option<Connector>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("addrs", &*self.shared.main().addrs())
            .field("shard", &self.shard_number())
            .finish_non_exhaustive()
    }
}

impl Client {
    /// Connects to the first agent that responds.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn connect(options: ConnectOptions) -> Result<Self, ClientError> {
        let deadline = Instant::now() + bounded(options.timeout);
        let client = Self::new(options).map_err(|e| ClientError::Unreachable { why: e.to_string() })?;
        client.shared.session(deadline).await?;
        Ok(client)
    }

    /// Creates a client that connects lazily, on its first request. Must be called inside a tokio runtime.
    pub fn new(options: ConnectOptions) -> Result<Self, StartError> {
        if options.addrs.is_empty() {
            return Err(StartError::NoAddress);
        }
        let ConnectOptions { addrs, identity, timeout, record_bytes_max, pinned } = options;
        let diallers = Diallers { current: dialler(&identity)?, identity: Some(identity), previous: None };
        let mut shared = Shared::new(diallers, addrs).map_err(|error| StartError::Socket(error.what()))?;
        (shared.timeout, shared.record_bytes_max, shared.pinned) = (bounded(timeout), record_bytes_max.into(), pinned);
        Ok(Self::of(shared))
    }

    /// Creates a client that uses only `agent`.
    #[doc(hidden)]
    pub fn local(agent: Arc<dyn local::LocalAgent>) -> Result<Self, ClientError> {
        let addrs = vec![agent.welcome().name.clone()];
        Shared::new(Diallers { current: Connector::Local(agent), identity: None, previous: None }, addrs).map(Self::of)
    }

    fn of(shared: impl Into<Arc<Shared>>) -> Self {
        let shared: Arc<Shared> = shared.into();
        Self {
            timeout: shared.timeout,
            shared,
            log_id: None,
            reads_own_writes: false,
            read_guard: ReadGuard::Undecided,
            spreads_reads: false,
            producer_scope: ProducerScope::Own,
        }
    }

    /// Returns a client with another request timeout. It shares the connection.
    #[doc(hidden)]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    fn for_shard(&self, route: routes::Route) -> Result<Self, ClientError> {
        let main = self.main_log().shared;
        let shared = Shared {
            common: Arc::clone(&main.common),
            session_identity: AtomicUsize::new(0),
            timeout: main.timeout,
            record_bytes_max: AtomicUsize::new(main.record_bytes_max.load(Ordering::Relaxed)),
            pinned: main.pinned,
            configured_addrs: Vec::new(),
            addrs: Mutex::default(),
            session: tokio::sync::Mutex::new(None),
            merger: Merger::default(),
            held_appends: Arc::default(),
            closing: Arc::clone(&main.closing),
            writes: WriteSession::new(nonce::new_nonce()?),
            status: main.status.as_ref().map(|_| Box::default()),
            shard: Some(Shard { main, route }),
            replicas: replicas::Replicas::default(),
        };
        Ok(Self { shared: Arc::new(shared), log_id: None, ..*self })
    }

    /// Returns the client of the main log. It also sends the requests that concern an agent or the cluster, which a
    /// shard's session could deliver to another agent than the caller expects.
    fn main_log(&self) -> Self {
        match &self.shared.shard {
            Some(shard) => Self { shared: Arc::clone(&shard.main), log_id: None, ..*self },
            None => self.clone(),
        }
    }

    /// Returns the number of the shard that this client uses, or 0 for the main log.
    #[must_use]
    pub fn shard_number(&self) -> u32 {
        self.shared.route().map_or(0, |route| route.number)
    }

    /// Returns the index of this client's shard in its topic, and the number of the topic's shards.
    #[doc(hidden)]
    #[must_use]
    pub fn position_in_topic(&self) -> Option<(u32, u32)> {
        self.shared.route().map(|route| (route.index as u32, route.routes.topic().shards.len() as u32))
    }

    /// Sets the identity for new connections, for all clones of this client and the clients of all its shards.
    ///
    /// Certificates expire, so a long-running program should use [`renewing`](Self::renewing), or pass the renewed one
    /// here before the old one expires. Requests in flight and tails keep their existing connection, and use the new
    /// identity when they reconnect. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Fails if the identity is unusable or no socket can be opened. The client then keeps its current identity.
    pub fn set_identity(&self, identity: impl Into<Arc<Identity>>) -> Result<(), StartError> {
        self.shared.set_identity(identity.into())
    }

    /// Returns the team that the client's identity belongs to. Agents send such a client no whole entries, and leave out
    /// what the team may not read.
    #[doc(hidden)]
    pub fn team(&self) -> Option<quorate_certs::AgentName> {
        match &*self.shared.diallers() {
            Diallers { current: Connector::Local(agent), .. } => agent.team(),
            Diallers { identity, .. } => identity.as_ref()?.principal().team().cloned(),
        }
    }

    /// Returns how often [`set_identity`](Self::set_identity) has replaced the identity.
    pub(crate) fn identity_changes(&self) -> usize {
        self.shared.common.identity_changes.load(Ordering::Acquire)
    }

    /// Returns a client whose reads see every write that was acknowledged before they began, whichever agent serves
    /// them.
    ///
    /// This applies to [`tail`](Self::tail), [`tail_only`](Self::tail_only), [`entries`](Self::entries),
    /// [`streams`](Self::streams) and [`stream_info`](Self::stream_info), unless a tail requests a level other than
    /// [`ReadLevel::Committed`]. These reads are linearizable: each costs a round trip to the leader, and fails without
    /// a quorum. The new client shares the connection.
    #[must_use]
    pub fn read_your_writes(&self) -> Self {
        Self { reads_own_writes: true, ..self.clone() }
    }

    /// Returns the cluster members, as seen by the connected agent. [`member_listing`](Self::member_listing) also says
    /// whether that list is complete.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn members(&self) -> Result<Vec<Member>, ClientError> {
        match self.ask_agent(RequestKind::Members).await? {
            ResponseKind::Members(members) => Ok(members),
            _ => Err(unexpected("members")),
        }
    }

    /// Returns the status of the connected agent, including the state of the cluster as that agent sees it.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn status(&self) -> Result<Status, ClientError> {
        let request = |timeout| async move {
            match (Self { timeout, ..self.clone() }).ask_agent(RequestKind::Status).await? {
                ResponseKind::Status(status) => Ok(*status),
                _ => Err(unexpected("status")),
            }
        };
        match &self.shared.status {
            Some(shared) => shared.get(self.timeout, request).await,
            None => request(self.timeout).await,
        }
    }

    /// Returns the connected agent's diagnostics, which may explain why the cluster is unavailable. If `others` is set,
    /// the agent also collects those of the other agents.
    ///
    /// For the cluster's key-value facts, see [`shared_facts`](Self::shared_facts).
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn facts(&self, others: bool) -> Result<ClusterDiagnostics, ClientError> {
        match self.main_log().ask_agent(RequestKind::Facts { others }).await? {
            ResponseKind::Facts(picture) => Ok(*picture),
            _ => Err(unexpected("facts")),
        }
    }

    /// Waits until the connected agent can serve every record that was acknowledged before this call. Returns the
    /// offset after the last readable record.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn barrier(&self) -> Result<u64, ClientError> {
        self.readable(RequestKind::Barrier, Instant::now() + self.timeout).await
    }

    /// Waits until the connected agent can serve all records before the offset `next`. Returns the offset after the
    /// last readable record.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_for(&self, next: u64) -> Result<u64, ClientError> {
        self.readable(RequestKind::Await { next }, Instant::now() + self.timeout).await
    }

    /// Closes the client's connections, so that agents need not wait for the idle timeout. The clients of the main log
    /// and of all shards are closed together.
    ///
    /// Requests in flight fail with [`ClientError::Unknown`]. Before closing, the client waits up to two seconds for
    /// consumers and locks that were already dropped to release their leases. Consumers that are still open fail, and
    /// locks that are still held are lost.
    ///
    /// # Cancel safety
    /// If the future is dropped, the client may be partially closed. Call this method again to finish.
    pub async fn close(&self) {
        self.shared.closing.close().await;
        self.shared.common.pool.close();
        let previous = self.shared.diallers().previous.take();
        if let Some(previous) = previous {
            previous.close().await;
        }
        let current = self.shared.diallers().current.clone();
        current.close().await;
    }

    /// Returns the request timeout.
    #[doc(hidden)]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }
}

/// Creates an endpoint on its own UDP port that opens connections as `identity`.
fn dialler(identity: &Identity) -> Result<Connector, StartError> {
    let limits = Limits { rpc_idle: IDLE_TIMEOUT, ..Limits::default() };
    RpcClient::new(identity, env!("CARGO_PKG_VERSION"), 0, limits).map(Connector::Quic).map_err(|error| match error {
        BindError::Identity(why) => StartError::Identity(why),
        other => StartError::Socket(other.to_string()),
    })
}

fn unexpected(what: &str) -> ClientError {
    ClientError::Protocol { why: format!("the response does not match the {what} request") }
}

impl Shared {
    /// Creates the state of a client of the main log that is pinned to `addrs`, with the default limits.
    fn new(diallers: Diallers, addrs: Vec<String>) -> Result<Self, ClientError> {
        let status = matches!(diallers.current, Connector::Local(_)).then(Box::default);
        let common = Common {
            rpc: Mutex::new(diallers),
            identity_changes: AtomicUsize::new(0),
            pool: pool::Pool::default(),
            files: OnceLock::new(),
        };
        Ok(Self {
            common: Arc::new(common),
            shard: None,
            session_identity: AtomicUsize::new(0),
            timeout: TIMEOUT_DEFAULT,
            record_bytes_max: AtomicUsize::new(RECORD_BYTES_MAX_DEFAULT),
            pinned: true,
            configured_addrs: addrs.clone(),
            addrs: Mutex::new(addrs),
            session: tokio::sync::Mutex::new(None),
            merger: Merger::default(),
            held_appends: Arc::default(),
            closing: Arc::default(),
            writes: WriteSession::new(nonce::new_nonce()?),
            status,
            replicas: replicas::Replicas::default(),
        })
    }

    fn addrs(&self) -> std::sync::MutexGuard<'_, Vec<String>> {
        lock(&self.addrs)
    }

    fn diallers(&self) -> std::sync::MutexGuard<'_, Diallers> {
        lock(&self.common.rpc)
    }

    fn identity(&self) -> Option<Arc<Identity>> {
        self.diallers().identity.clone()
    }

    fn set_identity(&self, identity: Arc<Identity>) -> Result<(), StartError> {
        let new = dialler(&identity)?;
        let mut rpc = self.diallers();
        rpc.previous = Some(std::mem::replace(&mut rpc.current, new));
        rpc.identity = Some(identity);
        self.common.identity_changes.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Adopts the identity in the client's directory, if that is valid and differs from the current one.
    fn reload_identity(&self) {
        let Some(files) = self.common.files.get() else { return };
        let adopt = |stored: Identity| match self.identity().is_some_and(|it| it.fingerprint() == stored.fingerprint())
        {
            true => Ok(()),
            false => self.set_identity(Arc::new(stored)).map_err(|error| error.to_string()),
        };
        if let Err(why) = Identity::load(&files.dir).map_err(|error| error.to_string()).and_then(adopt) {
            log::debug!("the client keeps its certificate: {why}");
        }
    }

    /// Reloads an expired identity before it is used. The task that does so earlier cannot run while the process is
    /// suspended, or blocked on its output.
    fn reload_if_expired(&self) {
        if self.common.files.get().is_some() && self.identity().is_some_and(|it| Date::now() >= it.not_after()) {
            self.reload_identity();
        }
    }

    fn dialler(&self) -> Connector {
        self.reload_if_expired();
        self.diallers().current.clone()
    }

    fn pooled_dialler(&self) -> pool::Dialler {
        self.reload_if_expired();
        let diallers = self.diallers();
        pool::Dialler {
            rpc: diallers.current.clone(),
            generation: self.common.identity_changes.load(Ordering::Acquire),
        }
    }

    fn main(&self) -> &Self {
        self.shard.as_ref().map_or(self, |shard| &shard.main)
    }

    fn route(&self) -> Option<&routes::Route> {
        self.shard.as_ref().map(|shard| &shard.route)
    }

    /// Returns the current session, or connects to an agent if there is no usable one.
    async fn session(self: &Arc<Self>, deadline: Instant) -> Result<Arc<Session>, ClientError> {
        match self.usable_session() {
            Some(session) => Ok(session),
            // Boxed, so that the future of each request stays small.
            None => Box::pin(self.await_session(deadline)).await,
        }
    }

    /// Returns the current session, if it is usable and no other request is replacing it.
    fn usable_session(&self) -> Option<Arc<Session>> {
        let slot = self.session.try_lock().ok()?;
        let identity = self.common.identity_changes.load(Ordering::Acquire);
        let is_current = self.session_identity.load(Ordering::Relaxed) == identity;
        slot.as_ref().filter(|session| is_current && session.is_usable()).cloned()
    }

    async fn await_session(self: &Arc<Self>, deadline: Instant) -> Result<Arc<Session>, ClientError> {
        let Ok(mut slot) = tokio::time::timeout_at(deadline, self.session.lock()).await else {
            return Err(ClientError::Unreachable { why: "still connecting".into() });
        };
        let identity = self.common.identity_changes.load(Ordering::Acquire);
        if self.session_identity.swap(identity, Ordering::Relaxed) != identity {
            // Drop the session so that the next one uses the new identity. Requests in flight keep the old session
            // alive until they complete.
            *slot = None;
        }
        if let Some(session) = slot.as_ref() {
            if session.is_usable() {
                return Ok(session.clone());
            }
            // Requests in flight keep the old session alive. Only new requests go to another agent.
            if !self.pinned && self.shard.is_none() {
                self.addrs().rotate_left(1);
            }
        }
        if let Some(route) = self.route() {
            return self.rebind(route, &mut slot, deadline).await;
        }
        let session = self.connect(deadline).await?;
        Ok(self.install(&mut slot, session))
    }

    fn install(self: &Arc<Self>, slot: &mut Option<Arc<Session>>, session: Session) -> Arc<Session> {
        let session = slot.insert(Arc::new(session));
        if let Some((files, identity)) = self.common.files.get().zip(self.identity()) {
            files.connected(&identity, session.connection());
        }
        if self.shard.is_some() {
            self.supervise_route(session);
        } else if !self.pinned {
            tokio::spawn(refresh_members(Arc::downgrade(self), Arc::downgrade(session)));
        }
        Arc::clone(session)
    }

    /// Uses `session`, which is connected to `addr`, for all new requests.
    async fn adopt(self: &Arc<Self>, addr: &str, session: Session) {
        let mut slot = self.session.lock().await;
        self.put_first(addr);
        self.install(&mut slot, session);
    }

    /// Returns whether the client knows more than one address. A shard has other holders, or an agent that relays.
    fn has_alternatives(&self) -> bool {
        self.shard.is_some() || self.addrs().len() > 1
    }

    /// Opens a session with the first agent that responds. An agent that fails between the handshake and the first
    /// stream is treated as unreachable.
    async fn connect(&self, deadline: Instant) -> Result<Session, ClientError> {
        loop {
            let addrs = self.addrs().clone();
            let renewed_by = self.common.files.get().and_then(|files| files.awaits_agents_until());
            let (addr, connection) =
                connect::connect_during_rotation(&self.dialler(), &addrs, deadline, renewed_by).await?;
            self.put_first(&addr);
            match Session::start(connection).await {
                Ok(session) => return Ok(session),
                Err(error) if !backoff::pause_before(deadline).await => return Err(error),
                Err(_) => self.addrs().rotate_left(1),
            }
        }
    }

    /// Stops using `session`, so that the next request goes to another agent. Does nothing if the client is pinned to
    /// its configured addresses, unless it uses a shard: the same agent may then relay to another holder.
    async fn switch_agent(&self, session: &Arc<Session>) {
        if !self.pinned || self.shard.is_some() {
            self.rotate(session).await;
        }
    }

    /// Makes the next request connect to the next known address. This also applies to a pinned client, which uses only
    /// its configured addresses. Does nothing if `session` was already replaced.
    async fn rotate(&self, session: &Arc<Session>) {
        let mut slot = self.session.lock().await;
        if slot.as_ref().is_some_and(|current| Arc::ptr_eq(current, session)) {
            *slot = None;
            match self.route().zip(session.binding()) {
                Some((route, binding)) => route.avoid(&binding.target.link.addr),
                None => self.addrs().rotate_left(1),
            }
        }
    }

    /// Updates the known addresses from a member list.
    ///
    /// Addresses that the user configured are always kept. A discovered address is dropped once its member has left. It
    /// is kept if its member is only reported as failed, because the agent that reports the failure may itself be
    /// partitioned.
    fn update_addrs(&self, members: &[Member]) {
        let mut addrs = self.addrs();
        let is_member = |addr: &String| members.iter().any(|m| m.addr == *addr && m.state != "left");
        let serving = addrs.first().cloned();
        addrs.retain(|addr| serving.as_ref() == Some(addr) || self.configured_addrs.contains(addr) || is_member(addr));
        // A member reports a wildcard address if it listens on all interfaces and has not yet learned its address from
        // a peer.
        let is_unspecified = |addr: &str| addr.parse::<SocketAddr>().is_ok_and(|addr| addr.ip().is_unspecified());
        // Skip agents that are being drained for maintenance, because they would only redirect the client.
        for member in members.iter().filter(|member| member.state == "alive" && !member.draining) {
            let is_dialable = member.addr.contains(':') && !is_unspecified(&member.addr);
            // `prefer_leader` needs the address of the leader, wherever it is in the list.
            let max = if member.raft == "none" { ADDRESSES_MAX } else { 2 * ADDRESSES_MAX };
            if addrs.len() < max && !addrs.contains(&member.addr) && is_dialable {
                addrs.push(member.addr.clone());
            }
        }
    }

    fn put_first(&self, addr: &str) {
        let mut addrs = self.addrs();
        if let Some(at) = addrs.iter().position(|known| known == addr) {
            addrs[..=at].rotate_right(1);
        }
    }
}

/// Periodically fetches the member list while the session is alive, so that the client keeps working after its
/// configured agents are replaced.
async fn refresh_members(shared: std::sync::Weak<Shared>, session: std::sync::Weak<Session>) {
    while let Some(current) = session.upgrade() {
        let deadline = Instant::now() + TIMEOUT_DEFAULT;
        let answer = current.call(|id| Request::Ask(RequestKind::Members).encode(id), deadline).await;
        let Some(shared) = shared.upgrade() else { return };
        let mut pause = MEMBER_REFRESH_INTERVAL;
        match answer {
            Ok(Response::Answer(ResponseKind::Members(members))) => {
                shared.update_addrs(&members);
                // The traffic of an idle client must not grow with the cluster.
                pause *= u32::try_from(members.len() / ADDRESSES_MAX).unwrap_or(1).max(1);
            }
            Ok(_) | Err(CallError::TimedOut { .. }) => {}
            Err(CallError::Sent(_) | CallError::NotSent(_)) => return,
        }
        drop((current, shared));
        sleep(pause).await;
    }
}

#[cfg(test)]
mod tests;
