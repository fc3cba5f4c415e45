//! The rules for Host and Origin, and the headers of all responses, which the HTTP API and the Consul port share.

use super::problem::Problem;
use super::{body, call, probes, sse};
use axum::extract::Request;
use axum::http::header::{self, HeaderName, HeaderValue};
use axum::http::{Method, Version};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::{Router, middleware};
use std::time::Duration;
use tower_http::cors::CorsLayer;

/// How long a browser may cache the result of a preflight request.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_mins(10);

/// Applies the rules to `router`. Pages from `origins` may call it, and may also send and read `more_headers`.
pub(super) fn with_layers(router: Router, origins: Vec<HeaderValue>, more_headers: &[&'static str]) -> Router {
    let router = if origins.is_empty() { router } else { router.layer(cors(origins, more_headers)) };
    router.layer(middleware::from_fn(complete_response))
}

fn cors(origins: Vec<HeaderValue>, more_headers: &[&'static str]) -> CorsLayer {
    let more = more_headers.iter().copied().map(HeaderName::from_static);
    let standard = [header::AUTHORIZATION, header::CONTENT_TYPE, header::IF_MATCH, header::IF_NONE_MATCH];
    let headers = standard.into_iter().chain([header::CACHE_CONTROL, call::IDEMPOTENCY_KEY, sse::LAST_EVENT_ID]);
    CorsLayer::new()
        .allow_origin(origins)
        .allow_methods([Method::GET, Method::POST, Method::PUT, Method::DELETE])
        .allow_headers(headers.chain(more.clone()).collect::<Vec<_>>())
        .expose_headers(Vec::from_iter(more.chain([header::ETAG, header::RETRY_AFTER])))
        .max_age(PREFLIGHT_MAX_AGE)
}

/// Refuses a request without a host (RFC 9112, section 3.2), and adds the headers of all responses.
async fn complete_response(request: Request, next: Next) -> Response {
    const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");
    // The health checks of some load balancers name no host.
    let needs_host = request.version() == Version::HTTP_11 && !probes::is_probe(request.uri().path());
    let mut response = if needs_host && !request.headers().contains_key(header::HOST) {
        let problem = Problem::usage("the request has no header Host", "add it, as HTTP/1.1 requires");
        ([(header::CONNECTION, "close")], problem).into_response()
    } else {
        body::close_if_unread(request, next).await
    };
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
    response
}
