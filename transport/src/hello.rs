//! Encodes and verifies the messages of the application handshake: signed ones between agents, and unsigned ones for
//! RPC clients. Does no I/O.
//!
//! | frame | bytes |
//! |---|---|
//! | Hello, Welcome | kind (1 or 2), MessagePack map, Ed25519 signature (64) |
//! | Ready | kind (3) |
//! | rpc Hello, rpc Welcome | kind (4 or 5), MessagePack map |
//! | Question, Answer | kind (6 or 7), bytes of the [`Gate`](crate::Gate); see `lineage.rs` |
//!
//! The handshake frames are the first frames on the first stream that the dialler opens. On `peer` and `bulk`
//! connections, that stream stays open and carries all later frames. On `rpc` connections, the client may finish its
//! side after Hello, and the agent finishes its side after Welcome. Each frame is limited by `Limits::hello_bytes_max`
//! (4 KiB) and `hello_deadline` (2 s).
//!
//! The MessagePack maps have these keys, in any order:
//!
//! | key | value | Hello, Welcome | rpc Hello | rpc Welcome |
//! |---|---|---|---|---|
//! | `min`, `max` | the supported protocol versions, u16 | yes | yes | yes |
//! | `version` | the software version, text of at most 64 bytes | yes | yes | yes |
//! | `features` | feature bits, u64 | yes | yes | yes |
//! | `cluster` | the cluster id, 16 bytes (`bin`) | yes | | yes |
//! | `name` | the name in the certificate, text | yes | | yes |
//! | `key` | the public node key, 32 bytes (`bin`) | yes | | |
//! | `node` | the node id, u64 | | | yes |
//! | `boot_epoch` | the number of starts, u64 | yes | | |
//! | `boot_id` | random for each start, u64 | yes | | yes |
//! | `log_id` | the log id, 16 bytes (`bin`), or nil | yes | | yes |
//! | `advertised` | the address at which to dial the sender, or nil | yes | | |
//! | `port` | the sender's UDP port, u16 | yes | | |
//! | `observed` | the receiver's address as seen by the sender | yes | | yes |
//! | `lineage` | true if the sender offers Question and Answer | optional | | |
//!
//! An address is a map with one entry: `{"V4": [[a, b, c, d], port]}`, or `"V6"` with 16 bytes as integers.
//!
//! The signature covers 64 bytes from the TLS exporter, with the label `EXPORTER-quorate-hello` and the encoded kind
//! and map as its context. This binds every field to this connection and to the sender's side of it. Unknown keys are
//! ignored, so newer versions may add fields; the keys `min` and `max` never change.

use quorate_primitives::NodeId;
use std::net::SocketAddr;

use quorate_certs::{AgentName, ClusterId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;

use crate::key::{PUBLIC_KEY_BYTES, SIGNATURE_BYTES, node_id, verify_signature};
use crate::sanitize::prefix;
use crate::{Code, LocalNode, LogId, NodeKey, PeerHello, Refused, sanitize};

/// The lowest and highest protocol version that this build supports. Version 2 has the same messages as version 1. Only
/// 0.1.5 needs version 1, and requiring 2 replaces [`REFUSED_CLIENTS`].
pub(crate) const PROTOCOL: (u16, u16) = (1, 2);
/// The releases whose clients are refused. Their greetings differ from that of 0.1.5 only in this text.
const REFUSED_CLIENTS: [&str; 5] = ["0.1.0", "0.1.1", "0.1.2", "0.1.3", "0.1.4"];
/// Maximum length of the software version string.
const VERSION_BYTES_MAX: usize = 64;
/// Maximum MessagePack nesting depth of a handshake message.
const DEPTH_MAX: usize = 8;
const LABEL: &[u8] = b"EXPORTER-quorate-hello";
/// Number of bytes of TLS keying material that are exported and signed.
const EXPORT_BYTES: usize = 64;

/// The type of a handshake message. The signature covers the type, so an attacker cannot send a Hello back to its
/// sender as a Welcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    Hello = 1,
    Welcome = 2,
    Ready = 3,
    RpcHello = 4,
    RpcWelcome = 5,
    Question = 6,
    Answer = 7,
}

