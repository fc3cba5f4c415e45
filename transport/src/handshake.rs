//! The application handshake between agents (Hello, Welcome, Ready). It runs after TLS has verified the peer's
//! certificate, and verifies the peer's node key, from which the node id is derived. Admission decisions are delegated
//! to the [`Gate`](crate::Gate).

use quorate_primitives::NodeId;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use quinn::{Connection, SendStream};

use crate::dial::{TlsConnection, write_frame};
use crate::frame::{FrameError, FrameReader};
use crate::hello::{self, HelloPayload, Kind, VerifiedHello};
use crate::incoming::{handshake_aborted, read_handshake_frame};
use crate::inner::Inner;
use crate::link;
use crate::lock::lock;
use crate::outbox::Outbox;
use crate::quota::ConnectionPermit;
use crate::session::Session;
use crate::table::{Class, InstanceConflict, Link};
use crate::{Code, DialError, PeerInfo, Reason, Refused, congestion, lineage, socket, tuning};

/// When a process connects with the node id of another process that is still connected, the old connection is probed.
/// Each unanswered probe closes one old connection. After this many probes, the new connection is refused.
const PROBES_MAX: usize = 4;

/// A connection that has completed the application handshake but is not in the connection table yet.
pub(crate) struct Established {
    pub(crate) link: Arc<Link>,
    pub(crate) send: SendStream,
    pub(crate) recv: FrameReader,
    /// The peer's answer about its earlier starts, if it was asked.
    pub(crate) answer: Option<Bytes>,
}

/// The outcome of a successful outgoing handshake.
pub(crate) enum DialOutcome {
    /// A new connection was established.
    New(Box<Established>),
    /// The peer was already connected, so the existing connection is used.
    Existing(Arc<Link>),
}

/// Runs the application handshake on an outgoing connection.
pub(crate) async fn outgoing(
    inner: &Inner,
    class: Class,
    addr: SocketAddr,
    expected: Option<NodeId>,
    opened: TlsConnection,
) -> Result<DialOutcome, DialError> {
    let conn = &opened.session.conn;
    let failed = |error: FrameError| opened.handshake_error(addr, error);
    let refuse = |why: Refused| opened.refuse(addr, why);
    let (mut send, recv) = conn.open_bi().await.map_err(|e| failed(FrameError::Lost(e)))?;
    let mut recv = FrameReader::new(recv, inner.limits.hello_bytes_max, inner.budget.clone());
    let hello = encode_hello(inner, Kind::Hello, conn).map_err(refuse)?;
    write_frame(&mut send, &hello).await.map_err(failed)?;
    let response = recv.required().await.map_err(failed)?.bytes;
    let verified = verify_hello(inner, Kind::Welcome, &response, &opened.session, class).map_err(refuse)?;
    let found = verified.hello.node;
    if found == inner.node() {
        refuse(Code::Myself.into());
        return Err(DialError::Myself { addr });
    }
    if let Some(expected) = expected
        && expected != found
    {
        refuse(Refused::new(Code::IdentityMismatch, "another node was expected here"));
        return Err(DialError::OtherNode { addr, expected, found });
    }
    let mut answer = None;
    if let Some(gate) = inner.gate.lineage().filter(|_| verified.offers_lineage) {
        let frame = recv.required().await.map_err(failed)?.bytes;
        let question = lineage::decode(Kind::Question, &frame).map_err(refuse)?;
        let own_answer = lineage::encode(Kind::Answer, &gate.answer(&question).map_err(refuse)?);
        let own_question = lineage::encode(Kind::Question, &gate.question(&verified.hello));
        write_frame(&mut send, &own_answer).await.map_err(failed)?;
        write_frame(&mut send, &own_question).await.map_err(failed)?;
        let frame = recv.required().await.map_err(failed)?.bytes;
        answer = Some(lineage::decode(Kind::Answer, &frame).map_err(refuse)?);
    }
    admit(inner, &verified, conn, answer.as_deref()).await.map_err(refuse)?;
    let existing = inner.table().link(found, class).filter(|link| link.info.boot_id == verified.hello.boot_id).cloned();
    if let Some(existing) = existing.filter(|link| link.conn.close_reason().is_none()) {
        // We are already connected to this process, either through another address or because the process dialled us in
        // the meantime. Keep the existing connection, so that the frames on it are not lost. The side that dialled the
        // existing connection has already sent Ready, so both sides have that connection in their table or soon will.
        refuse(Code::Ok.into());
        return Ok(DialOutcome::Existing(existing));
    }
    write_frame(&mut send, &[Kind::Ready as u8]).await.map_err(failed)?;
    let connection = establish(inner, class, verified, opened.session.clone(), (send, recv), None, answer);
    Ok(DialOutcome::New(Box::new(connection)))
}

