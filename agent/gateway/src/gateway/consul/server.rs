//! Accepts the port's connections, and passes each request to its route.

use super::agent::{self, Report};
use super::call::{Call, Throttle};
use super::discovery::{self, Query};
use super::local_health::{self, Lookup};
use super::port::{Port, Settings};
use super::registration::{self, Change};
use super::reply::{Error, Reply};
use super::{keys, path};
use crate::gateway::auth::STOP_GRACE;
use crate::gateway::backend::Authenticated;
use crate::gateway::body::{self, BodyRead, Limit};
use crate::gateway::listener::connection::{self, HeaderCase};
use crate::gateway::listener::{Listener, Tls};
use crate::gateway::problem::Problem;
use crate::gateway::quota::UNCOUNTED_BYTES_MAX;
use crate::gateway::{headers, query, reserved};
use axum::Router;
use axum::body::HttpBody;
use axum::extract::Request;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt;
use quorate_client::client::TIMEOUT_DEFAULT;
use quorate_protocol::kv::VALUE_BYTES_MAX;
use quorate_protocol::limits::shown;
use quorate_protocol::services::CheckState;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Clients look for the words "too large", or for those of the hint.
const BODY_LIMIT: Limit =
    Limit { what: "Request body too large: it", bytes: VALUE_BYTES_MAX, hint: "Value exceeds 524288 byte limit" };

#[derive(Clone, Copy)]
enum Handler {
    Report(Report),
    LocalHealth(Lookup),
    Query(Query),
    Change(Change),
    Keys,
}

/// The paths below `/v1/`. One that ends with a slash is followed by a name. The first match counts.
const ROUTES: &[(&str, Handler)] = &[
    ("agent/self", Handler::Report(Report::Agent)),
    ("agent/members", Handler::Report(Report::Members)),
    ("agent/services", Handler::Report(Report::Services)),
    ("agent/checks", Handler::Report(Report::Checks)),
    ("agent/health/service/id/", Handler::LocalHealth(Lookup::Id)),
    ("agent/health/service/name/", Handler::LocalHealth(Lookup::Name)),
    ("agent/maintenance", Handler::Change(Change::NodeMaintenance)),
    ("agent/service/register", Handler::Change(Change::Register)),
    ("agent/service/deregister/", Handler::Change(Change::Deregister)),
    ("agent/service/maintenance/", Handler::Change(Change::Maintenance)),
    ("agent/service/", Handler::Report(Report::Service)),
    ("agent/check/register", Handler::Change(Change::RegisterCheck)),
    ("agent/check/deregister/", Handler::Change(Change::DeregisterCheck)),
    ("agent/check/pass/", Handler::Change(Change::SetCheck(CheckState::Passing))),
    ("agent/check/warn/", Handler::Change(Change::SetCheck(CheckState::Warning))),
    ("agent/check/fail/", Handler::Change(Change::SetCheck(CheckState::Failing))),
    ("agent/check/update/", Handler::Change(Change::UpdateCheck)),
    ("status/leader", Handler::Report(Report::Leader)),
    ("status/peers", Handler::Report(Report::Peers)),
    ("catalog/datacenters", Handler::Report(Report::Datacenters)),
    ("catalog/nodes", Handler::Query(Query::Nodes)),
    ("catalog/node/", Handler::Query(Query::Node)),
    ("catalog/services", Handler::Query(Query::Services)),
    ("catalog/service/", Handler::Query(Query::Service)),
    ("health/service/", Handler::Query(Query::ServiceHealth)),
    ("health/checks/", Handler::Query(Query::ServiceChecks)),
    ("health/node/", Handler::Query(Query::NodeChecks)),
    ("health/state/", Handler::Query(Query::ChecksInState)),
    ("kv/", Handler::Keys),
];

/// Serves the port until the agent stops.
pub async fn serve(listener: Listener, tls: Option<Tls>, settings: Settings) {
    let own_client = settings.own_client.clone();
    let port = Arc::new(Port::new(settings));
    let serving = listener.run("Consul", tls, port.gate.stop.clone(), |socket, accepted| {
        let open = port.metrics.connections.enter();
        let shared = (Arc::clone(&port), Throttle::default());
        let router = Router::new().fallback(move |request| respond(shared.0, shared.1, request));
        let router = headers::with_layers(router, port.gate.origins.clone(), &["x-consul-token", "x-consul-index"]);
        connection::serve(socket, accepted, router, HeaderCase::Title).map(|()| drop(open))
    });
    tokio::select! {
        () = serving => {}
        () = port.catalog.run(&own_client) => {}
        () = port.keys.run() => {}
    }
}

async fn respond(port: Arc<Port>, throttle: Throttle, request: Request) -> Response {
    let path = request.uri().path().strip_prefix("/v1/").unwrap_or_default();
    let found = ROUTES
        .iter()
        .find(|(route, _)| path == route.trim_end_matches('/') || route.ends_with('/') && path.starts_with(route));
    let response = match (path::intercept(request.method(), path, request.uri().query()), found) {
        _ if request.uri().path() == "/" => "Quorate's Consul port\n".into_response(),
        (Some(response), _) => response,
        (None, Some(route)) => serve_route(Arc::clone(&port), throttle, *route, request).await.into_response(),
        (None, None) => unknown_route(path).into_response(),
    };
    port.metrics.count(found.map_or("other", |(route, _)| route.trim_end_matches('/')), response.status().as_u16());
    response
}