/// The payload of a Hello or Welcome between agents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HelloPayload {
    pub(crate) min: u16,
    pub(crate) max: u16,
    pub(crate) version: String,
    pub(crate) features: u64,
    pub(crate) cluster: ByteArray<16>,
    pub(crate) name: String,
    pub(crate) key: ByteArray<PUBLIC_KEY_BYTES>,
    pub(crate) boot_epoch: u64,
    pub(crate) boot_id: u64,
    pub(crate) log_id: Option<ByteArray<16>>,
    pub(crate) advertised: Option<SocketAddr>,
    pub(crate) port: u16,
    /// The receiver's address as seen by the sender.
    pub(crate) observed: SocketAddr,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lineage: bool,
}

/// The payload of an RPC client's Hello.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RpcHello {
    pub(crate) min: u16,
    pub(crate) max: u16,
    pub(crate) version: String,
    pub(crate) features: u64,
}

/// The agent's handshake response to an RPC client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RpcWelcome {
    /// The lowest protocol version that the agent supports.
    pub min: u16,
    /// The highest protocol version that the agent supports.
    pub max: u16,
    /// The agent's software version (sanitised).
    pub version: String,
    /// Application-defined bits that indicate which features the agent supports.
    pub features: u64,
    /// The cluster's id.
    pub cluster: ByteArray<16>,
    /// The agent's name, which matches its certificate.
    pub name: String,
    /// The agent's node id.
    pub node: NodeId,
    /// A random id that the agent generates each time its process starts.
    pub boot_id: u64,
    /// The id of the agent's log, if it has one.
    pub log_id: Option<ByteArray<16>>,
    /// The client's address as the agent sees it.
    pub observed: SocketAddr,
}

impl RpcWelcome {
    /// Returns the id of the agent's log, if it has one.
    pub fn log(&self) -> Option<LogId> {
        self.log_id.map(|id| *id)
    }
}

/// The supported protocol versions: the only fields that a handshake message of any version must contain.
#[derive(Deserialize)]
struct VersionRange {
    min: u16,
    max: u16,
}

/// A function that exports TLS keying material. Taking a closure keeps this module independent of the connection type.
pub(crate) type Export<'a> = &'a dyn Fn(&mut [u8], &[u8], &[u8]) -> bool;

/// The contents of a Hello or Welcome whose signature has been verified.
#[derive(Debug, Clone)]
pub(crate) struct VerifiedHello {
    pub(crate) hello: PeerHello,
    pub(crate) observed: SocketAddr,
    pub(crate) offers_lineage: bool,
}

/// Builds the local Hello or Welcome payload for the peer at `observed`.
pub(crate) fn local_payload(
    local: &LocalNode,
    log_id: Option<LogId>,
    cluster: ClusterId,
    port: u16,
    observed: SocketAddr,
) -> HelloPayload {
    HelloPayload {
        min: PROTOCOL.0,
        max: PROTOCOL.1,
        version: truncate_version(&local.version),
        features: local.features,
        cluster: ByteArray::new(cluster.to_bytes()),
        name: local.name.to_string(),
        key: ByteArray::new(local.key.public()),
        boot_epoch: local.boot_epoch,
        boot_id: local.boot_id,
        log_id: log_id.map(ByteArray::new),
        advertised: local.advertise,
        port,
        observed,
        lineage: false,
    }
}

/// Encodes and signs a Hello or Welcome frame.
pub(crate) fn encode_signed(
    kind: Kind,
    payload: &HelloPayload,
    key: &NodeKey,
    export: Export<'_>,
) -> Result<Vec<u8>, Refused> {
    let mut frame = encode(kind, payload)?;
    let signature = key.sign(&exported(&frame, export)?);
    frame.extend_from_slice(&signature);
    Ok(frame)
}

