//! Reads requests from a connection and writes responses to it, and names the reasons for closing it.

use super::codec::request::{Head, Request};
use super::codec::response::Response;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The maximum size of a request.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// How long a client may take to send a request after its head. Its memory is reserved meanwhile.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// The first two bytes of a TLS handshake.
const TLS_HANDSHAKE: [u8; 2] = [0x16, 0x03];

/// The reason why a connection ends.
#[derive(Debug)]
pub(super) enum Close {
    /// The client has closed it, it has failed or it was idle.
    Quietly,
    /// A kind of reason, and the details that follow it in the log.
    Because(&'static str, String),
}

impl Close {
    pub(super) fn because(why: &'static str) -> Self {
        Self::Because(why, String::new())
    }
}

impl From<std::io::Error> for Close {
    fn from(_: std::io::Error) -> Self {
        Self::Quietly
    }
}

/// Reads the head of the next request, and checks that the request can be answered and has a legal size.
pub(super) async fn read_head(from: &mut (impl AsyncRead + Unpin)) -> Result<Head, Close> {
    let mut bytes = [0; Head::BYTES];
    from.read_exact(&mut bytes).await?;
    let head @ Head { body_bytes, key, version, .. } = Head::decode(bytes);
    if bytes.starts_with(&TLS_HANDSHAKE) {
        return Err(Close::because(
            "the client uses TLS, but the port does not; remove SSL from security.protocol, or add --api-certs",
        ));
    }
    if body_bytes > REQUEST_BYTES_MAX {
        return Err(Close::because("a request is larger than 8 MiB, or the client does not use Kafka's protocol"));
    }
    if head.name().is_none() {
        let detail = format!(
            " (key {key}, version {version}); use `quorate topic`, `consumer` and `log` for administration, or set a fixed protocol version to one from 1.0 to 2.3"
        );
        return Err(Close::Because("a request is not supported", detail));
    }
    Ok(head)
}

/// Reads the rest of a request. Also returns the number of elements in its lists.
pub(super) async fn read_body(from: &mut (impl AsyncRead + Unpin), head: Head) -> Result<(Request, usize), Close> {
    let mut body = vec![0; head.body_bytes];
    timeout(BODY_TIMEOUT, from.read_exact(&mut body))
        .await
        .map_err(|_| Close::because("a request did not arrive in time"))??;
    Request::decode(head, body.into()).map_err(|why| Close::Because("a request is malformed", format!(" ({why})")))
}

pub(super) async fn write(to: &mut (impl AsyncWrite + Unpin), head: Head, response: Response) -> Result<(), Close> {
    let frame = response.encode(head);
    drop(response);
    write_frame(to, &frame).await
}

pub(super) async fn write_frame(to: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> Result<(), Close> {
    to.write_all(frame).await?;
    Ok(to.flush().await?)
}
