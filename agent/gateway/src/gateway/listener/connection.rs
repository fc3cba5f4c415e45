//! Serves HTTP/1 or HTTP/2 on one connection.

use super::accepted::{Accepted, Handshake};
use super::activity::Activity;
use super::response::{PIECE_BYTES, ResponseBody, StreamExecutor};
use super::socket::{ReportedReads, Socket};
use axum::Router;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::{Service, service_fn};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, TryAcquireError};
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

/// The maximum size of the request line and the headers.
const HEAD_BYTES_MAX: u32 = 64 << 10;
/// The maximum number of concurrent requests on an HTTP/2 connection. RFC 9113 recommends at least 100.
const STREAMS_MAX: u32 = 128;
/// How many bytes of request bodies an HTTP/2 client may send ahead, for one request and in total. The total is larger,
/// so that a request that waits does not block the others.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// The maximum number of unsent responses on a connection that has shown no token. Further streams are reset.
const UNAUTHENTICATED_RESPONSES_MAX: usize = 16;
/// How long a closing connection without requests waits for its peer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const PLAIN_HTTP_PROBLEM: &str = concat!(
    r#"{"v":1,"type":"/v1/problems/usage","title":"TLS required","status":400,"#,
    r#""detail":"plain HTTP was sent to a port that uses TLS","code":"usage","outcome":"not_applied","#,
    r#""hint":"use https:// instead of http://"}"#,
    "\n"
);

/// How the names of headers are written over HTTP/1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::gateway) enum HeaderCase {
    Lower,
    /// As Go writes them, such as `X-Consul-Index`.
    Title,
}

/// Serves a connection until it is closed. Errors are ignored, because they affect only its client.
pub(in crate::gateway) async fn serve(mut socket: Socket, accepted: Accepted, router: Router, header_case: HeaderCase) {
    let unauthenticated_responses = Arc::new(Semaphore::new(UNAUTHENTICATED_RESPONSES_MAX));
    let peer = Peer { router, header_case, accepted: &accepted, unauthenticated_responses };
    // The futures are boxed, so that a connection allocates only the state of the protocol that it has reached.
    match accepted.handshake(&mut socket).await {
        Handshake::Plain(socket) => Box::pin(peer.serve_http1(socket)).await,
        Handshake::Tls(stream) if stream.get_ref().1.alpn_protocol() == Some(b"h2") => {
            Box::pin(peer.serve_http2(stream)).await
        }
        Handshake::Tls(stream) => Box::pin(peer.serve_http1(stream)).await,
        Handshake::NotTls(socket) => {
            let length = PLAIN_HTTP_PROBLEM.len();
            let response = format!(
                "HTTP/1.1 400 Bad Request\r\ncontent-type: application/problem+json\r\ncontent-length: {length}\r\n\
                 cache-control: no-store\r\nconnection: close\r\n\r\n{PLAIN_HTTP_PROBLEM}"
            );
            let _ = socket.write_all(response.as_bytes()).await;
        }
        Handshake::Failed => {}
    }
    accepted.close(socket).await;
}

/// The client of one connection.
struct Peer<'a> {
    router: Router,
    header_case: HeaderCase,
    accepted: &'a Accepted,
    unauthenticated_responses: Arc<Semaphore>,
}

impl Peer<'_> {
    async fn serve_http1(&self, stream: impl AsyncRead + AsyncWrite + Unpin) {
        let activity = Activity::new();
        let stream = TokioIo::new(ReportedReads(stream, activity.clone()));
        let service = service_fn(|request| self.respond(request, &activity));
        let connection = http1::Builder::new()
            .title_case_headers(self.header_case == HeaderCase::Title)
            .header_read_timeout(None)
            .max_header_size(HEAD_BYTES_MAX as usize)
            .max_buf_size(PIECE_BYTES.max(HEAD_BYTES_MAX as usize))
            .serve_connection(stream, service);
        self.drive(pin!(connection), http1::Connection::graceful_shutdown, &activity).await;
    }

    async fn serve_http2(&self, stream: Box<TlsStream<&mut Socket>>) {
        let activity = Activity::new();
        let service = service_fn(|request| self.respond(request, &activity));
        let connection = http2::Builder::new(StreamExecutor)
            .max_concurrent_streams(STREAMS_MAX)
            // By default, a client that cancels more than 20 requests at once loses its connection.
            .max_pending_accept_reset_streams(STREAMS_MAX as usize)
            .max_header_list_size(HEAD_BYTES_MAX)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_send_buf_size(PIECE_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        self.drive(pin!(connection), http2::Connection::graceful_shutdown, &activity).await;
    }

    fn respond(
        &self,
        mut request: Request<Incoming>,
        activity: &Activity,
    ) -> impl Future<Output = Result<Response<ResponseBody>, TryAcquireError>> + Send + use<> {
        let (in_flight, authenticated) = (activity.start_request(), self.accepted.authenticated.clone());
        let permits = (!authenticated.get()).then(|| Arc::clone(&self.unauthenticated_responses));
        request.extensions_mut().insert(authenticated.clone());
        let response = TowerToHyperService::new(self.router.clone()).call(request);
        async move {
            let Ok(response) = response.await;
            let permit = permits.filter(|_| !authenticated.get()).map(Semaphore::try_acquire_owned).transpose()?;
            Ok(response.map(|body| ResponseBody::new(body, in_flight, permit)))
        }
    }

    /// Polls `connection` until it has ended, or until it must close and has no more requests.
    async fn drive<C: Future>(&self, mut connection: Pin<&mut C>, shut_down: fn(Pin<&mut C>), activity: &Activity) {
        tokio::select! {
            biased;
            _ = &mut connection => return,
            () = activity.timed_out() => {}
            () = self.accepted.displaced(|duration| activity.has_been_idle_for(duration)) => {}
            () = self.accepted.stopped() => {}
        }
        shut_down(connection.as_mut());
        while timeout(CLOSE_TIMEOUT, &mut connection).await.is_err() && activity.is_serving() {}
    }
}