/// Decodes a Hello or Welcome frame and verifies its protocol versions, cluster, name and signature.
pub(crate) fn decode_verified(
    kind: Kind,
    frame: &[u8],
    cluster: ClusterId,
    certified: &AgentName,
    bulk: bool,
    export: Export<'_>,
) -> Result<VerifiedHello, Refused> {
    let split = frame.len().checked_sub(SIGNATURE_BYTES).filter(|&at| at > 1).ok_or_else(malformed)?;
    let (signed, signature) = frame.split_at(split);
    let payload: HelloPayload = decode_message(kind, signed)?;
    if *payload.cluster != cluster.to_bytes() {
        return Err(Refused::new(
            Code::ClusterMismatch,
            format!("this side belongs to cluster {cluster}, the other side to another"),
        ));
    }
    if payload.name != certified.as_str() {
        return Err(Refused::new(
            Code::IdentityMismatch,
            "the name in the hello message is not the name in the certificate",
        ));
    }
    if payload.version.len() > VERSION_BYTES_MAX {
        return Err(malformed());
    }
    let node = node_id(&payload.key).ok_or_else(malformed)?;
    if !verify_signature(&payload.key, &exported(signed, export)?, signature) {
        return Err(Refused::new(Code::IdentityMismatch, "the node key did not sign this hello message"));
    }
    let hello = PeerHello {
        node,
        name: certified.clone(),
        public_key: *payload.key,
        boot_epoch: payload.boot_epoch,
        boot_id: payload.boot_id,
        log_id: payload.log_id.map(|id| *id),
        advertised: payload.advertised.filter(dialable),
        port: payload.port,
        version: sanitize(&payload.version),
        features: payload.features,
        bulk,
        dialled: kind == Kind::Welcome,
    };
    Ok(VerifiedHello { hello, observed: payload.observed, offers_lineage: payload.lineage })
}

/// Encodes an RPC client's Hello frame.
pub(crate) fn rpc_hello(version: &str, features: u64) -> Result<Vec<u8>, Refused> {
    encode(Kind::RpcHello, &RpcHello { min: PROTOCOL.0, max: PROTOCOL.1, version: truncate_version(version), features })
}

/// Encodes the Welcome frame for an RPC client.
pub(crate) fn rpc_welcome(welcome: &RpcWelcome) -> Result<Vec<u8>, Refused> {
    encode(Kind::RpcWelcome, welcome)
}

/// Decodes an RPC client's Hello frame, and checks its protocol versions and its release.
pub(crate) fn decode_rpc_hello(frame: &[u8]) -> Result<RpcHello, Refused> {
    let hello: RpcHello = decode_message(Kind::RpcHello, frame)?;
    // Other programs that use this crate may have the same version numbers, but they offer protocol version 2.
    if hello.max == 1 && REFUSED_CLIENTS.contains(&hello.version.as_str()) {
        let why = "clients older than 0.1.5 are not supported; upgrade the client's program, or its quorate library";
        return Err(Refused::new(Code::Version, why));
    }
    Ok(hello)
}

/// Decodes an agent's RPC Welcome frame and checks its protocol versions.
pub(crate) fn decode_rpc_welcome(frame: &[u8]) -> Result<RpcWelcome, Refused> {
    let mut welcome: RpcWelcome = decode_message(Kind::RpcWelcome, frame)?;
    welcome.version = sanitize(&welcome.version);
    Ok(welcome)
}

/// Truncates a version string to `VERSION_BYTES_MAX` at a character boundary.
fn truncate_version(version: &str) -> String {
    prefix(version, VERSION_BYTES_MAX).to_owned()
}

/// Decodes a message of `kind`. The versions are checked first, because another version may have other fields.
fn decode_message<T: DeserializeOwned>(kind: Kind, frame: &[u8]) -> Result<T, Refused> {
    let body = frame.strip_prefix(&[kind as u8]).ok_or_else(malformed)?;
    check_version_overlap(&decode::<VersionRange>(body)?)?;
    decode(body)
}

fn malformed() -> Refused {
    Refused::new(Code::Malformed, "the hello message is malformed")
}

fn check_version_overlap(theirs: &VersionRange) -> Result<(), Refused> {
    if theirs.min <= theirs.max && theirs.min <= PROTOCOL.1 && theirs.max >= PROTOCOL.0 {
        return Ok(());
    }
    let (min, max) = PROTOCOL;
    let text = format!(
        "this side supports versions {min}..{max}, the other {}..{}; upgrade the older program",
        theirs.min, theirs.max
    );
    Err(Refused::new(Code::Version, text))
}

/// Returns whether `addr` is valid as an advertised address: a unicast address with a non-zero port.
fn dialable(addr: &SocketAddr) -> bool {
    addr.port() != 0 && !addr.ip().is_unspecified() && !addr.ip().is_multicast()
}

fn exported(context: &[u8], export: Export<'_>) -> Result<[u8; EXPORT_BYTES], Refused> {
    let mut bytes = [0; EXPORT_BYTES];
    if export(&mut bytes, LABEL, context) {
        Ok(bytes)
    } else {
        Err(Refused::new(Code::Malformed, "the handshake is not complete"))
    }
}