/// Runs the application handshake on an incoming connection.
pub(crate) async fn incoming(
    inner: &Inner,
    class: Class,
    session: &Arc<Session>,
    permit: ConnectionPermit,
) -> Result<Established, Refused> {
    let conn = &session.conn;
    let timed_out = |_| Refused::new(Code::Deadline, "no greeting came in time");
    let deadline = inner.limits.hello_deadline;
    let listen = async {
        let (send, recv) = conn.accept_bi().await.map_err(|e| handshake_aborted(FrameError::Lost(e)))?;
        let mut recv = FrameReader::new(recv, inner.limits.hello_bytes_max, inner.budget.clone());
        let frame = read_handshake_frame(&mut recv).await?;
        Ok::<_, Refused>((send, recv, frame))
    };
    let (mut send, mut recv, frame) = tokio::time::timeout(deadline, listen).await.map_err(timed_out)??;
    let verified = verify_hello(inner, Kind::Hello, &frame, session, class)?;
    if verified.hello.node == inner.node() {
        if verified.hello.boot_id == inner.local.boot_id {
            return Err(Code::Myself.into());
        }
        inner.gate.on_refusal(&verified.hello, socket::canonical(conn.remote_address()), &stale_instance());
        return Err(stale_instance());
    }
    let mut answer = None;
    let acceptance = if let Some(gate) = inner.gate.lineage().filter(|_| verified.offers_lineage) {
        let ask = async {
            let welcome = encode_hello(inner, Kind::Welcome, conn)?;
            let own_question = lineage::encode(Kind::Question, &gate.question(&verified.hello));
            write_frame(&mut send, &welcome).await.map_err(handshake_aborted)?;
            write_frame(&mut send, &own_question).await.map_err(handshake_aborted)?;
            answer = Some(lineage::decode(Kind::Answer, &read_handshake_frame(&mut recv).await?)?);
            lineage::decode(Kind::Question, &read_handshake_frame(&mut recv).await?)
        };
        let question = tokio::time::timeout(deadline, ask).await.map_err(timed_out)??;
        admit(inner, &verified, conn, answer.as_deref()).await?;
        lineage::encode(Kind::Answer, &gate.answer(&question)?)
    } else {
        admit(inner, &verified, conn, None).await?;
        encode_hello(inner, Kind::Welcome, conn)?
    };
    let finish = async {
        write_frame(&mut send, &acceptance).await.map_err(handshake_aborted)?;
        // Wait for Ready, which shows that the dialler accepts us too. Otherwise we could report a peer as connected
        // although it rejects us.
        let ready = read_handshake_frame(&mut recv).await?;
        if *ready == [Kind::Ready as u8] { Ok(()) } else { Err(Refused::from(Code::Malformed)) }
    };
    tokio::time::timeout(deadline, finish).await.map_err(timed_out)??;
    Ok(establish(inner, class, verified, session.clone(), (send, recv), Some(permit), answer))
}

/// Applies the admission policy, then checks that no other process with the same node id is connected and alive.
async fn admit(
    inner: &Inner,
    verified: &VerifiedHello,
    conn: &Connection,
    answer: Option<&[u8]>,
) -> Result<(), Refused> {
    let remote = socket::canonical(conn.remote_address());
    let boot = (verified.hello.boot_epoch, verified.hello.boot_id);
    let by_policy = match inner.gate.lineage().zip(answer) {
        Some((gate, answer)) => gate.admit_answer(&verified.hello, answer),
        None => inner.gate.admit(&verified.hello, remote),
    };
    let verdict = match by_policy {
        Ok(()) => ensure_single_instance(inner, verified.hello.node, boot, remote, answer).await,
        refused => refused,
    };
    if let Err(why) = &verdict {
        inner.gate.on_refusal(&verified.hello, remote, why);
    }
    verdict
}

