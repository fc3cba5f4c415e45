//! Authenticates the callers of the HTTP API and the Kafka port against the access table, and gives each a client in this process.

use super::token::{self, TokenRefusal};
use crate::server::endpoints::health::{self, Health};
use crate::server::rpc::caller::Caller as RpcCaller;
use crate::server::rpc::context::Context;
use crate::server::rpc::local::LocalConnection;
use futures_util::future::BoxFuture;
use quorate_certs::{ApiToken, ClusterId, Date, Principal, Role};
use quorate_client::client::{Client, ClientError};
use quorate_gateway::gateway::backend::{Backend, Probe, Refusal};
use quorate_gateway::gateway::caller::Caller;
use quorate_gateway::gateway::quota::Quotas;
use quorate_protocol::access::CredentialId;
use quorate_protocol::diagnosis::AuthorityKind;
use quorate_protocol::limits::RECORD_BYTES_MAX_CEILING;
use quorate_transport::Endpoint;
use quorate_transport::rpc::{RpcClient, RpcWelcome};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The name of the caller that has no token.
pub(super) const DEV_NAME: &str = "dev";
/// The interval at which a token in use is checked for expiry.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a caller without requests keeps its client.
const UNUSED_MAX: Duration = Duration::from_mins(10);
/// The number of probes that may wait for a quorum at a time.
const PROBES_WAITING_MAX: usize = 32;
const NEW_TOKEN_HINT: &str = "send `Authorization: Bearer TOKEN` with a token from `quorate token create api`";

/// The callers by the ids of their tokens, each with the time of its last request.
type Callers = Arc<Mutex<BTreeMap<Option<CredentialId>, (Arc<Caller>, std::time::Instant)>>>;

pub(in crate::server) struct AgentBackend {
    pub(super) context: Context,
    health: Health,
    welcome: RpcWelcome,
    rpc: RpcClient,
    pub(super) cluster: ClusterId,
    pub(super) is_dev: bool,
    pub(super) quotas: Quotas,
    callers: Callers,
}

impl AgentBackend {
    /// With `is_dev`, requests without a token may append. That is safe only if the port is on a loopback address.
    pub(in crate::server) fn new(context: Context, endpoint: &Endpoint, cluster: ClusterId, is_dev: bool) -> Self {
        // The log id may change, so clients must ask for it.
        let welcome = RpcWelcome { log_id: None, ..endpoint.rpc_welcome() };
        Self {
            health: Health::new(context.clone(), PROBES_WAITING_MAX),
            context,
            welcome,
            rpc: endpoint.rpc_client(),
            cluster,
            is_dev,
            quotas: Quotas::default(),
            callers: Callers::default(),
        }
    }

    /// Creates a client in this process, whose requests are those of `principal`.
    pub(super) fn client(&self, principal: Principal, id: Option<CredentialId>) -> Result<Client, ClientError> {
        let (context, welcome) = (self.context.clone(), self.welcome.clone());
        // Streams that are relayed for one caller share a connection. Those of QUIC clients count up from zero.
        let connection_id = xxhash_rust::xxh3::xxh3_64(principal.name().to_string().as_bytes()) | 1 << 63;
        Client::local(Arc::new(LocalConnection {
            caller: RpcCaller::new(principal, id, connection_id),
            context,
            welcome,
        }))
    }

    fn caller(&self, principal: Principal, token: Option<ApiToken>) -> Result<Arc<Caller>, Refusal> {
        let id = token.as_ref().map(|token| CredentialId(token.hash().to_bytes()));
        let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((caller, used_at)) = callers.get_mut(&id) {
            *used_at = std::time::Instant::now();
            return Ok(Arc::clone(caller));
        }
        let (name, role) = (principal.name().to_string(), principal.role());
        let client = self.client(principal, id).map_err(|error| Refusal::Unavailable(error.what()))?;
        let caller = Caller::new(name.clone(), role, client, self.quotas.of(&name));
        #[cfg(feature = "kafka")]
        let caller = {
            let shards = self.context.shards.borrow();
            caller.following(shards.leaderless.clone(), shards.last_shard.clone())
        };
        let caller = Arc::new(caller);
        callers.insert(id, (Arc::clone(&caller), std::time::Instant::now()));
        if let Some(token) = token {
            tokio::spawn(supervise(token, self.cluster, self.context.clone(), Arc::clone(&self.callers)));
        }
        Ok(caller)
    }
}

