//! The requesting side of `quorate-join/1`, the protocol for joining and renewal: one request frame and one response
//! frame on a connection of its own. The agent receives the request as an [`Event::Join`](crate::Event::Join).

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use quinn::Connection;
use quorate_certs::{Joiner, Refusal, Verdict};

use crate::budget::Budget;
use crate::dial::{self, Dialler};
use crate::frame::{FrameError, FrameReader};
use crate::{Code, DialError, Limits, SendError};

/// Maximum size of a request, in bytes.
pub const REQUEST_BYTES_MAX: usize = 4 * 1024;
/// Maximum size of a response, in bytes.
pub const RESPONSE_BYTES_MAX: usize = 32 * 1024;

/// Makes one attempt to send `request` to the agent at `addr`, from an ephemeral UDP port, and returns the response.
/// Must be called inside a tokio runtime.
///
/// `timeout` limits the whole attempt. An address that does not respond fails sooner, after the default
/// [`dial_deadline`](Limits::dial_deadline).
///
/// # Errors
/// [`DialError::NotTrusted`] if the agent is not one that `joiner` trusts; nothing was sent to it.
/// [`DialError::TheyRefused`] if the agent rejects the key, with [`Refusal::Revoked`], [`Refusal::UnknownKey`] or
/// [`Refusal::NoJoining`]. After any other error, the agent may have processed the request.
///
/// # Cancel safety
/// If the future is dropped, the agent may still process the request.
pub async fn request(addr: SocketAddr, joiner: &Joiner, request: Bytes, timeout: Duration) -> Result<Bytes, DialError> {
    let local = |why: String| DialError::Failed { addr, why };
    if request.len() > REQUEST_BYTES_MAX {
        return Err(local(SendError::TooLarge { bytes: request.len(), max: REQUEST_BYTES_MAX }.to_string()));
    }
    let (limits, verdict) = (Limits::default(), Verdict::new());
    let tls = joiner.client(&verdict).map_err(|e| local(e.to_string()))?;
    let dialler = Dialler::on_ephemeral_port(&limits, None).map_err(|e| local(e.to_string()))?;
    let (started, waited) = (tokio::time::Instant::now(), timeout.min(limits.dial_deadline));
    let connecting = dialler.connect(addr, (tls, joiner.server_name()), &verdict, &refusal);
    let conn = tokio::time::timeout(waited, connecting).await.map_err(|_| DialError::NoAnswer { addr, waited })??;
    let response = tokio::time::timeout(timeout.saturating_sub(started.elapsed()), exchange(&conn, &request)).await;
    let response = match response {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => Err(dial::handshake_error(&conn, addr, error, &refusal)),
        Err(_) => Err(local(format!("it did not respond within {} ms", timeout.as_millis()))),
    };
    conn.close(Code::Ok.to_varint(), b"");
    response
}

async fn exchange(conn: &Connection, request: &[u8]) -> Result<Bytes, FrameError> {
    let (mut send, recv) = conn.open_bi().await.map_err(FrameError::Lost)?;
    dial::write_frame(&mut send, request).await?;
    // If the stream is already closed, the read below reports it.
    let _ = send.finish();
    let mut reader = FrameReader::new(recv, RESPONSE_BYTES_MAX, Budget::of_bytes(0, RESPONSE_BYTES_MAX));
    Ok(reader.required().await?.bytes)
}

/// Interprets an agent's TLS alert. Two alerts have a meaning of their own in this protocol.
fn refusal(alert: u8) -> Refusal {
    match Refusal::from_alert(alert) {
        Refusal::OtherCluster { .. } => Refusal::UnknownKey,
        Refusal::NoCommonProtocol => Refusal::NoJoining,
        other => other,
    }
}
