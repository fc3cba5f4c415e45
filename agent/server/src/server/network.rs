//! Adapts the transport to the node: converts transport events to inputs, and outputs to sends. It makes no decisions.

use super::error::Error;
use super::init_probe;
use super::rpc::diagnostics::facts::{self, DiagnosticsRecorder};
use bytes::Bytes;
use quorate_certs::KeyHash;
use quorate_client::resolver;
use quorate_node::node::{
    AddressInput, Answer, Caller, Class, Denied, Gate as NodeGate, Input, LineageInput, LogMessage, LogRef, Offence,
    Peer, PeerMessage, Published, Start, StorageOutput, level,
};
use quorate_node::wire::{decode_peer, encode_peer};
use quorate_protocol::access::CredentialId;
use quorate_protocol::diagnostics::ConnectFailure;
use quorate_protocol::{codec, log};
use quorate_raft::NodeId;
use quorate_transport::{BindError, Code, DialError, Endpoint, Gate, LineageGate, PeerHello, PeerInfo, Refused};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Maximum number of refused peers reported to the node per second. The transport only counts the rest.
const REFUSAL_REPORTS_PER_SECOND: u32 = 16;

/// The transport's admission check for peers, based on the rules that the node last published.
#[derive(Debug)]
pub(super) struct SharedGate {
    rules: RwLock<NodeGate>,
    inputs: mpsc::UnboundedSender<Input>,
    /// Start of the current rate limit window, and the number of refusals in it.
    window: Mutex<(Instant, u32)>,
}

impl SharedGate {
    pub(super) fn new(inputs: mpsc::UnboundedSender<Input>) -> Self {
        Self { rules: RwLock::default(), inputs, window: Mutex::new((Instant::now(), 0)) }
    }

    pub(super) fn set(&self, published: &Published) {
        *self.rules.write().unwrap_or_else(PoisonError::into_inner) = published.gate.clone();
    }

    fn rules(&self) -> NodeGate {
        self.rules.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn may_report(&self) -> bool {
        let mut window = self.window.lock().unwrap_or_else(PoisonError::into_inner);
        if window.0.elapsed() >= Duration::from_secs(1) {
            *window = (Instant::now(), 0);
        }
        window.1 += 1;
        window.1 <= REFUSAL_REPORTS_PER_SECOND
    }
}

/// Returns whether the node itself reports a connection that is refused with this code. The node logs such a refusal
/// once and shows it in the status, so the event loop need not log every attempt.
pub(super) fn is_reported_by_node(code: Code) -> bool {
    matches!(code, Code::NotAdmitted | Code::StaleInstance)
}

impl Gate for SharedGate {
    fn admit(&self, peer: &PeerHello, _from: SocketAddr) -> Result<(), Refused> {
        self.rules().admit(&caller(peer), None).map_err(refused)
    }

    fn lineage(&self) -> Option<&dyn LineageGate> {
        Some(self)
    }

    fn on_refusal(&self, peer: &PeerHello, from: SocketAddr, why: &Refused) {
        if is_reported_by_node(why.code) && self.may_report() {
            let (name, why) = (peer.name.to_string(), why.text.clone());
            let _ = self.inputs.send(Input::PeerRejected { node: peer.node, name, addr: from, why });
        }
    }
}

impl LineageGate for SharedGate {
    fn question(&self, peer: &PeerHello) -> Vec<u8> {
        codec::encode_named(&self.rules().question(peer.node))
    }

    fn answer(&self, question: &[u8]) -> Result<Vec<u8>, Refused> {
        let question = codec::decode(question, "question").map_err(|_| Code::Malformed)?;
        let (answer, input) = self.rules().answer(&question).ok_or(Code::Busy)?;
        if let Some(input) = input.filter(|_| self.may_report()) {
            let _ = self.inputs.send(Input::Lineage(input));
        }
        Ok(codec::encode_named(&answer))
    }

