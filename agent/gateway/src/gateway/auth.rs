//! Authenticates each request, and ends it when its token ends or the gateway stops.

use super::backend::{Authenticated, Backend, Refusal};
use super::call::Scope;
use super::problem::Problem;
use super::sse;
use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long requests may continue after the gateway was asked to stop.
pub(super) const STOP_GRACE: Duration = Duration::from_secs(1);

pub(super) struct Gate {
    pub(super) backend: Arc<dyn Backend>,
    /// The other origins whose pages may send requests.
    pub(super) origins: Vec<HeaderValue>,
    pub(super) stop: watch::Receiver<bool>,
}

pub(super) async fn serve_authenticated(State(gate): State<Arc<Gate>>, mut request: Request, next: Next) -> Response {
    let scope = match gate.authenticate(&request) {
        Ok(scope) => scope,
        Err(problem) if accepts_events(&request) => return sse::refuse(problem),
        Err(problem) => return problem.into_response(),
    };
    let is_stream = accepts_events(&request);
    let (caller, mut stop, is_read) = (Arc::clone(&scope.caller), gate.stop.clone(), request.method().is_safe());
    request.extensions().get::<Authenticated>().inspect(|connection| connection.set());
    request.extensions_mut().insert(scope);
    let stopped = async {
        let _ = stop.wait_for(|stop| *stop).await;
        tokio::time::sleep(STOP_GRACE).await;
    };
    let problem = tokio::select! {
        biased;
        response = next.run(request) => return response,
        why = caller.ended() => if is_read { Problem::token_ended(why) } else { Problem::token_ended(why).in_doubt() },
        () = stopped => if is_read { Problem::stopping() } else { Problem::unknown("this agent has stopped") },
    };
    if is_stream { sse::refuse(problem) } else { problem.into_response() }
}

/// Returns whether the request is that of an `EventSource`.
fn accepts_events(request: &Request) -> bool {
    request.method().is_safe() && request.headers().get(header::ACCEPT).is_some_and(|it| it == "text/event-stream")
}

impl Gate {
    fn authenticate(&self, request: &Request) -> Result<Scope, Problem> {
        let token = bearer_token(request)?;
        let caller = self.backend.authenticate(token).map_err(|refusal| match refusal {
            Refusal::Token { what, hint } => Problem::unauthenticated(what, hint),
            Refusal::Unavailable(why) => Problem::unreachable(why),
        })?;
        if token.is_none() {
            self.check_is_local(request)?;
        }
        if *self.stop.borrow() {
            return Err(Problem::stopping());
        }
        Ok(Scope { caller, backend: Arc::clone(&self.backend), stop: self.stop.clone() })
    }

    /// Refuses a request that a browser may have sent for a page of another site, directly or by DNS rebinding.
    pub(super) fn check_is_local(&self, request: &Request) -> Result<(), Problem> {
        let refused = |what, hint| Err(Problem::unauthenticated(what, hint).with_status(StatusCode::FORBIDDEN));
        let of_header = || Authority::try_from(request.headers().get(header::HOST)?.as_bytes()).ok();
        let Some(host) = request.uri().authority().cloned().or_else(of_header).filter(is_loopback) else {
            return refused("a request without a token must name a loopback host", "use localhost, or send a token");
        };
        let is_own = |origin: &HeaderValue| {
            let rest = origin.to_str().ok().and_then(|it| it.strip_prefix("http://").or(it.strip_prefix("https://")));
            rest.is_some_and(|rest| rest.eq_ignore_ascii_case(host.as_str()))
        };
        if !request.headers().get_all(header::ORIGIN).iter().all(|it| is_own(it) || self.origins.contains(it)) {
            return refused("pages of this origin may not send requests", "start the agent with --api-origin URL");
        }
        Ok(())
    }
}

fn is_loopback(authority: &Authority) -> bool {
    let host = authority.host();
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}

pub(super) fn bearer_token(request: &Request) -> Result<Option<&str>, Problem> {
    let mut values = request.headers().get_all(header::AUTHORIZATION).iter();
    let Some(value) = values.next() else { return Ok(None) };
    match (value.to_str().ok().and_then(|value| value.split_once(' ')), values.next()) {
        (Some((scheme, token)), None) if scheme.eq_ignore_ascii_case("bearer") => Ok(Some(token.trim())),
        _ => Err(Problem::unauthenticated(
            "the header Authorization is not one bearer token",
            "send it as `Authorization: Bearer TOKEN`",
        )),
    }
}
