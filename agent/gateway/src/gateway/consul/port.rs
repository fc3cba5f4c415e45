//! The state that the requests of the port share, and how their callers are identified.

use super::catalog::Catalog;
use super::key_index::KeyIndex;
use super::metrics::PortMetrics;
use super::reply::Error;
use crate::gateway::auth::{Gate, bearer_token};
use crate::gateway::backend::{Backend, Refusal};
use crate::gateway::caller::Caller;
use crate::gateway::problem::{Problem, ProblemCode};
use axum::extract::Request;
use axum::http::header::AUTHORIZATION;
use quorate_client::client::Client;
use std::sync::Arc;
use tokio::sync::watch;

/// Who sends the requests that have no token.
pub enum Anonymous {
    /// Nobody: they are refused.
    Refused,
    /// This caller.
    Caller(Arc<Caller>),
    /// The owner of the token that this function reads. It is called for each request, so that the token can be replaced.
    DefaultToken(Box<dyn Fn() -> Result<String, UnreadableToken> + Send + Sync>),
}

/// The default token cannot be read.
pub struct UnreadableToken {
    /// What failed, and why.
    pub what: String,
    /// The next step.
    pub hint: String,
}

/// What the Consul port needs from the agent.
pub struct Settings {
    /// Identifies the callers.
    pub backend: Arc<dyn Backend>,
    /// The agent's own client, for the watches that all callers share.
    pub own_client: Client,
    /// Who sends the requests that have no token.
    pub anonymous: Anonymous,
    /// Who asks for the leader, the peers and the datacenter without a token. `None` unless the port is on loopback.
    pub prober: Option<Arc<Caller>>,
    /// The name of the only datacenter, in lower case.
    pub datacenter: String,
    /// The origins of the web pages that may call the port.
    pub origins: Vec<String>,
    /// The counters that the port updates.
    pub metrics: Arc<PortMetrics>,
    /// Becomes true when the agent stops.
    pub stop: watch::Receiver<bool>,
}

pub(super) struct Port {
    pub(super) gate: Gate,
    anonymous: Anonymous,
    prober: Option<Arc<Caller>>,
    pub(super) datacenter: String,
    pub(super) catalog: Catalog,
    pub(super) keys: KeyIndex,
    pub(super) metrics: Arc<PortMetrics>,
}

impl Port {
    pub(super) fn new(settings: Settings) -> Self {
        let Settings { backend, own_client, anonymous, prober, datacenter, origins, metrics, stop } = settings;
        let origins = origins.iter().filter_map(|origin| origin.parse().ok()).collect();
        Self {
            gate: Gate { backend, origins, stop },
            anonymous,
            prober,
            datacenter,
            catalog: Catalog::new(),
            keys: KeyIndex::new(own_client),
            metrics,
        }
    }

    /// Returns the caller of `request`, whose parameter `token` is `in_query`. Clients send an empty token for none.
    /// With `is_probe`, the route needs no token in Consul.
    pub(super) fn authenticate(
        &self,
        request: &Request,
        in_query: Option<&str>,
        is_probe: bool,
    ) -> Result<Arc<Caller>, Error> {
        let in_header = request.headers().get("x-consul-token").map(|value| String::from_utf8_lossy(value.as_bytes()));
        if let Some(token) = in_query.into_iter().chain(in_header.as_deref()).find(|token| !token.is_empty()) {
            return self.owner_of(token);
        }
        // A password is meant for a proxy in front of the port.
        let has_password = request.headers().get(AUTHORIZATION).is_some_and(|it| it.as_bytes().starts_with(b"Basic "));
        if !has_password && let Some(token) = bearer_token(request)? {
            return self.owner_of(token);
        }
        if let Some(prober) = self.prober.as_ref().filter(|_| is_probe) {
            self.gate.check_is_local(request)?;
            return Ok(Arc::clone(prober));
        }
        let denied = |what: &str, hint: &str| Error::from(Problem::new(ProblemCode::NotAuthorised, what, hint));
        let caller = match &self.anonymous {
            Anonymous::Caller(caller) => Ok(Arc::clone(caller)),
            Anonymous::DefaultToken(read) => match read() {
                Ok(token) => self.owner_of(&token),
                Err(UnreadableToken { what, hint }) => Err(denied(&what, &hint)),
            },
            Anonymous::Refused => {
                let hint = "send one from `quorate token create api`, or on loopback, start the agent with --consul-token-file";
                return Err(denied("the request has no token", hint));
            }
        };
        self.gate.check_is_local(request)?;
        caller
    }

    pub(super) fn is_prober(&self, caller: &Arc<Caller>) -> bool {
        self.prober.as_ref().is_some_and(|prober| Arc::ptr_eq(prober, caller))
    }

    fn owner_of(&self, token: &str) -> Result<Arc<Caller>, Error> {
        self.gate.backend.authenticate(Some(token.trim())).map_err(|refusal| match refusal {
            Refusal::Token { what, .. } => Problem::token_ended(what).into(),
            Refusal::Unavailable(why) => Error::unavailable(why),
        })
    }
}