    fn admit_answer(&self, peer: &PeerHello, answer: &[u8]) -> Result<(), Refused> {
        let start = Start { epoch: peer.boot_epoch, boot: peer.boot_id };
        let answer = decode_answer(answer).ok().filter(|answer| answer.start == start).ok_or(Code::Malformed)?;
        self.rules().admit(&caller(peer), Some(&answer)).map_err(refused)
    }

    fn duplicate(&self, node: NodeId, epoch: u64, boot: u64, answer: &[u8]) {
        if let Ok(answer) = decode_answer(answer) {
            let running = Start { epoch, boot };
            let _ = self.inputs.send(Input::Lineage(LineageInput::Duplicate { node, running, answer }));
        }
    }
}

fn decode_answer(bytes: &[u8]) -> Result<Answer, codec::Malformed> {
    codec::decode(bytes, "answer about earlier starts")
}

/// Converts the answer with which a peer was admitted into a node input.
pub(super) fn answered(node: NodeId, answer: &[u8]) -> Input {
    match decode_answer(answer) {
        Ok(answer) => Input::Lineage(LineageInput::Answered { node, answer }),
        Err(error) => Input::Malformed { node, what: error.0 },
    }
}

fn caller(peer: &PeerHello) -> Caller<'_> {
    Caller {
        node: peer.node,
        name: peer.name.as_str(),
        epoch: peer.boot_epoch,
        boot: peer.boot_id,
        log_id: peer.log_id,
        supports: level::supported(peer.features),
    }
}

fn refused(denied: Denied) -> Refused {
    let code = match denied {
        Denied::Stale { .. }
        | Denied::Copy { .. }
        | Denied::Duplicate { .. }
        | Denied::Superseded { .. }
        | Denied::Forgotten => Code::StaleInstance,
        Denied::NameHeld { .. }
        | Denied::NameKept { .. }
        | Denied::Namesake { .. }
        | Denied::Level { .. }
        | Denied::Unsupported { .. } => Code::NotAdmitted,
    };
    Refused::new(code, denied.to_string())
}

/// Converts the transport's peer information to the node's `Peer`.
pub(super) fn peer(info: &PeerInfo) -> Peer {
    let remote = SocketAddr::new(info.remote.ip().to_canonical(), info.remote.port());
    let addr = match info.advertised {
        // If a remote peer advertises a loopback address, that address is valid only on the peer's host. Use the IP
        // address that the peer connected from instead.
        Some(addr) if addr.ip().to_canonical().is_loopback() && !remote.ip().is_loopback() => {
            SocketAddr::new(remote.ip(), addr.port())
        }
        Some(addr) if !addr.ip().is_unspecified() => addr,
        Some(addr) => SocketAddr::new(remote.ip(), addr.port()),
        None => remote,
    };
    Peer {
        node: info.node,
        name: info.name.to_string(),
        epoch: info.boot_epoch,
        boot: info.boot_id,
        log_id: info.log_id,
        addr,
        observed: info.observed_self.filter(|own| !is_proxy(own.ip().to_canonical(), remote.ip())),
        version: info.version.clone(),
        founder: level::is_founder(info.features),
        supports: level::supported(info.features),
        expects: level::expects(info.features),
    }
}

/// Returns the input that reports the addresses of the connection to `peer`, which was converted from `info`.
pub(super) fn connection_addresses(info: &PeerInfo, peer: &Peer) -> Input {
    let Peer { node, boot, addr, observed, .. } = *peer;
    let is_configured = info.advertised == Some(addr);
    Input::Address(AddressInput::Connection { node, boot, addr, is_configured, observed })
}

/// Returns whether both ends of a connection see each other at one IP address that is not of this machine.
fn is_proxy(observed: std::net::IpAddr, remote: std::net::IpAddr) -> bool {
    let is_foreign = || matches!(check_bindable((remote, 0).into()), Err(Error::Bind(BindError::NotOurs { .. })));
    observed == remote && !remote.is_loopback() && is_foreign()
}

