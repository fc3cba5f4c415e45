//! The head of an authenticated request, as a handler gets it.

use super::backend::Backend;
use super::body::{self, BodyRead, Limit, Payload};
use super::caller::Caller;
use super::logs::{Logs, TargetParams};
use super::problem::{Problem, ProblemCode, ROLE_HINT};
use super::query::{DurationParam, Query};
use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Uri};
use futures_util::future::{BoxFuture, FutureExt};
use quorate_certs::Role;
use quorate_client::client::{Client, Deduplicated, Member, TIMEOUT_DEFAULT, new_nonce};
use quorate_protocol::diagnosis::AuthorityKind;
use quorate_protocol::limits::check_id;
use quorate_protocol::listing::Listing;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

pub(super) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// The range of the parameter `timeout`. Proxies usually wait for a minute.
const TIMEOUTS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_mins(1);

/// What authentication adds to a request.
#[derive(Clone)]
pub(super) struct Scope {
    pub(super) caller: Arc<Caller>,
    pub(super) backend: Arc<dyn Backend>,
    pub(super) stop: watch::Receiver<bool>,
}

/// The parameters of every route.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(super) struct CommonParams {
    /// How long the agent tries to serve the request: 100ms to 60s, and 10s by default.
    #[cfg_attr(test, param(inline))]
    timeout: Option<DurationParam>,
}

impl CommonParams {
    fn timeout(self) -> Result<Duration, Problem> {
        let timeout = self.timeout.map_or(TIMEOUT_DEFAULT, |timeout| timeout.0);
        if !TIMEOUTS.contains(&timeout) {
            return Err(Problem::usage("timeout is out of range", "use 100ms to 60s"));
        }
        Ok(timeout)
    }
}

/// Returns the timeout of the request for `uri`.
pub(super) fn timeout_of(uri: &Uri) -> Result<Duration, Problem> {
    Query::parse(uri.query().unwrap_or_default())?.take::<CommonParams>()?.timeout()
}

/// The header `Idempotency-Key`, for the descriptions of routes.
#[cfg(test)]
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "it only describes the header")]
pub(super) struct IdempotencyHeader {
    /// A request that is repeated with the same key is applied once, and gets the first answer. Each request needs a key
    /// of its own. One that opens or acquires something is recognized only until another client has done so.
    #[param(rename = "Idempotency-Key", nullable = false, min_length = 1)]
    key: Option<String>,
}

/// A request with the query parameters `P`: a struct, a tuple of structs, or `()`.
pub(super) struct Call<P> {
    /// The caller's client of the main log, with the request's timeout.
    pub(super) client: Client,
    pub(super) params: P,
    pub(super) caller: Arc<Caller>,
    pub(super) headers: HeaderMap,
    pub(super) stop: watch::Receiver<bool>,
    backend: Arc<dyn Backend>,
    body_read: Option<BodyRead>,
}

impl<P: DeserializeOwned, S: Sync> FromRequestParts<S> for Call<P> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Problem> {
        let unchecked = || Problem::new(ProblemCode::Error, "the route checks no token", "report this as a bug");
        let Scope { caller, backend, stop } = parts.extensions.remove().ok_or_else(unchecked)?;
        let mut query = Query::parse(parts.uri.query().unwrap_or_default())?;
        let (params, common): (P, CommonParams) = query.take()?;
        query.finish()?;
        let timeout = common.timeout()?;
        let (client, headers) = (caller.client.with_timeout(timeout), std::mem::take(&mut parts.headers));
        Ok(Self { client, params, caller, headers, stop, backend, body_read: parts.extensions.remove() })
    }
}

impl<P> Call<P> {
    /// Returns the value of a header that may occur once.
    pub(super) fn header(&self, name: &HeaderName) -> Result<Option<&str>, Problem> {
        let mut values = self.headers.get_all(name).iter();
        match (values.next().map(|value| std::str::from_utf8(value.as_bytes())), values.next()) {
            (None, _) => Ok(None),
            (Some(Ok(value)), None) => Ok(Some(value)),
            _ => Err(Problem::usage(format!("the header {name} is repeated, or is not UTF-8"), "send one value")),
        }
    }

