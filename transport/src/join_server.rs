//! The agent's side of `quorate-join/1`: reads one request, reports it as an event, and sends the response. The peer
//! has proved only a key, so the number, the duration and the windows of these connections are small.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use quinn::Connection;
use quorate_certs::KeyHash;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::admission::HandshakePermit;
use crate::budget::Budget;
use crate::credentials::Credentials;
use crate::dial::write_frame;
use crate::event::EventSender;
use crate::frame::{FrameError, FrameReader};
use crate::incoming::{handshake_aborted, read_handshake_frame, reject_datagrams};
use crate::join::{REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX};
use crate::lock::lock;
use crate::session::peer_chain;
use crate::{Code, Event, Refused, socket};

/// Maximum number of requests in progress. It is well below the connections that are reserved for agents.
const REQUESTS_MAX: usize = 128;
/// A client's request is refused if this many are in progress. The remainder is reserved for agents, whose
/// certificates the cluster needs to stay available.
const REQUESTS_FOR_CLIENTS_MAX: usize = 96;
/// Maximum number of requests in progress for one key, so that one token or client cannot block all renewals.
const REQUESTS_PER_KEY_MAX: usize = 16;
/// Timeout for receiving the request, and for the acknowledgement of the response.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the application's response, which may have to wait for an election and a commit.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Serves join connections, and counts the requests in progress for each key.
#[derive(Debug, Default)]
pub(crate) struct JoinServer(Mutex<BTreeMap<KeyHash, usize>>);

/// Counts one request until it is dropped.
struct RequestPermit<'a>(&'a JoinServer, KeyHash);

impl JoinServer {
    /// Serves one connection to its end. `credentials` must be the current ones, not those of the handshake.
    pub(crate) async fn serve(
        &self,
        conn: &Connection,
        credentials: Credentials,
        events: &EventSender,
        handshake_permit: HandshakePermit,
    ) -> Result<(), Refused> {
        let key = credentials.tls.joining_key(&peer_chain(conn).unwrap_or_default());
        let key = key.map_err(|refusal| Refused::of_certificate(&refusal))?;
        let max = if credentials.tls.is_for_agent(&key) { REQUESTS_MAX } else { REQUESTS_FOR_CLIENTS_MAX };
        let _permit = self.acquire(key, max)?;
        drop(handshake_permit);
        tokio::select! {
            served = respond(conn, key, events) => served?,
            why = reject_datagrams(conn) => return Err(why),
        }
        conn.close(Code::Ok.to_varint(), b"");
        Ok(())
    }

    fn acquire(&self, key: KeyHash, max: usize) -> Result<RequestPermit<'_>, Refused> {
        let mut active = lock(&self.0);
        if active.values().sum::<usize>() >= max || active.get(&key) >= Some(&REQUESTS_PER_KEY_MAX) {
            return Err(Refused::new(Code::Busy, "too many requests to join or renew, try again in 1 s"));
        }
        *active.entry(key).or_default() += 1;
        Ok(RequestPermit(self, key))
    }
}

impl Drop for RequestPermit<'_> {
    fn drop(&mut self) {
        let mut active = lock(&self.0.0);
        match active.get_mut(&self.1) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(active.remove(&self.1)),
        }
    }
}

async fn respond(conn: &Connection, key: KeyHash, events: &EventSender) -> Result<(), Refused> {
    let receive = async {
        let (send, recv) = conn.accept_bi().await.map_err(|e| handshake_aborted(FrameError::Lost(e)))?;
        let mut reader = FrameReader::new(recv, REQUEST_BYTES_MAX, Budget::of_bytes(0, REQUEST_BYTES_MAX));
        Ok::<_, Refused>((send, read_handshake_frame(&mut reader).await?))
    };
    let received = timeout(TRANSFER_TIMEOUT, receive).await;
    let (mut send, request) = received.map_err(|_| Refused::new(Code::Deadline, "no request came in time"))??;
    let (reply, response) = oneshot::channel();
    let event = Event::Join { key, from: socket::canonical(conn.remote_address()), request, reply };
    // The permit is held even if the peer disconnects, so it also bounds the application's work.
    let response = timeout(RESPONSE_TIMEOUT, async {
        events.send(event, None, || true).await;
        response.await
    });
    let Ok(Ok(response)) = response.await else {
        return Err(Refused::new(Code::Busy, "the agent cannot process the request now, try again in 1 s"));
    };
    if response.is_empty() || response.len() > RESPONSE_BYTES_MAX {
        return Err(Code::FrameTooLarge.into());
    }
    let deliver = async {
        let _ = write_frame(&mut send, &response).await;
        let _ = send.finish();
        let _ = send.stopped().await;
    };
    // Failures are not reported: a peer may exit as soon as it has the response, and repeats its request otherwise.
    let _ = timeout(TRANSFER_TIMEOUT, deliver).await;
    Ok(())
}