async fn serve_route(
    port: Arc<Port>,
    throttle: Throttle,
    (route, handler): (&'static str, Handler),
    request: Request,
) -> Reply {
    let mut params = query::Query::parse(request.uri().query().unwrap_or_default())?.into_values();
    let token = params.remove("token").unwrap_or_default();
    let is_probe = matches!(handler, Handler::Report(Report::Leader | Report::Peers | Report::Datacenters));
    let caller = port.authenticate(&request, token.first().map(String::as_str), is_probe)?;
    let (head, body) = request.into_parts();
    if !port.is_prober(&caller) {
        head.extensions.get::<Authenticated>().inspect(|connection| connection.set());
    }
    add_header_parameters(&head.headers, &mut params);
    let name = head.uri.path().get("/v1/".len() + route.len()..).unwrap_or_default();
    let name = percent_encoding::percent_decode_str(name).decode_utf8();
    let name = name.map_err(|_| Error::bad_request("the path is not UTF-8"))?.into_owned();
    let mut payload = body::read(body, BODY_LIMIT, &head.headers, &caller.quota, TIMEOUT_DEFAULT).await?;
    head.extensions.get::<BodyRead>().inspect(|read| read.set());

    let mut call = Call { port, caller: Arc::clone(&caller), throttle, route, name, params, body: payload.take() };
    call.check_scope()?;
    let mut stop = call.port.gate.stop.clone();
    let stopped = stop.wait_for(|stop| *stop).map(drop).then(|()| tokio::time::sleep(STOP_GRACE));
    tokio::select! {
        biased;
        response = dispatch_within_quota(handler, &head.method, &mut call) => response,
        why = caller.ended() => Err(match head.method {
            Method::GET => Problem::token_ended(why).into(),
            _ => Error::unavailable(format!("the outcome is unknown: {why}")),
        }),
        () = stopped => Err(Error::unavailable("the outcome is unknown: this agent has stopped")),
    }
}

/// Adds the parameters for which a client may send a header instead.
fn add_header_parameters(headers: &HeaderMap, params: &mut BTreeMap<String, Vec<String>>) {
    for (header, name) in [("x-consul-namespace", "ns"), ("x-consul-partition", "partition")] {
        for value in headers.get_all(header) {
            params.entry(name.into()).or_default().push(String::from_utf8_lossy(value.as_bytes()).into());
        }
    }
    if headers.get(header::ACCEPT).is_some_and(|value| value.as_bytes().starts_with(b"text/plain")) {
        params.insert("format".into(), vec!["text".into()]);
    }
}

/// Reserves the memory of a large response, which only a read has. If the quota is used up, the read drops its response
/// while it waits, and is then served again.
async fn dispatch_within_quota(handler: Handler, method: &Method, call: &mut Call) -> Reply {
    let mut awaited = None;
    loop {
        let response = dispatch(handler, method, call).await?;
        let bytes = response.body().size_hint().lower() as usize;
        if bytes <= UNCOUNTED_BYTES_MAX {
            return Ok(response);
        }
        if let Some(permit) = call.caller.quota.pages.try_cover(bytes, awaited) {
            return Ok(reserved::hold(response, permit).await);
        }
        drop(response);
        call.params.retain(|name, _| name != "index" && name != "hash");
        awaited = Some(call.caller.quota.pages.acquire(bytes, TIMEOUT_DEFAULT).await?);
    }
}

/// The futures are boxed, so that a blocked query needs only the memory of its own route.
async fn dispatch(handler: Handler, method: &Method, call: &Call) -> Reply {
    if let (Handler::Keys, Some(why)) = (handler, call.port.gate.backend.why_reads_are_refused()) {
        return Err(Problem::unreachable(why).into());
    }
    let allowed = match (handler, method) {
        (Handler::Report(report), &Method::GET) => return agent::serve(report, call).boxed().await,
        (Handler::LocalHealth(lookup), &Method::GET) => return local_health::serve(lookup, call).boxed().await,
        (Handler::Query(query), &Method::GET) => return discovery::serve(query, call).boxed().await,
        (Handler::Change(change), &Method::PUT) => return registration::serve(change, call).boxed().await,
        (Handler::Keys, &Method::GET) => return keys::get(call).boxed().await,
        (Handler::Keys, &Method::PUT) => return keys::put(call).boxed().await,
        (Handler::Keys, &Method::DELETE) => return keys::delete(call).boxed().await,
        (Handler::Report(_) | Handler::LocalHealth(_) | Handler::Query(_), _) => "GET",
        (Handler::Change(_), _) => "PUT",
        (Handler::Keys, _) => "GET,PUT,DELETE",
    };
    let error = Error::new(StatusCode::METHOD_NOT_ALLOWED, format!("method not allowed; use {allowed}"));
    Ok(([(header::ALLOW, allowed)], error).into_response())
}

fn unknown_route(path: &str) -> Error {
    let (feature, instead) = match Vec::from_iter(path.splitn(3, '/'))[..] {
        [""] => return Error::new(StatusCode::NOT_FOUND, "Quorate's Consul port has only routes below /v1/"),
        ["session", ..] => return Error::sessions(),
        ["txn", ..] => ("transactions (txn)", "use /v1/kv/txn of Quorate's own HTTP API"),
        ["event", ..] => ("events", "use `quorate event`"),
        ["acl", ..] => ("ACL management", "use `quorate token` and `quorate grant`"),
        ["query", ..] => ("prepared queries", "use health/service with a filter"),
        ["namespace" | "namespaces", ..] => ("namespaces", "use prefixes of names"),
        ["catalog", "register" | "deregister", ..] => ("catalog/register and catalog/deregister", "use agent/service"),
        ["connect" | "config" | "discovery-chain", ..] | [_, "connect" | "ingress", ..] => {
            ("Connect", "use health/service")
        }
        _ => return Error::unsupported(format!("the route {}", shown(path)), "its manual lists the routes"),
    };
    Error::unsupported(feature, instead)
}
