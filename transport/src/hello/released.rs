//! Checks that greetings stay compatible with the latest release. `agent/tests/compatibility/museum/make-frames` has
//! recorded its greetings in `released.txt`.

use super::*;

const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);
const VERSION: &str = "0.1.5";
/// Feature level 13, and one other bit.
const FEATURES: u64 = 0xd01;

fn exporter(out: &mut [u8], label: &[u8], context: &[u8]) -> bool {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA512, &[label, context].concat());
    out.copy_from_slice(digest.as_ref());
    true
}

fn name() -> AgentName {
    AgentName::new("a1").unwrap()
}

fn welcome() -> RpcWelcome {
    RpcWelcome {
        min: 1,
        max: 1,
        version: VERSION.to_owned(),
        features: FEATURES,
        cluster: ByteArray::new(CLUSTER.to_bytes()),
        name: "a1".to_owned(),
        node: NodeId::new(5).unwrap(),
        boot_id: 77,
        log_id: Some(ByteArray::new([9; 16])),
        observed: "[::1]:4444".parse().unwrap(),
    }
}

/// Returns one handshake message of each kind, using a newly generated node key.
fn handshake_frames() -> [(&'static str, Vec<u8>); 4] {
    let local = LocalNode {
        key: NodeKey::generate().unwrap().0,
        name: name(),
        boot_epoch: 3,
        boot_id: 77,
        log_id: None,
        advertise: Some("10.0.0.1:7373".parse().unwrap()),
        version: VERSION.to_owned(),
        features: FEATURES,
    };
    let payload = local_payload(&local, Some([9; 16]), CLUSTER, 7373, "[::1]:4444".parse().unwrap());
    let payload = HelloPayload { lineage: true, ..payload };
    let signed = |kind| encode_signed(kind, &payload, &local.key, &exporter).unwrap();
    [
        ("hello", signed(Kind::Hello)),
        ("welcome", signed(Kind::Welcome)),
        ("rpc-hello", rpc_hello(VERSION, FEATURES).unwrap()),
        ("rpc-welcome", rpc_welcome(&welcome()).unwrap()),
    ]
}

/// Asserts that a handshake frame decodes to the expected field values, whichever version encoded it.
fn check(kind: &str, frame: &[u8]) {
    let check_signed = |kind| {
        let VerifiedHello { hello, observed, offers_lineage } =
            decode_verified(kind, frame, CLUSTER, &name(), false, &exporter).unwrap();
        assert_eq!((hello.boot_epoch, hello.boot_id, hello.port, hello.features), (3, 77, 7373, FEATURES));
        assert_eq!((hello.log_id, hello.advertised), (Some([9; 16]), Some("10.0.0.1:7373".parse().unwrap())));
        assert_eq!((hello.version.as_str(), observed), (VERSION, "[::1]:4444".parse().unwrap()));
        assert!(offers_lineage);
    };
    match kind {
        "hello" => check_signed(Kind::Hello),
        "welcome" => check_signed(Kind::Welcome),
        "rpc-hello" => {
            let hello = decode_rpc_hello(frame).unwrap();
            assert_eq!((hello.min, hello.version.as_str(), hello.features), (1, VERSION, FEATURES));
        }
        "rpc-welcome" => assert_eq!(decode_rpc_welcome(frame).unwrap(), welcome()),
        _ => panic!("{kind}"),
    }
}

#[test]
fn handshake_messages_from_released_version_are_accepted() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/src/hello/released.txt");
    if std::env::var_os("QUORATE_MUSEUM").is_some_and(|word| word == "write") {
        let hex = |frame: &[u8]| frame.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let text: String = handshake_frames().iter().map(|(kind, frame)| format!("{kind} {}\n", hex(frame))).collect();
        return std::fs::write(file, text).unwrap();
    }
    let text = std::fs::read_to_string(file).unwrap();
    assert_eq!(text.lines().count(), 4);
    for line in text.lines() {
        let (kind, frame) = parse(line);
        check(kind, &frame);
    }
}

/// The application refuses such an agent by its feature bits, and can name the remedy only if the greeting decodes.
#[test]
fn greeting_of_first_release_reports_its_feature_level() {
    let (_, frame) = parse(include_str!("unsupported.txt").trim_end());
    let greeting = decode_verified(Kind::Hello, &frame, CLUSTER, &name(), false, &exporter).unwrap();
    assert_eq!((greeting.hello.features, greeting.offers_lineage), (0x201, false));
}

/// Returns the kind and the frame in a line of a fixture.
fn parse(line: &str) -> (&str, Vec<u8>) {
    let (kind, hex) = line.split_once(' ').unwrap();
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (kind, (0..hex.len()).step_by(2).map(byte).collect())
}

/// The Hello payload as the released version decodes it. That version ignores unknown fields, and requires the fields
/// listed here.
#[derive(Deserialize)]
#[allow(dead_code)]
struct ReleasedHelloPayload {
    min: u16,
    max: u16,
    version: String,
    features: u64,
    cluster: ByteArray<16>,
    name: String,
    key: ByteArray<32>,
    boot_epoch: u64,
    boot_id: u64,
    log_id: Option<ByteArray<16>>,
    advertised: Option<SocketAddr>,
    port: u16,
    observed: SocketAddr,
}

#[derive(Deserialize)]
#[allow(dead_code)]
struct ReleasedRpcHello {
    min: u16,
    max: u16,
    version: String,
    features: u64,
}

#[derive(Deserialize)]
#[allow(dead_code)]
struct ReleasedRpcWelcome {
    min: u16,
    max: u16,
    version: String,
    features: u64,
    cluster: ByteArray<16>,
    name: String,
    node: u64,
    boot_id: u64,
    log_id: Option<ByteArray<16>>,
    observed: SocketAddr,
}

#[test]
fn released_version_can_decode_current_handshake_messages() {
    for (kind, frame) in handshake_frames() {
        check(kind, &frame);
        let range = match (kind, frame[0]) {
            ("hello", 1) | ("welcome", 2) => {
                let payload: ReleasedHelloPayload = decode(&frame[1..frame.len() - 64]).unwrap();
                (payload.min, payload.max)
            }
            ("rpc-hello", 4) => {
                decode::<ReleasedRpcHello>(&frame[1..]).map(|payload| (payload.min, payload.max)).unwrap()
            }
            ("rpc-welcome", 5) => {
                decode::<ReleasedRpcWelcome>(&frame[1..]).map(|payload| (payload.min, payload.max)).unwrap()
            }
            other => panic!("{other:?}"),
        };
        assert!((range.0..=range.1).contains(&1), "the released program speaks version 1: {kind} {range:?}");
    }
}