impl Backend for AgentBackend {
    fn authenticate(&self, token: Option<&str>) -> Result<Arc<Caller>, Refusal> {
        let refused = |what: String| Refusal::Token { what, hint: NEW_TOKEN_HINT };
        let Some(token) = token else {
            let dev = self.is_dev.then(|| Principal::client(self.cluster, Role::Append, DEV_NAME).ok()).flatten();
            return self.caller(dev.ok_or_else(|| refused("the request has no token".into()))?, None);
        };
        let token = token.parse::<ApiToken>().map_err(|error| refused(error.to_string()))?;
        // The flag is read first, because it is set after the table.
        let has_caught_up = self.context.access_has_caught_up.load(Ordering::Acquire);
        let principal = match &*self.context.access.borrow() {
            Some(table) => token::authenticate(table, self.cluster, &token, Date::now()),
            None => return Err(Refusal::Unavailable("this agent has no access table until it hears a leader".into())),
        };
        // The token may have been created while this agent was down.
        if principal == Err(TokenRefusal::Unknown) && !has_caught_up {
            let why = "this agent does not know the token, but no leader has updated its access table since it started";
            return Err(Refusal::Unavailable(why.into()));
        }
        self.caller(principal.map_err(|refusal| refused(refusal.to_string()))?, Some(token))
    }

    fn authority_kind(&self) -> AuthorityKind {
        let is_own = self.context.access.borrow().as_ref().is_some_and(|table| table.authority().is_some());
        if is_own { AuthorityKind::Own } else { AuthorityKind::Outside }
    }

    fn dialler(&self) -> Option<RpcClient> {
        Some(self.rpc.clone())
    }

    fn probe(&self, probe: Probe) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            match probe {
                Probe::Alive => self.health.is_alive().await.is_ok(),
                Probe::Reads => self.health.serves_reads().await.is_ok(),
                Probe::Writes => self.health.accepts_writes().await.is_ok(),
            }
        })
    }

    fn why_reads_are_refused(&self) -> Option<&'static str> {
        health::why_reads_are_refused(&self.context.published.borrow())
    }

    fn reads_refused(&self) -> BoxFuture<'static, &'static str> {
        let mut availability = self.context.feed.availability();
        Box::pin(async move {
            let refusing = availability.wait_for(|published| health::why_reads_are_refused(published).is_some()).await;
            refusing.ok().and_then(|published| health::why_reads_are_refused(&published)).unwrap_or(health::STOPPING)
        })
    }

    fn record_bytes_max(&self) -> usize {
        match self.context.published.borrow().record_bytes_max {
            // A request can arrive before the node's first tick. The node validates it either way.
            0 => RECORD_BYTES_MAX_CEILING,
            bytes => bytes,
        }
    }
}

/// Ends the caller of `token` once the token is revoked or has expired, and drops it once it is unused.
async fn supervise(token: ApiToken, cluster: ClusterId, mut context: Context, callers: Callers) {
    let id = Some(CredentialId(token.hash().to_bytes()));
    loop {
        let check = |table| token::authenticate(table, cluster, &token, Date::now()).err();
        let refusal = context.access.borrow_and_update().as_ref().and_then(check);
        {
            let mut callers = callers.lock().unwrap_or_else(PoisonError::into_inner);
            let Some((caller, used_at)) = callers.get(&id) else { return };
            refusal.inspect(|refusal| caller.end(refusal.to_string()));
            if refusal.is_some() || Arc::strong_count(caller) == 1 && used_at.elapsed() > UNUSED_MAX {
                callers.remove(&id);
                return;
            }
        }
        if let Ok(Err(_)) = tokio::time::timeout(EXPIRY_INTERVAL, context.access.changed()).await {
            return;
        }
    }
}