/// Returns the address from which this machine sends to `remote`. Nothing is sent.
pub(super) fn source_address(remote: SocketAddr) -> Option<std::net::IpAddr> {
    let socket = UdpSocket::bind(if remote.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(remote).ok()?;
    Some(socket.local_addr().ok()?.ip().to_canonical())
}

/// Decodes a peer's frame into a node input.
pub(super) fn frame(node: NodeId, bytes: Bytes) -> Input {
    match decode_peer(bytes) {
        Ok(message) => Input::Peer { node, message },
        Err(error) => Input::Malformed { node, what: error.0 },
    }
}

/// Returns whether `message` is a Raft append of the main log without entries, which may announce a commit.
pub(super) fn is_heartbeat(message: &PeerMessage) -> bool {
    let PeerMessage::Log(LogRef::Main, LogMessage::Raft(raft)) = message else { return false };
    raft.entries.is_empty() && raft.message.commit().is_some()
}

/// Gives the endpoint the number of records that `output` writes, so that it can distinguish small appends from bulk.
pub(super) fn count_written_records(endpoint: &Endpoint, output: &StorageOutput) {
    if let StorageOutput::Write { batch, .. } = output {
        endpoint.count_records(batch.append.iter().map(|entry| u64::from(entry.header().count)).sum());
    }
}

/// Sends a message to a peer. If it cannot even be queued, returns the input that the node needs about that, if any.
pub(super) fn send(endpoint: &Endpoint, node: NodeId, class: Class, message: &PeerMessage) -> Option<Input> {
    let parts = encode_peer(message);
    let sent = match class {
        Class::Bulk => endpoint.send_bulk(node, &parts),
        Class::Peer => endpoint.send_parts(node, &parts),
    };
    let error = sent.err()?;
    log::debug!("message to node {node} dropped: {error}");
    Input::for_unsent(node, class, message)
}

/// Sends a message only if the peer has proved `key`. The node repeats it if necessary.
pub(super) fn send_secret(endpoint: &Endpoint, node: NodeId, key: CredentialId, message: &PeerMessage) {
    if let Err(error) = endpoint.send_to_key(node, KeyHash::from_bytes(key.0), &encode_peer(message)) {
        log::debug!("message to the key {key} of node {node} dropped: {error}");
    }
}

/// Returns the close reason sent to a peer that violated the protocol.
pub(super) fn close_reason(offence: Offence) -> Refused {
    match offence {
        Offence::Identity => Code::IdentityMismatch.into(),
        Offence::Malformed => Code::Malformed.into(),
    }
}

/// Tries a join address and reports the result to the node. An IP address is dialed once. A host name is resolved but
/// not dialed here.
pub(super) async fn dial_seed(
    endpoint: Endpoint,
    seed: String,
    inputs: mpsc::UnboundedSender<Input>,
    diagnostics: DiagnosticsRecorder,
) {
    let input = match seed.parse() {
        Ok(addr) => dial_address(&endpoint, addr, seed, &diagnostics).await,
        Err(_) => look_up(seed, &diagnostics).await,
    };
    let _ = inputs.send(input);
}

async fn dial_address(endpoint: &Endpoint, addr: SocketAddr, seed: String, diagnostics: &DiagnosticsRecorder) -> Input {
    let node = match endpoint.dial(addr, None).await {
        Ok(peer) => peer.node,
        // The agent has dialed itself. That is not an error: when all machines share one list of join addresses, each
        // finds its own address in the list.
        Err(DialError::Myself { .. }) => endpoint.node(),
        Err(error) => {
            let why = error.to_string();
            diagnostics.dial_failed(&seed, ConnectFailure { text: why.clone(), ..facts::trouble(&error) });
            // An established cluster rejects a provisional certificate, and that must keep the agent from founding another.
            let is_rejected = matches!(
                error,
                DialError::NotTrusted { .. } | DialError::TheyRefused { .. } | DialError::Version { .. }
            );
            let refusal =
                refusal(&error).or_else(|| (is_rejected && diagnostics.is_provisional()).then(|| why.clone()));
            if refusal.is_none() && diagnostics.is_provisional() && init_probe::is_waiting(addr).await {
                return Input::SeedWaiting { seed };
            }
            return Input::SeedFailed { seed, why, refusal };
        }
    };
    diagnostics.dial_succeeded(&seed);
    Input::SeedAnswered { seed, node }
}

/// Resolves the host name of a join address.
async fn look_up(name: String, diagnostics: &DiagnosticsRecorder) -> Input {
    let resolved = resolver::look_up(&name).await;
    let resolved = resolved.map_err(|error| format!("the name does not resolve ({error}); check it"));
    match &resolved {
        Ok(_) => diagnostics.dial_succeeded(&name),
        Err(why) => diagnostics.dial_failed(
            &name,
            ConnectFailure { word: "unresolved".into(), text: why.clone(), ..ConnectFailure::default() },
        ),
    }
    match resolved {
        Ok(resolver::Resolved { addrs, missing }) => Input::Resolved { name, found: Ok(addrs), missing },
        Err(why) => Input::Resolved { name, found: Err(why), missing: Vec::new() },
    }
}

/// Returns the peer's stated reason if it rejected this agent's identity, as opposed to a temporary refusal.
fn refusal(error: &DialError) -> Option<String> {
    match error {
        DialError::Closed { why, .. }
            if matches!(why.code, Code::NotAdmitted | Code::StaleInstance | Code::Revoked) =>
        {
            Some(why.text.clone())
        }
        _ => None,
    }
}

/// Dials a node for which gossip has a message. Only a failure is reported here; the transport reports success as an
/// event.
pub(super) async fn dial(endpoint: Endpoint, node: NodeId, addr: SocketAddr, inputs: mpsc::UnboundedSender<Input>) {
    if let Err(error) = endpoint.dial(addr, Some(node)).await {
        log::debug!("cannot connect to node {node}: {error}");
        let _ = inputs.send(Input::DialFailed { node });
    }
}

/// Runs a gossip push-pull exchange with a peer. The response becomes a node input; a failure is only logged.
pub(super) async fn exchange(endpoint: Endpoint, node: NodeId, request: Vec<u8>, inputs: mpsc::UnboundedSender<Input>) {
    match endpoint.exchange(node, request.into()).await {
        Ok(bytes) => drop(inputs.send(Input::ExchangeReply { node, bytes: bytes.to_vec() })),
        Err(error) => log::debug!("push-pull with node {node} failed: {error}"),
    }
}

/// Fails if `addr` is in use or not assigned to this machine. Other errors are reported later, by the real bind.
pub(super) fn check_bindable(addr: SocketAddr) -> Result<(), Error> {
    match UdpSocket::bind(addr).map_err(|error| error.kind()) {
        Err(io::ErrorKind::AddrInUse) => Err(BindError::InUse { addr }.into()),
        // A machine without IPv6 cannot bind `[::]`, but the agent works without it.
        Err(io::ErrorKind::AddrNotAvailable) if !addr.ip().is_unspecified() => Err(BindError::NotOurs { addr }.into()),
        _ => Ok(()),
    }
}

/// Resolves the configured advertise address. Returns `None` if there is none, in which case the agent learns its
/// address from a peer.
pub(super) fn resolve_advertised(advertise: Option<&str>) -> Result<Option<SocketAddr>, Error> {
    let Some(text) = advertise else { return Ok(None) };
    let unresolved = |why: String| Error::Unresolved { name: text.into(), why };
    let mut found = resolver::resolve_host(text).map_err(|error| unresolved(error.to_string()))?;
    found.next().map(Some).ok_or_else(|| unresolved("it has no address".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No machine has an address in 192.0.2.0/24 (RFC 5737).
    #[test]
    fn proxy_is_distinguished_from_nat_and_from_this_machine() {
        assert!(is_proxy([192, 0, 2, 50].into(), [192, 0, 2, 50].into()));
        assert!(!is_proxy([192, 0, 2, 1].into(), [192, 0, 2, 50].into()));
        for interface in if_addrs::get_if_addrs().unwrap().iter().filter(|it| it.ip().is_ipv4()) {
            assert!(!is_proxy(interface.ip(), interface.ip()));
        }
    }
}
