//! Talks to the API's port below the level of an HTTP client: by raw TCP, and by HTTP/2 with chosen windows.

use crate::harness::api::addr_in;
use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use bytes::Bytes;
use http_body_util::Empty;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;

/// Returns the loopback address of the API that the agent has announced last.
#[track_caller]
pub(crate) fn api_addr(cluster: &Cluster, name: &str) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, wait_until("the API is served", || addr_in(&cluster.log(name))).port()).into()
}

/// Creates an API token with the role `append`.
#[track_caller]
pub(crate) fn api_token(cluster: &Cluster, via: &str) -> String {
    wait_until("the token is created", || {
        let created = cluster.run_via(via, &["token", "create", "api", "web", "--role", "append"]);
        (created.code == 0).then(|| created.out.trim().to_owned())
    })
}

/// An HTTP/1.1 connection without TLS.
pub(crate) struct Raw(pub(crate) TcpStream);

impl Raw {
    pub(crate) fn connect(addr: SocketAddr) -> Self {
        let stream = TcpStream::connect(addr).unwrap();
        stream.set_read_timeout(Some(2 * WAIT_TIMEOUT)).unwrap();
        Self(stream)
    }

    #[track_caller]
    pub(crate) fn send(&mut self, text: &str) -> &mut Self {
        self.0.write_all(text.as_bytes()).unwrap();
        self
    }

    /// Sends a request head. `headers` are complete lines.
    #[track_caller]
    pub(crate) fn request(&mut self, method_and_path: &str, headers: &str) -> &mut Self {
        self.send(&format!("{method_and_path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n"))
    }

    /// Reads a response head, and the body if it has a `Content-Length`.
    #[track_caller]
    pub(crate) fn response(&mut self) -> String {
        let mut bytes = Vec::new();
        while !bytes.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            self.0.read_exact(&mut byte).unwrap();
            bytes.extend(byte);
        }
        let head = String::from_utf8(bytes).unwrap();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        self.0.read_exact(&mut body).unwrap();
        head + &String::from_utf8_lossy(&body)
    }

    #[track_caller]
    pub(crate) fn status(&mut self) -> u16 {
        self.response()[9..12].parse().unwrap()
    }

    /// Reads until the server closes or resets the connection.
    #[track_caller]
    pub(crate) fn read_until_closed(&mut self) -> String {
        let mut bytes = Vec::new();
        if let Err(error) = self.0.read_to_end(&mut bytes) {
            assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

/// Opens an HTTP/2 connection that trusts the authority in `ca`, and accepts `window` unread bytes on each stream.
pub(crate) async fn connect_http2(addr: SocketAddr, ca: &Path, window: u32) -> SendRequest<Empty<Bytes>> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca).unwrap()).unwrap();
    let config = rustls::ClientConfig::builder_with_provider(quorate_certs::provider());
    let mut config =
        config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let stream = tokio::net::TcpStream::connect(addr).await.unwrap();
    let stream = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(addr.ip().into(), stream).await.unwrap();
    let mut builder = Builder::new(TokioExecutor::new());
    let (sender, connection) =
        builder.initial_stream_window_size(window).handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
}

/// Builds a GET request for HTTP/2.
pub(crate) fn get(path: &str, token: Option<&str>) -> hyper::Request<Empty<Bytes>> {
    let request = hyper::Request::get(format!("https://127.0.0.1{path}"));
    let request =
        token.into_iter().fold(request, |request, token| request.header("authorization", format!("Bearer {token}")));
    request.body(Empty::new()).unwrap()
}
