//! Sends the request of an HTTP or HTTPS health check.

use super::tls;
use crate::config::CheckedService;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONNECTION, HOST, USER_AGENT};
use hyper_util::rt::TokioIo;
use quorate_protocol::services::own_port;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;

/// Maximum bytes of a response body that are read. The body is drained because servers log an error if the client
/// closes early.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Maximum number of response headers. hyper's default of 100 rejects pages that set many cookies.
const HEADERS_MAX: usize = 1024;

pub(super) struct Request<'a> {
    pub(super) service: &'a CheckedService,
    pub(super) path: &'a str,
    pub(super) tls: Option<TlsConnector>,
}

impl Request<'_> {
    fn header(&self, name: &str) -> Option<&String> {
        self.service.headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    fn host(&self) -> String {
        let CheckedService { address, server_name, .. } = self.service;
        let port = address.rsplit_once(':').map_or("", |(_, port)| port);
        match (self.header(HOST.as_str()), server_name) {
            (Some(host), _) => host.clone(),
            (None, Some(name)) if !name.contains(':') => format!("{name}:{port}"),
            _ if own_port(address).is_some() => format!("localhost:{port}"),
            _ => address.clone(),
        }
    }

    /// Returns the name that the server's certificate must have.
    fn server_name(&self) -> String {
        self.service.server_name.clone().unwrap_or_else(|| {
            let host = self.host();
            let bracketed = host.strip_prefix('[').and_then(|rest| rest.split(']').next());
            bracketed.or(host.split(':').next()).unwrap_or_default().to_owned()
        })
    }

    fn build(&self) -> Result<hyper::Request<Empty<Bytes>>, String> {
        let host = self.host();
        let mut request = hyper::Request::get(self.path);
        for (name, value) in [(HOST, host.as_str()), (USER_AGENT, "quorate"), (ACCEPT, "*/*"), (CONNECTION, "close")] {
            if self.header(name.as_str()).is_none() {
                request = request.header(name, value);
            }
        }
        let request = self.service.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        request.body(Empty::new()).map_err(|error| format!("cannot build the request ({error})"))
    }
}

/// Sends the request and evaluates the response status. Returns `None` if no response arrives by `deadline`.
pub(super) async fn get(stream: TcpStream, request: &Request<'_>, deadline: Instant) -> Option<Result<(), String>> {
    let Some(connector) = &request.tls else { return exchange(stream, request, deadline).await };
    match timeout_at(deadline, tls::handshake(connector, request.server_name(), stream)).await.ok()? {
        Ok(stream) => exchange(stream, request, deadline).await,
        Err(reason) => Some(Err(reason)),
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &Request<'_>,
    deadline: Instant,
) -> Option<Result<(), String>> {
    let mut verdict = None;
    let conversation = async {
        let no_answer = |error: hyper::Error| format!("no HTTP answer ({error})");
        let (mut sender, connection) =
            http1::Builder::new().max_headers(HEADERS_MAX).handshake(TokioIo::new(stream)).await.map_err(no_answer)?;
        let responded = async {
            let response = sender.send_request(request.build()?).await.map_err(no_answer)?;
            verdict = Some(match response.status().as_u16() {
                200..400 => Ok(()),
                // Omit the query string: it may contain a secret, and every client can read the failure reason.
                _ => {
                    Err(format!("GET {} answers {}", request.path.split('?').next().unwrap_or("/"), response.status()))
                }
            });
            let mut body = Limited::new(response.into_body(), BODY_BYTES_MAX);
            while let Some(Ok(_)) = body.frame().await {}
            Ok::<(), String>(())
        };
        // Drive the connection but ignore its result. Connection errors also surface through the request, and the
        // connection may finish before the response is read.
        let driven = async {
            let _ = connection.await;
            std::future::pending().await
        };
        tokio::select! {
            responded = responded => responded,
            never = driven => never,
        }
    };
    match timeout_at(deadline, conversation).await {
        Ok(Err(reason)) => Some(Err(reason)),
        _ => verdict,
    }
}