    /// Returns the header `Idempotency-Key`, without the quotes that some clients add.
    pub(super) fn idempotency_key(&self) -> Result<Option<&str>, Problem> {
        let Some(key) = self.header(&IDEMPOTENCY_KEY)? else { return Ok(None) };
        let key = key.strip_prefix('"').and_then(|key| key.strip_suffix('"')).unwrap_or(key);
        check_id("idempotency key", key)?;
        Ok(Some(key))
    }

    /// Returns the number by which the leader recognizes a repeated request to open or acquire something. It is random
    /// if there is no idempotency key. Requests with different `value`s are different contenders.
    pub(super) fn claim(&self, value: &str) -> Result<u64, Problem> {
        let Some(key) = self.idempotency_key()? else { return new_nonce().map_err(Problem::of_read) };
        let separator = if value.is_empty() { "" } else { "\0" };
        Ok(xxhash_rust::xxh3::xxh3_64(format!("{}\0{key}{separator}{value}", self.caller.name).as_bytes()).max(1))
    }

    /// Returns the result of a write of keys and, if the request has an idempotency key, whether it is a repetition.
    pub(super) fn deduplicated<T>(&self, written: Deduplicated<T>) -> (T, Option<bool>) {
        let is_repeated = !matches!(written, Deduplicated::Applied(_));
        (written.into_inner(), self.headers.contains_key(IDEMPOTENCY_KEY).then_some(is_repeated))
    }

    /// Fails if the caller lacks `role`. The agent checks that too, but only once the body has been read.
    pub(super) fn require(&self, role: Role) -> Result<(), Problem> {
        if self.caller.role >= role {
            return Ok(());
        }
        let what = format!("{} may not do this: the role {role} is needed", self.caller.name);
        Err(Problem::new(ProblemCode::NotAuthorised, what, ROLE_HINT))
    }

    pub(super) fn value_limit(&self) -> Limit {
        let hint = "split it, or store it elsewhere and append a reference";
        Limit { what: "a value", bytes: self.backend.record_bytes_max(), hint }
    }

    pub(super) fn authority_kind(&self) -> AuthorityKind {
        self.backend.authority_kind()
    }

    /// Fails at once if this agent refuses to read logs.
    pub(super) fn check_serves_reads(&self) -> Result<(), Problem> {
        self.backend.why_reads_are_refused().map_or(Ok(()), |why| Err(Problem::unreachable(why)))
    }

    /// Returns a future that resolves once this agent refuses to read logs.
    pub(super) fn reads_refused(&self) -> BoxFuture<'static, Problem> {
        self.backend.reads_refused().map(Problem::unreachable).boxed()
    }
}

impl<P: Sync> Call<P> {
    /// Returns the members as the agent sees them, with the lags that the leader reports.
    pub(super) async fn members(&self) -> Result<Listing<Member>, Problem> {
        let mut listing = self.client.member_listing().await.map_err(Problem::of_read)?;
        self.caller.lags.fill(&mut listing.items, || self.backend.dialler()).await;
        Ok(listing)
    }

    /// Returns the logs that the parameters `topic` and `shard` select.
    pub(super) async fn logs(&self, target: &TargetParams) -> Result<Logs, Problem> {
        self.caller.topics.resolve(&self.client, target.topic.as_deref(), target.shard).await
    }

    /// Reads the request's body. It counts against the caller's quota until the result is dropped.
    pub(super) async fn body(&self, body: Body, limit: Limit) -> Result<Payload, Problem> {
        let payload = body::read(body, limit, &self.headers, &self.caller.quota, self.client.timeout()).await?;
        self.body_read.iter().for_each(BodyRead::set);
        Ok(payload)
    }
}
