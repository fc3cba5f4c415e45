//! Drives an established agent connection: its frame writer and reader, its datagrams, and its side streams for
//! request-response exchanges and liveness probes. Whether to admit the peer is decided elsewhere.

use std::sync::Arc;

use bytes::Bytes;
use quinn::{ConnectionError, RecvStream, SendStream, VarInt};
use tokio::sync::oneshot;

use crate::activity::Activity;
use crate::dial::write_frame;
use crate::frame::{FrameError, FrameReader};
use crate::incoming::reject_datagrams;
use crate::inner::Inner;
use crate::table::{Class, Link};
use crate::{Code, Event, ExchangeError, Reason, Refused, expiry, lost_path};

/// The tags that identify the type of a side stream, which is any stream except the main frame stream. The first byte
/// of each side stream is its tag.
const EXCHANGE: u8 = 1;
const PROBE: u8 = 2;

/// Runs a connection until it closes, then removes it from the connection table.
pub(crate) async fn drive(inner: Arc<Inner>, link: Arc<Link>, send: SendStream, recv: FrameReader) {
    let writer = tokio::spawn(write(link.clone(), send));
    let side = tokio::spawn(side_streams(inner.clone(), link.clone()));
    let datagrams = tokio::spawn(datagrams(inner.clone(), link.clone()));
    let renewals = tokio::spawn(report_renewals(inner.clone(), link.clone()));
    let activity = Arc::new(Activity::new());
    let probes = tokio::spawn(probe_when_silent(link.clone(), activity.clone()));
    let refused = tokio::select! {
        biased;
        refused = read(&inner, &link, &activity, recv) => refused,
        why = expiry::expired(&link.session) => {
            inner.report_refusal(link.info.remote, why.clone(), None);
            Some(why)
        }
    };
    let refused = link.session.rejection().cloned().or(refused);
    if let Some(why) = &refused {
        link.close(why);
    }
    let error = link.conn.closed().await;
    let is_lost = matches!(error, ConnectionError::TimedOut | ConnectionError::Reset);
    if link.class == Class::Peer && (is_lost || link.is_stalled() || link.is_abandoned()) {
        lost_path::close_dependents(&inner, &link);
    }
    let reason = match (refused, error) {
        _ if link.is_stalled() || link.session.has_crashed() => Reason::Silent,
        (Some(why), _) => Reason::Local(why),
        (None, error) => Reason::of(&error),
    };
    link.outbox.close();
    for task in [writer, side, datagrams, renewals, probes] {
        task.abort();
    }
    inner.unregister(&link, reason).await;
}

async fn write(link: Arc<Link>, mut send: SendStream) {
    // Ignore a lost connection here, because `drive` detects the loss. If the peer stops the frame stream, the
    // connection is useless, so close the connection.
    if let Err(quinn::WriteError::Stopped(_)) = link.outbox.write_to(&mut send).await {
        link.close(&Refused::new(Code::Malformed, "the stream of frames was stopped"));
    }
}

/// Forwards received frames as events until the stream ends. Returns a close reason if the peer ended the stream or
/// violated the protocol.
async fn read(inner: &Inner, link: &Link, activity: &Activity, mut recv: FrameReader) -> Option<Refused> {
    let node = link.info.node;
    loop {
        match recv.next().await {
            Ok(Some(frame)) => {
                activity.record_frame();
                let bytes = frame.bytes;
                let event = match link.class {
                    Class::Peer => Event::PeerFrame { node, bytes },
                    Class::Bulk => Event::BulkFrame { node, bytes },
                };
                if !inner.events.send(event, frame.permit, || link.is_active()).await {
                    return None;
                }
            }
            // The frame stream lasts as long as the connection, so its end means that the peer is closing.
            Ok(None) => return Some(Refused::new(Code::Ok, "the other side ended the stream of frames")),
            Err(FrameError::Reset(_)) => {
                return Some(Refused::new(Code::Malformed, "the stream of frames was reset"));
            }
            Err(error) => return error.close_reason(),
        }
    }
}

async fn probe_when_silent(link: Arc<Link>, activity: Arc<Activity>) {
    activity.probe_when_silent(|| link.session.probe_port()).await;
}

async fn report_renewals(inner: Arc<Inner>, link: Arc<Link>) {
    if link.class == Class::Bulk {
        return;
    }
    loop {
        link.session.peer_replaced().await;
        inner.events.send(Event::PeerRenewed { node: link.info.node }, None, || link.is_active()).await;
    }
}

async fn datagrams(inner: Arc<Inner>, link: Arc<Link>) {
    if link.class == Class::Bulk {
        return link.close(&reject_datagrams(&link.conn).await);
    }
    while let Ok(bytes) = link.conn.read_datagram().await {
        if link.is_active() {
            let node = link.info.node;
            inner.count_datagram(inner.events.try_send(Event::Datagram { node, bytes }));
        }
    }
}

