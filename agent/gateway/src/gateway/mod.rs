//! The HTTP API and the web console. Each request is served by a [`Client`](quorate_client::client::Client) of its caller, so
//! the agent authorizes it like a request over QUIC.
//!
//! | component | responsibility |
//! |---|---|
//! | `listener` | connections, TLS and their limits |
//! | `auth` | tokens, and requests without one |
//! | `backend`, `caller` | what serves the requests of each caller, and its limits |
//! | `call`, `query`, `body`, `preconditions` | the parts of a request |
//! | `routes`, `route_table`, `openapi` | the operations and their description |
//! | `probes` | the health probes |
//! | `reader`, `cursor`, `sse` | reading logs in pages and as events |
//! | `problem`, `response`, `reserved`, `headers` | responses |
//! | `kafka`, `leaders`, `stream_cache` | the Kafka port, which shares the listener, the callers and their limits |
//! | `consul` | the Consul port, which shares them too |

mod auth;
pub mod backend;
mod body;
mod call;
pub mod caller;
mod console;
pub mod consul;
mod cursor;
mod headers;
#[cfg(feature = "kafka")]
pub mod kafka;
mod lags;
#[cfg(feature = "kafka")]
mod leaders;
pub mod listener;
mod logs;
pub mod openapi;
mod page;
mod preconditions;
mod probes;
mod problem;
mod query;
pub mod quota;
mod reader;
mod reserved;
mod response;
mod route_table;
mod routes;
mod selection;
mod service_lists;
mod sse;
#[cfg(feature = "kafka")]
mod stream_cache;

use axum::body::HttpBody;
use axum::extract::Request;
use axum::http::header::{self, HeaderValue};
use axum::http::{Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{Redirect, Response};
use axum::routing::get;
use axum::{Router, middleware};
use backend::Backend;
use problem::Problem;
use std::sync::Arc;

use tokio::sync::watch;

/// Returns the service for all requests. Pages from `origins` may call it. Once `stop` is true, streams end, and
/// requests get a second to finish.
pub fn router(backend: Arc<dyn Backend>, origins: &[String], stop: watch::Receiver<bool>) -> Router {
    let origins: Vec<HeaderValue> = origins.iter().filter_map(|origin| origin.parse().ok()).collect();
    let gate = Arc::new(auth::Gate { backend: Arc::clone(&backend), origins: origins.clone(), stop });
    let document = async || ([(header::CONTENT_TYPE, response::JSON)], openapi::DOCUMENT);
    let router = routes::all()
        .router
        .route_layer(middleware::from_fn(reserved::count_response))
        .route_layer(middleware::from_fn(refuse_unexpected_json))
        .route_layer(middleware::from_fn_with_state(gate, auth::serve_authenticated))
        .route("/v1/openapi.json", get(document))
        .merge(probes::routes(&backend))
        .route("/", get(async || Redirect::temporary("console")))
        .merge(console::routes())
        .method_not_allowed_fallback(method_not_allowed)
        .fallback(unknown_route);
    headers::with_layers(router, origins, &[])
}

/// Refuses a JSON object that a route would ignore. Its members are most likely meant as parameters.
async fn refuse_unexpected_json(mut request: Request, next: Next) -> Result<Response, Problem> {
    let is_unexpected = !request.body().is_end_stream() && !openapi::takes_body(request.method(), request.uri().path());
    if is_unexpected && body::starts_with_member(request.body_mut()).await {
        let hint = "send the members as query parameters; /v1/openapi.json describes them";
        return Err(Problem::usage("this route takes no body", hint));
    }
    Ok(next.run(request).await)
}

async fn unknown_route(uri: Uri) -> Problem {
    // A token in the path must not be repeated.
    let path = quorate_protocol::redaction::without_tokens(uri.path().to_owned());
    let hint = "names are query parameters, as in /v1/kv?key=NAME; /v1/openapi.json lists the routes";
    Problem::not_found(format!("there is no route {}", quorate_protocol::limits::shown(&path)), hint)
}

async fn method_not_allowed(method: Method) -> Problem {
    let what = format!("this route has no method {}", quorate_protocol::limits::shown(method.as_str()));
    Problem::usage(what, "the header Allow lists its methods").with_status(StatusCode::METHOD_NOT_ALLOWED)
}