/// Ensures that the process identified by `boot` is the only connected process with the node id `node`. `boot` holds
/// the boot epoch (a start counter) and the boot id (random for each start). Connections from other processes with that
/// node id are probed, and closed if they do not respond. Fails if one of those processes responds or was started
/// later.
pub(crate) async fn ensure_single_instance(
    inner: &Inner,
    node: NodeId,
    boot: (u64, u64),
    remote: SocketAddr,
    answer: Option<&[u8]>,
) -> Result<(), Refused> {
    for _ in 0..PROBES_MAX {
        let conflict = inner.table().instance_conflict(node, boot, remote);
        let old = match conflict {
            InstanceConflict::NoConflict => return Ok(()),
            InstanceConflict::NewerInstance => {
                return Err(Refused::new(Code::StaleInstance, "a newer instance of this node is already connected"));
            }
            InstanceConflict::OtherInstance(old) => old,
        };
        if link::probe(inner, &old).await {
            if let Some((gate, answer)) = inner.gate.lineage().zip(answer) {
                gate.duplicate(old.info.node, old.info.boot_epoch, old.info.boot_id, answer);
            }
            return Err(stale_instance());
        }
        old.close(&Code::Superseded.into());
        inner.unregister(&old, Reason::Local(Code::Superseded.into())).await;
    }
    Err(Code::Busy.into())
}

fn stale_instance() -> Refused {
    Refused::new(
        Code::StaleInstance,
        "this data directory is a copy, or has been copied: another live agent uses its node key; wipe one of the two to join as a new node",
    )
}

fn establish(
    inner: &Inner,
    class: Class,
    verified: VerifiedHello,
    session: Arc<Session>,
    (send, recv): (SendStream, FrameReader),
    permit: Option<ConnectionPermit>,
    answer: Option<Bytes>,
) -> Established {
    let VerifiedHello { hello, observed, .. } = verified;
    let (limits, conn) = (&inner.limits, &session.conn);
    let (queue_bytes_max, frame_bytes_max) = match class {
        Class::Peer => (limits.peer_queue_bytes_max, limits.peer_frame_bytes_max),
        Class::Bulk => (limits.bulk_queue_bytes_max, limits.bulk_frame_bytes_max),
    };
    let info = PeerInfo {
        node: hello.node,
        name: hello.name,
        boot_epoch: hello.boot_epoch,
        boot_id: hello.boot_id,
        log_id: hello.log_id,
        remote: socket::canonical(conn.remote_address()),
        advertised: hello.advertised,
        observed_self: Some(socket::canonical(observed)),
        version: hello.version,
        features: hello.features,
        dialled: hello.dialled,
    };
    tuning::raise_limits(conn, limits.streams_max, tuning::AGENT_WINDOW_BYTES);
    if class == Class::Bulk {
        congestion::enable_yielding(conn);
    }
    let outbox = Outbox::new(queue_bytes_max, frame_bytes_max);
    let link = Link::new(inner.next_id(), class, info, session, outbox, permit);
    Established { link: Arc::new(link), send, recv: recv.with_max(frame_bytes_max), answer }
}

/// Encodes the local Hello or Welcome, signed for this connection.
fn encode_hello(inner: &Inner, kind: Kind, conn: &Connection) -> Result<Vec<u8>, Refused> {
    let observed = socket::canonical(conn.remote_address());
    let payload = hello::local_payload(&inner.local, inner.log_id(), inner.cluster, inner.port, observed);
    let advertised = *lock(&inner.advertised);
    let payload = HelloPayload { lineage: inner.gate.lineage().is_some(), advertised, ..payload };
    hello::encode_signed(kind, &payload, &inner.local.key, &exporter(conn))
}

fn verify_hello(
    inner: &Inner,
    kind: Kind,
    frame: &[u8],
    session: &Session,
    class: Class,
) -> Result<VerifiedHello, Refused> {
    let name = session.principal.subject().name();
    hello::decode_verified(kind, frame, inner.cluster, name, class == Class::Bulk, &exporter(&session.conn))
}

fn exporter(conn: &Connection) -> impl Fn(&mut [u8], &[u8], &[u8]) -> bool {
    |out, label, context| conn.export_keying_material(out, label, context).is_ok()
}