/// Accepts and serves the side streams that the peer opens for request-response exchanges and liveness probes.
async fn side_streams(inner: Arc<Inner>, link: Arc<Link>) {
    while let Ok((send, recv)) = link.conn.accept_bi().await {
        // QUIC's stream limit bounds the number of these tasks.
        tokio::spawn(side_stream(inner.clone(), link.clone(), send, recv));
    }
}

async fn side_stream(inner: Arc<Inner>, link: Arc<Link>, mut send: SendStream, mut recv: RecvStream) {
    let mut kind = [0];
    let deadline = inner.limits.exchange_deadline;
    let tag_read = tokio::time::timeout(deadline, recv.read_exact(&mut kind)).await;
    let outcome = match (tag_read, kind) {
        (Ok(Ok(())), [PROBE]) => {
            // A failed write means that the connection is closed, which the peer that sent the probe will notice too.
            let _ = send.write_all(&[PROBE]).await;
            Ok(())
        }
        (Ok(Ok(())), [EXCHANGE]) if link.class == Class::Peer => {
            let serving = serve_exchange(&inner, &link, &mut send, recv);
            tokio::time::timeout(deadline, serving).await.unwrap_or(Err(Code::Deadline))
        }
        _ => Err(Code::Malformed),
    };
    let ended = match outcome {
        Ok(()) => send.finish(),
        Err(code) => send.reset(code.to_varint()),
    };
    // The stream may already be closed along with its connection.
    let _ = ended;
}

async fn serve_exchange(inner: &Inner, link: &Link, send: &mut SendStream, recv: RecvStream) -> Result<(), Code> {
    let mut reader = FrameReader::new(recv, inner.limits.exchange_bytes_max, inner.budget.clone());
    let request = reader.required().await.map_err(|e| e.close_reason().map_or(Code::Malformed, |why| why.code))?;
    let (reply, response_result) = oneshot::channel();
    let event = Event::Exchange { node: link.info.node, request: request.bytes, reply };
    if !inner.events.send(event, request.permit, || link.is_active()).await {
        return Err(Code::GoingAway);
    }
    let response = response_result.await.map_err(|_| Code::NotAdmitted)?;
    if response.is_empty() || response.len() > inner.limits.exchange_bytes_max {
        return Err(Code::FrameTooLarge);
    }
    write_frame(send, &response).await.map_err(|_| Code::GoingAway)
}

/// Sends a request on a new stream and reads the response.
pub(crate) async fn exchange(inner: &Inner, link: &Link, request: Bytes) -> Result<Bytes, ExchangeError> {
    let lost = |error: &quinn::ConnectionError| ExchangeError::Lost(Reason::of(error).to_string());
    let failed = |error: FrameError| match error {
        FrameError::Lost(error) => lost(&error),
        FrameError::Reset(code) => ExchangeError::Declined(Code::from_number(code.into_inner())),
        other => ExchangeError::Declined(other.close_reason().map_or(Code::Malformed, |why| why.code)),
    };
    let (mut send, recv) = link.conn.open_bi().await.map_err(|e| lost(&e))?;
    let closed = |_| failed(FrameError::Closed);
    send.write_chunk(Bytes::from_static(&[EXCHANGE])).await.map_err(closed)?;
    write_frame(&mut send, &request).await.map_err(failed)?;
    // If the stream is already closed, the read below reports it.
    let _ = send.finish();
    let mut reader = FrameReader::new(recv, inner.limits.exchange_bytes_max, inner.budget.clone());
    Ok(reader.required().await.map_err(failed)?.bytes)
}

/// Returns whether the peer responds to a probe within `probe_deadline`.
pub(crate) async fn probe(inner: &Inner, link: &Link) -> bool {
    let response_result = tokio::time::timeout(inner.limits.probe_deadline, send_probe(link, 0)).await;
    response_result.ok().flatten().is_some()
}

/// Waits until the frames queued on `link` have most likely been delivered. To find out, sends a probe behind the
/// frames and awaits the probe's echo. QUIC itself confirms delivery only for a finished stream, and the frame stream
/// stays open until the connection closes.
pub(crate) async fn flush(link: &Link) {
    link.outbox.wait_empty().await;
    // A failed probe means that the connection is closed, so there is nothing left to wait for.
    let _ = send_probe(link, -1).await;
}

/// Sends a probe and waits for its echo. With a negative `priority`, the probe is sent after pending frames.
async fn send_probe(link: &Link, priority: i32) -> Option<()> {
    let (mut send, mut recv) = link.conn.open_bi().await.ok()?;
    send.set_priority(priority).ok()?;
    send.write_all(&[PROBE]).await.ok()?;
    let mut echo = [0];
    recv.read_exact(&mut echo).await.ok()?;
    let _ = recv.stop(VarInt::from_u32(Code::Ok.number()));
    (echo == [PROBE]).then_some(())
}
