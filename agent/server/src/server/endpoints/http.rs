//! The HTTP monitoring endpoints: `/metrics`, `/livez`, `/readyz` and `/writez`. They expose no log data and no control
//! operations.
//!
//! Each connection carries one request. Concurrent requests for the same path share one request to the node.

use super::coalesced::Coalesced;
use super::connections::{self, EVICTION};
use super::health::{Health, Verdict};
use super::metrics;
use crate::server::rpc::context::Context;
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ACCEPT, ALLOW, CACHE_CONTROL, CONTENT_TYPE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_gateway::accept::{self, Acceptor, EvictionGuard};
use quorate_protocol::log;
use std::future::pending;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Maximum number of open HTTP connections. Together with DNS, the endpoints use fewer than 256 file descriptors.
const CONNECTIONS_MAX: usize = 128;
/// Maximum lifetime of a connection.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(15);
/// Maximum size of the request line and headers, in bytes.
const REQUEST_BYTES_MAX: usize = 16 << 10;

const TEXT: &str = "text/plain; charset=utf-8";

/// The state that all connections share.
struct Endpoints {
    context: Context,
    health: Health,
    prometheus_page: Coalesced<Option<Bytes>>,
    open_metrics_page: Coalesced<Option<Bytes>>,
}

impl Endpoints {
    async fn metrics(&self, format: metrics::Format) -> Option<Bytes> {
        let page = match format {
            metrics::Format::Prometheus => &self.prometheus_page,
            metrics::Format::OpenMetrics => &self.open_metrics_page,
        };
        page.fresh(async { metrics::scrape(&self.context, format).await.map(Bytes::from) }).await
    }
}

/// Serves HTTP requests until the agent stops.
pub(super) async fn serve(listener: TcpListener, context: Context) {
    let limit = connections::scaled_to_file_limit(CONNECTIONS_MAX);
    let acceptor = match Acceptor::new("HTTP", listener, limit, EVICTION) {
        Ok(acceptor) => acceptor,
        Err(error) => return log::error!("cannot serve HTTP ({error})"),
    };
    let endpoints = Arc::new(Endpoints {
        // Let only half of the connections wait for a quorum, so that the others remain available for `/livez`.
        health: Health::new(context.clone(), limit / 2),
        context,
        prometheus_page: Coalesced::default(),
        open_metrics_page: Coalesced::default(),
    });
    acceptor
        .run(pending(), move |stream, protection| serve_connection(stream, protection, Arc::clone(&endpoints)))
        .await;
}

async fn serve_connection(stream: TcpStream, protection: EvictionGuard, endpoints: Arc<Endpoints>) {
    let (protection, endpoints) = (&protection, &*endpoints);
    let service = service_fn(move |request| async move {
        protection.set(CONNECTION_TIME_MAX);
        let answer = answer(request, endpoints).await;
        protection.set(accept::GRACE);
        answer
    });
    let mut server = http1::Builder::new();
    // `nc` and `socat` close their sending side after the request, and still expect the response.
    server.timer(TokioTimer::new()).keep_alive(false).half_close(true).max_buf_size(REQUEST_BYTES_MAX);
    // Ignore errors, because a failed connection affects only its client.
    let _ = timeout(CONNECTION_TIME_MAX, server.serve_connection(TokioIo::new(stream), service)).await;
}

type HttpResponse = Response<Full<Bytes>>;

async fn answer(request: Request<Incoming>, endpoints: &Endpoints) -> Result<HttpResponse, !> {
    let health = &endpoints.health;
    if request.method() != Method::GET && request.method() != Method::HEAD {
        let mut refused = text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are supported");
        refused.headers_mut().insert(ALLOW, hyper::header::HeaderValue::from_static("GET, HEAD"));
        return Ok(refused);
    }
    Ok(match request.uri().path() {
        "/metrics" => {
            let accepts = request.headers().get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
            let format = metrics::Format::negotiate(accepts);
            match endpoints.metrics(format).await {
                Some(body) => with_type(StatusCode::OK, format.content_type(), body),
                None => text(StatusCode::SERVICE_UNAVAILABLE, "the agent does not answer"),
            }
        }
        "/livez" => probe_response(health.is_alive().await),
        "/readyz" => probe_response(health.serves_reads().await),
        "/writez" => probe_response(health.accepts_writes().await),
        "/" => text(
            StatusCode::OK,
            "/metrics\n/livez   does the agent run?\n/readyz  does it serve reads?\n/writez  can something be appended through it?",
        ),
        _ => text(StatusCode::NOT_FOUND, "there are /metrics, /livez, /readyz and /writez"),
    })
}

fn probe_response(verdict: Verdict) -> HttpResponse {
    match verdict {
        Ok(why) => text(StatusCode::OK, &why),
        Err(why) => text(StatusCode::SERVICE_UNAVAILABLE, &why),
    }
}

fn text(status: StatusCode, line: &str) -> HttpResponse {
    with_type(status, TEXT, format!("{line}\n").into())
}

fn with_type(status: StatusCode, content_type: &'static str, body: Bytes) -> HttpResponse {
    let mut answer = Response::new(Full::new(body));
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, hyper::header::HeaderValue::from_static(content_type));
    answer.headers_mut().insert(CACHE_CONTROL, hyper::header::HeaderValue::from_static("no-store"));
    answer
}
