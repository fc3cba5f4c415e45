//! Presents an agent's renewed certificate on its open connections to other agents, so that they outlive the old one.
//! Replacing a connection instead would lose or reorder the frames in flight.
//!
//! An update is the only content of a unidirectional stream: the new chain, and a signature that binds its key to this
//! connection and direction. Each side allows such a stream once the application handshake is complete. Earlier
//! versions allow none and therefore receive none. Without a valid update, a connection closes when the certificate
//! expires.

use std::sync::{Arc, Weak};
use std::time::Duration;

use quinn::{Connection, RecvStream, Side, VarInt};
use quorate_certs::Date;

use crate::credentials::Credentials;
use crate::session::{Session, Sessions};

/// Maximum size of an update, in bytes. A chain with four links has less than 3 KiB.
const UPDATE_BYTES_MAX: usize = 32 * 1024;
/// Timeout for receiving an update that has begun.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after each received update. It bounds the CPU time that a peer can consume with signature checks.
const RECEIVE_PAUSE: Duration = Duration::from_secs(1);
/// The number of connections to agents up to which all get an update at once. A mesh of five has that many.
const UNSPREAD_CONNECTIONS_MAX: usize = 8;
/// The average interval between the updates of one agent, when they are spread.
const SPREAD_INTERVAL: Duration = Duration::from_secs(1);
/// The label of the TLS exporter from which challenges are derived (RFC 8446 §7.5).
const EXPORTER_LABEL: &[u8] = b"EXPORTER-quorate-certificate-update";

/// Exchanges updates for as long as `session` exists, if its peer is an agent.
pub(crate) fn start(session: &Arc<Session>) {
    if !session.principal.is_agent() {
        return;
    }
    let (conn, sessions, presented) = (session.conn.clone(), session.sessions.clone(), session.local_fingerprint);
    conn.set_max_concurrent_uni_streams(VarInt::from_u32(1));
    let weak = Arc::downgrade(session);
    let task = tokio::spawn(async move {
        tokio::join!(send_updates(&conn, &sessions, presented), receive_updates(&conn, weak));
    });
    session.attach(task.abort_handle());
}

/// Sends an update whenever the local certificate is not the one last `presented`. Returns if the connection fails.
async fn send_updates(conn: &Connection, sessions: &Sessions, mut presented: [u8; 32]) -> Option<()> {
    let mut changes = sessions.identity_changes();
    let challenge = challenge(conn, conn.side())?;
    loop {
        let (old_link, old_expiry) = {
            // Holding the credentials would keep their copy of the access table alive.
            let Credentials { authority_link, not_after, .. } = sessions.credentials();
            (authority_link, not_after)
        };
        while sessions.credentials().fingerprint == presented {
            changes.changed().await.ok()?;
        }
        if sessions.credentials().authority_link != old_link {
            let window = spread_window(sessions.agent_connections(), old_expiry, Date::now());
            // The challenge is random, and differs between connections.
            tokio::time::sleep(window * u32::from(challenge[0]) / 256).await;
        }
        let mut stream = conn.open_uni().await.ok()?;
        let credentials = sessions.credentials();
        let update = credentials.tls.prove(&challenge).ok()?;
        // The stream is finished when it is dropped. If the peer has stopped it, a later update may still succeed.
        let _ = stream.write_all(&update).await;
        presented = credentials.fingerprint;
    }
}

/// Returns the time over which an agent with so many `connections` spreads its updates after a rotation.
///
/// All agents renew within seconds then, and each update costs its receiver several signature checks. The voters of a
/// large cluster are connected to every agent, and sending all their updates at once can delay heartbeats until an
/// election begins. An update is needed only before the `expiry` of the old certificate, because a revocation covers
/// both keys.
fn spread_window(connections: usize, expiry: Date, now: Date) -> Duration {
    if connections <= UNSPREAD_CONNECTIONS_MAX {
        return Duration::ZERO;
    }
    let remaining = Duration::from_secs(expiry.unix().saturating_sub(now.unix()).try_into().unwrap_or(0));
    SPREAD_INTERVAL.saturating_mul(connections.try_into().unwrap_or(u32::MAX)).min(remaining / 4)
}

async fn receive_updates(conn: &Connection, session: Weak<Session>) {
    while let Ok(stream) = conn.accept_uni().await {
        if let Err(why) = receive(stream, &session).await {
            tracing::debug!("ignored a certificate update from {}: {why}", conn.remote_address());
        }
        tokio::time::sleep(RECEIVE_PAUSE).await;
    }
}

/// Reads and applies one update. The error is a text for the log.
async fn receive(mut stream: RecvStream, session: &Weak<Session>) -> Result<(), String> {
    let read = tokio::time::timeout(RECEIVE_TIMEOUT, stream.read_to_end(UPDATE_BYTES_MAX)).await;
    let update = read.ok().and_then(Result::ok).ok_or("it is incomplete or too large")?;
    let session = session.upgrade().ok_or("the connection is closed")?;
    let challenge = challenge(&session.conn, !session.conn.side()).ok_or("the connection has no keys")?;
    let peer = session.sessions.credentials().tls.verify_proof(&update, &challenge).map_err(|why| why.to_string())?;
    if *peer.principal() != session.principal {
        return Err("it names another agent".to_owned());
    }
    session.replace_peer(peer);
    Ok(())
}

/// Returns the bytes that `sender` signs. They differ for the two sides, so that an update cannot be reflected.
fn challenge(conn: &Connection, sender: Side) -> Option<[u8; 32]> {
    let mut challenge = [0; 32];
    conn.export_keying_material(&mut challenge, EXPORTER_LABEL, &[u8::from(sender.is_server())]).ok()?;
    Some(challenge)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_updates_are_spread_but_end_long_before_the_old_certificate() {
        let now = Date::from_unix(1_000_000);
        let window_s = |(connections, left_s)| spread_window(connections, now.plus_seconds(left_s), now).as_secs();
        let cases = [(8, 86_400), (9, 86_400), (79, 86_400), (79, 120), (79, 0), (79, -5)];
        assert_eq!(cases.map(window_s), [0, 9, 79, 30, 0, 0]);
    }
}
