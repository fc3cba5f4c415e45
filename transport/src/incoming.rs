//! Reading that the protocols share on an accepted connection. Each failure becomes the reason for closing it.

use crate::frame::{FrameError, FrameReader};
use crate::{Code, Reason, Refused};

/// Reads the next handshake frame on an incoming connection.
pub(crate) async fn read_handshake_frame(recv: &mut FrameReader) -> Result<bytes::Bytes, Refused> {
    Ok(recv.required().await.map_err(handshake_aborted)?.bytes)
}

/// Converts a read or write error during an incoming handshake into a close reason.
pub(crate) fn handshake_aborted(error: FrameError) -> Refused {
    match error {
        FrameError::Lost(error) => match Reason::of(&error) {
            Reason::Remote(why) | Reason::Local(why) => why,
            other => Refused::new(Code::GoingAway, other.to_string()),
        },
        error => error
            .close_reason()
            .unwrap_or_else(|| Refused::new(Code::GoingAway, "the other side aborted the handshake")),
    }
}

/// Waits for a datagram on a connection whose protocol does not allow datagrams, and returns the reason for closing
/// that connection. Only the `quorate-peer/1` protocol reads datagrams. On other connections, unread datagrams would
/// fill a buffer.
pub(crate) async fn reject_datagrams(conn: &quinn::Connection) -> Refused {
    match conn.read_datagram().await {
        Ok(_) => Refused::new(Code::Malformed, "this protocol does not allow datagrams"),
        // Connection loss is reported elsewhere.
        Err(_) => std::future::pending().await,
    }
}