fn encode<T: Serialize>(kind: Kind, value: &T) -> Result<Vec<u8>, Refused> {
    rmp_serde::to_vec_named(value)
        .map(|body| [&[kind as u8], &body[..]].concat())
        .map_err(|_| Refused::new(Code::Malformed, "this side's hello message cannot be encoded"))
}

/// Decodes MessagePack with a depth limit, and rejects trailing bytes.
fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Refused> {
    let mut rest = bytes;
    #[expect(clippy::disallowed_methods, reason = "this is the one place of this crate")]
    let mut deserializer = rmp_serde::Deserializer::new(&mut rest);
    deserializer.set_max_depth(DEPTH_MAX);
    let value = T::deserialize(&mut deserializer).map_err(|_| malformed())?;
    if rest.is_empty() { Ok(value) } else { Err(malformed()) }
}

#[cfg(test)]
mod released;

#[cfg(test)]
mod tests {
    use super::*;

    fn exporter(out: &mut [u8], label: &[u8], context: &[u8]) -> bool {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA512, &[label, context].concat());
        out.copy_from_slice(digest.as_ref());
        true
    }

    fn local() -> LocalNode {
        LocalNode {
            key: NodeKey::generate().unwrap().0,
            name: AgentName::new("a1").unwrap(),
            boot_epoch: 3,
            boot_id: 77,
            log_id: None,
            advertise: Some("10.0.0.1:7373".parse().unwrap()),
            version: "1.2.3".to_owned(),
            features: 5,
        }
    }

    const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);

    fn test_payload(local: &LocalNode) -> HelloPayload {
        local_payload(local, Some([9; 16]), CLUSTER, 7373, "[::1]:1".parse().unwrap())
    }

    fn read(kind: Kind, frame: &[u8]) -> Result<VerifiedHello, Refused> {
        decode_verified(kind, frame, CLUSTER, &AgentName::new("a1").unwrap(), false, &exporter)
    }

    #[test]
    fn signed_hello_round_trips() {
        let local = local();
        let frame = encode_signed(Kind::Hello, &test_payload(&local), &local.key, &exporter).unwrap();
        assert!(frame.len() < 1_000, "{}", frame.len());
        let verified_hello = read(Kind::Hello, &frame).unwrap();
        assert_eq!(verified_hello.hello.node, local.key.node());
        assert_eq!((verified_hello.hello.boot_epoch, verified_hello.hello.boot_id), (3, 77));
        assert_eq!(verified_hello.hello.log_id, Some([9; 16]));
        assert_eq!(verified_hello.hello.advertised, local.advertise);
    }

    #[test]
    fn hello_reflected_back_as_welcome_is_rejected() {
        let local = local();
        let mut frame = encode_signed(Kind::Hello, &test_payload(&local), &local.key, &exporter).unwrap();
        assert_eq!(read(Kind::Welcome, &frame).unwrap_err().code, Code::Malformed);
        frame[0] = Kind::Welcome as u8;
        assert_eq!(read(Kind::Welcome, &frame).unwrap_err().code, Code::IdentityMismatch);
    }

    #[test]
    fn hello_with_any_flipped_byte_is_rejected() {
        let local = local();
        let frame = encode_signed(Kind::Hello, &test_payload(&local), &local.key, &exporter).unwrap();
        for at in 0..frame.len() {
            let mut changed = frame.clone();
            changed[at] ^= 1;
            assert!(read(Kind::Hello, &changed).is_err(), "byte {at}");
        }
        for end in 0..frame.len() {
            assert!(read(Kind::Hello, &frame[..end]).is_err());
        }
        assert!(read(Kind::Hello, &[frame.as_slice(), b"x"].concat()).is_err());
    }

    #[test]
    fn hello_signed_with_wrong_key_is_rejected() {
        let (victim, impostor) = (local(), local());
        let frame = encode_signed(Kind::Hello, &test_payload(&victim), &impostor.key, &exporter).unwrap();
        assert_eq!(read(Kind::Hello, &frame).unwrap_err().code, Code::IdentityMismatch);
    }

    #[test]
    fn hello_with_wrong_name_or_cluster_is_rejected() {
        let local = local();
        let mut other_name = test_payload(&local);
        other_name.name = "b2".to_owned();
        let frame = encode_signed(Kind::Hello, &other_name, &local.key, &exporter).unwrap();
        assert_eq!(read(Kind::Hello, &frame).unwrap_err().code, Code::IdentityMismatch);
        let mut other_cluster = test_payload(&local);
        other_cluster.cluster = ByteArray::new([2; 16]);
        let frame = encode_signed(Kind::Hello, &other_cluster, &local.key, &exporter).unwrap();
        assert_eq!(read(Kind::Hello, &frame).unwrap_err().code, Code::ClusterMismatch);
    }

    /// A Hello from a future version may share only the version range with the current format. Such a Hello must still
    /// be rejected with a version error.
    #[test]
    fn hello_version_range_is_checked_before_other_fields() {
        let local = local();
        #[derive(Serialize)]
        struct Later {
            min: u16,
            max: u16,
            novelty: bool,
        }
        let mut frame = encode(Kind::Hello, &Later { min: 5, max: 6, novelty: true }).unwrap();
        let signature = local.key.sign(&exported(&frame, &exporter).unwrap());
        frame.extend_from_slice(&signature);
        let refused = read(Kind::Hello, &frame).unwrap_err();
        assert_eq!(refused.code, Code::Version);
        assert!(refused.text.contains("1..2") && refused.text.contains("5..6"), "{}", refused.text);
    }

    #[test]
    fn only_clients_of_releases_before_0_1_5_are_refused() {
        let greet = |max, version: &str| {
            let hello = RpcHello { min: 1, max, version: version.into(), features: 0 };
            decode_rpc_hello(&encode(Kind::RpcHello, &hello).unwrap()).map(drop).map_err(|why| why.code)
        };
        for patch in 0..5 {
            let version = format!("0.1.{patch}");
            assert_eq!((greet(1, &version), greet(2, &version)), (Err(Code::Version), Ok(())), "{version}");
        }
        assert_eq!([greet(1, "0.1.5"), greet(1, "0.1.10"), greet(1, "")], [Ok(()); 3]);
    }

    /// Returns the fuzzing time: `QUORATE_FUZZ_SECONDS`, or one second by default.
    fn fuzz_time() -> std::time::Duration {
        let seconds = std::env::var("QUORATE_FUZZ_SECONDS").ok().and_then(|text| text.parse().ok());
        std::time::Duration::from_secs(seconds.unwrap_or(1))
    }

    #[test]
    fn hello_decoders_do_not_panic_on_arbitrary_input() {
        bolero::check!().with_test_time(fuzz_time()).for_each(|bytes: &[u8]| {
            let _ = read(Kind::Hello, bytes);
            let _ = read(Kind::Welcome, bytes);
            let _ = decode_rpc_hello(bytes);
            let _ = decode_rpc_welcome(bytes);
        });
    }

    /// A modified, truncated or extended Hello is rejected, because the signature covers all of it. An RPC Hello is
    /// unsigned, so it may decode or be rejected.
    #[test]
    fn randomly_mutated_signed_hello_is_rejected() {
        let local = local();
        let good = encode_signed(Kind::Hello, &test_payload(&local), &local.key, &exporter).unwrap();
        assert!(read(Kind::Hello, &good).is_ok());
        let unsigned = rpc_hello("1.2.3", 5).unwrap();
        bolero::check!().with_test_time(fuzz_time()).with_type::<(Vec<(u16, u8)>, u16, Vec<u8>)>().for_each(
            |(edits, truncate_at, noise): &(Vec<(u16, u8)>, u16, Vec<u8>)| {
                let mutate = |good: &[u8]| {
                    let mut bytes = good.to_vec();
                    edits.iter().take(4).for_each(|(at, value)| bytes[usize::from(*at) % good.len()] = *value);
                    if truncate_at % 3 == 0 {
                        bytes.truncate(usize::from(*truncate_at) % (good.len() + 1));
                        bytes.extend_from_slice(noise);
                    }
                    bytes
                };
                let bytes = mutate(&good);
                assert_eq!(read(Kind::Hello, &bytes).is_ok(), bytes == good);
                if let Ok(hello) = decode_rpc_hello(&mutate(&unsigned)) {
                    assert!(rpc_hello(&hello.version, hello.features).is_ok());
                }
            },
        );
    }
}
