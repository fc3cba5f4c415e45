//! Checks compatibility with the peer frames, client frames and control entries that released versions encoded.

mod fill;
mod level10;
mod level11;
mod level12;
mod level4;
mod level9;
mod said;
// The module `talk` is partly unused here. Its code for recording gossip runs only when a released version makes the
// fixtures.
#[allow(dead_code)]
mod talk;

use crate::museum::frozen;
use crate::museum::shape::missing;
use bytes::Bytes;
use quorate::codec::{decode, encode};
use quorate::machine::internal_command;
use quorate::machine::milestone::Milestone;
use quorate::node::NewsMessage;
use quorate::wire::peer::{decode_peer, encode_peer};
use quorate::wire::rpc::{Request, Response};
use quorate_membership::{Output, State};
use quorate_protocol::kv::request::KeysResponse;
use serde_json::Value;
use std::collections::BTreeSet;

/// The frames of commit `752f031`.
const FRAMES_752F031: &str = include_str!("released.txt");
/// The frames of the release at commit `b22d19c` that differ from those of `752f031`, plus all gossip messages recorded
/// with `b22d19c`.
const FRAMES_B22D19C: &str = include_str!("b22d19c.txt");
/// The frames of the release at commit `9d7fa16c` that differ from those of both earlier releases, plus its gossip.
const FRAMES_9D7FA16C: &str = include_str!("9d7fa16c.txt");
/// The frames of the release at commit `39347720` that differ from those of all earlier releases, plus its gossip.
const FRAMES_39347720: &str = include_str!("39347720.txt");
/// The frames of the release at commit `e4e76a3a` that differ from those of all earlier releases, plus its gossip.
const FRAMES_E4E76A3A: &str = include_str!("e4e76a3a.txt");
/// The frames of the release at commit `c55d2386` that differ from those of all earlier releases, plus its gossip.
const FRAMES_C55D2386: &str = include_str!("c55d2386.txt");
const RELEASES: [&str; 6] =
    [FRAMES_752F031, FRAMES_B22D19C, FRAMES_9D7FA16C, FRAMES_39347720, FRAMES_E4E76A3A, FRAMES_C55D2386];

/// Enum variants that need feature level 5 (the cluster-wide format version). Each variant is
/// sent only to a peer that supports this level, or is written to the log only once the cluster is at this level.
const LEVEL_5: [&str; 7] =
    ["ChangeServices", "Fact", "Machine", "PartialReply", "Producers", "QueryWithFailures", "SavedUnconfirmed"];
/// Enum variants that need feature level 6: `Keys`, the variants inside it, and the precondition `Held`.
const LEVEL_6: [&str; 14] = [
    "Absent",
    "Delete",
    "DeletePrefix",
    "Get",
    "Held",
    "Keys",
    "Put",
    "Read",
    "Revision",
    "SetLimit",
    "Txn",
    "Usage",
    "Value",
    "Write",
];
/// Enum variants that need feature level 7. The precondition `Machine` does too, but has the name of a request above.
const LEVEL_7: [&str; 1] = ["SnapshotSpace"];
/// Enum variants that need feature level 8: `Topics`, `Catalog`, and the variants inside them that have new names.
const LEVEL_8: [&str; 21] = [
    "Adopt",
    "All",
    "Catalog",
    "Create",
    "Decline",
    "Enable",
    "Evict",
    "Follow",
    "Heartbeat",
    "Name",
    "Owners",
    "Place",
    "Placed",
    "Ready",
    "Released",
    "Replace",
    "Retire",
    "Settled",
    "Shard",
    "Topics",
    "Workers",
];
/// Enum variants that need feature level 9: `Access`, `Enrol`, and the variants inside them that have new names.
const LEVEL_9: [&str; 19] = [
    "Access",
    "AddHolder",
    "AddToken",
    "Admin",
    "Agent",
    "Append",
    "Consumer",
    "Enrol",
    "Grant",
    "Import",
    "Init",
    "Issue",
    "Key",
    "Lock",
    "RemoveGrant",
    "Reused",
    "Revoke",
    "Rotate",
    "SetShare",
];
/// Enum variants that need feature level 10.
const LEVEL_10: [&str; 3] = ["ConfigureUrgent", "OpenWithLease", "Unreachable"];
/// Enum variants that need feature level 11.
const LEVEL_11: [&str; 3] = ["ChangeDnsNames", "Fence", "FencedCommit"];
/// Enum variants that need feature level 12.
const LEVEL_12: [&str; 20] = [
    "BeginDeletion",
    "CarryDated",
    "ChangeInstances",
    "Changed",
    "Changes",
    "Clock",
    "CreateStream",
    "Directory",
    "EndDeletions",
    "GetReport",
    "Hash",
    "Kafka",
    "ListUpTo",
    "MemberListing",
    "Pulse",
    "RecordAbsences",
    "Registrations",
    "Same",
    "ServiceListing",
    "Versions",
];
/// Enum variants that no release knows. They need feature level 13. `Join` is sent only to a leader that offers
/// `lineage` in its greeting, which no release does.
const LEVEL_13: [&str; 13] = [
    "AddClusterToken",
    "Alter",
    "AlterStream",
    "Control",
    "DropLight",
    "Found",
    "Join",
    "Postpone",
    "Readmit",
    "Rebuild",
    "RegisterLight",
    "Reload",
    "WantsTrim",
];

/// One line of a fixture file: the kind of frame, its bytes, and what the released version decoded from them.
struct ReleasedFrame {
    kind: String,
    bytes: Bytes,
    meaning: Value,
}

fn released(file: &str) -> Vec<ReleasedFrame> {
    let line = |line: &str| {
        let mut parts = line.splitn(3, ' ');
        let mut part = || parts.next().unwrap();
        let (kind, bytes) = (part().to_owned(), hex::decode(part()).unwrap().into());
        ReleasedFrame { kind, bytes, meaning: serde_json::from_str(part()).unwrap() }
    };
    file.lines().map(line).collect()
}

/// Returns the frames of all releases, excluding gossip.
fn released_frames() -> impl Iterator<Item = ReleasedFrame> {
    RELEASES.into_iter().flat_map(released).filter(|frame| !GOSSIP.contains(&&*frame.kind))
}

/// The kinds of gossip message. Their fixture lines have no decoded form.
const GOSSIP: [&str; 3] = ["datagram", "exchange", "reply"];

/// The current build decodes every frame of a released agent, client or log to the same value.
#[test]
fn released_frames_decode_to_same_values() {
    for ReleasedFrame { kind, bytes, meaning } in released_frames() {
        let current = level12::meaning(&kind, bytes).unwrap_or_else(|e| panic!("{e}: {kind} {meaning}"));
        assert_eq!(missing(&meaning, &current), [""; 0], "{kind} {meaning}");
    }
}

/// Some structs are encoded by field position instead of by field name. One example is the checkpoint marker, the log
/// entry that makes members save a checkpoint. Released decoders reject an extra field in such a struct, even a field
/// with a default. The current build must therefore re-encode these structs to exactly the released bytes.
#[test]
fn frames_without_field_names_encode_to_same_bytes_as_in_releases() {
    for ReleasedFrame { kind, bytes, meaning } in released_frames() {
        let again = match (&*kind, bytes[0]) {
            // These frames are encoded with field names, and their decoders skip unknown fields, so their bytes may
            // change.
            ("request", 4 | 5 | 7) | ("response", 72 | 74 | 76 | 77 | 82 | 84 | 85) | ("peer", 9 | 41 | 43..=45) => {
                continue;
            }
            ("service", _) => continue,
            ("request", _) => Request::decode(bytes.clone()).map(|(id, it)| it.encode(id).concat()).unwrap(),
            ("response", _) => Response::decode(bytes.clone()).map(|(id, it)| it.encode(id).concat()).unwrap(),
            ("peer", _) => encode_peer(&decode_peer(bytes.clone()).unwrap()).concat(),
            ("news", _) => encode(&decode::<NewsMessage>(&bytes, "news").unwrap()),
            ("keys-response", _) => encode(&decode::<KeysResponse>(&bytes, "response").unwrap()),
            ("round", _) => {
                let (clock, commands) = internal_command::decode(&bytes).unwrap();
                internal_command::encode(clock, &commands).to_vec()
            }
            ("milestone", _) => Milestone::of(&bytes).unwrap().unwrap().encode(&decode(&bytes, "group").unwrap()),
            // The other control entries are checked in another test, against the copies of the released structs in
            // `frozen`.
            _ => continue,
        };
        assert_eq!(hex::encode(again), hex::encode(bytes), "{kind} {meaning}");
    }
}

/// A released agent closes the connection when it receives an unknown enum variant. Each new variant must therefore
/// require a feature level (the cluster-wide format version), and must be in the list of that level, such as [`LEVEL_13`].
#[test]
fn enum_variants_unknown_to_releases_are_listed_with_their_feature_level() {
    fn collect(value: &Value, variants: &mut BTreeSet<String>) {
        let is_variant =
            |name: &&String| name.starts_with(char::is_uppercase) && name.chars().all(char::is_alphanumeric);
        match value {
            Value::String(name) => variants.extend(Some(name).filter(is_variant).cloned()),
            Value::Array(all) => all.iter().for_each(|value| collect(value, variants)),
            Value::Object(all) => {
                variants.extend(all.keys().filter(is_variant).cloned());
                all.values().for_each(|value| collect(value, variants));
            }
            _ => {}
        }
    }
    let (mut known, mut current) = (BTreeSet::new(), BTreeSet::new());
    released_frames().for_each(|frame| collect(&frame.meaning["body"], &mut known));
    for frame in level12::all() {
        collect(&level12::meaning(frame.kind, frame.bytes).unwrap()["body"], &mut current);
    }
    assert_eq!(current.difference(&known).map(String::as_str).collect::<BTreeSet<_>>(), BTreeSet::from(LEVEL_13));
}

/// The first release decodes every frame of the current build to the same value. The exceptions are listed here, with
/// the reason why released versions are not affected.
#[test]
fn first_release_decodes_frames_of_current_build() {
    // Enum variants for commands that the first release does not have. If a newer client sends one, a released agent
    // reports the unknown request and closes the stream.
    const LATER: [&str; 15] = [
        "Event",
        "Query",
        "SharedFacts",
        "Monitor",
        "Watch",
        "Services",
        "Overview",
        "Keep",
        "SavedState",
        "Kept",
        "Open",
        "Opened",
        "Consume",
        "Consumers",
        "Streams",
    ];
    let released_encodings: BTreeSet<_> =
        released(FRAMES_752F031).into_iter().map(|frame| (frame.kind, frame.bytes)).collect();
    for frame in said::all() {
        let meaning = said::meaning(frame.kind, frame.bytes.clone()).unwrap();
        match frozen::read(frame.kind, &frame.bytes) {
            Some(Ok(old)) => assert_eq!(missing(&old, &meaning["body"]), [""; 0], "{} {meaning}", frame.kind),
            Some(Err(why))
                if LATER
                    .iter()
                    .chain(&LEVEL_5)
                    .chain(&LEVEL_6)
                    .chain(&LEVEL_7)
                    .chain(&LEVEL_8)
                    .chain(&LEVEL_9)
                    .chain(&LEVEL_10)
                    .chain(&LEVEL_11)
                    .chain(&LEVEL_12)
                    .chain(&LEVEL_13)
                    .any(|later| why.contains(&format!("unknown variant `{later}`"))) => {}
            Some(Err(why)) => panic!("the released program refuses it ({why}): {} {meaning}", frame.kind),
            None => {
                let is_unchanged = released_encodings.contains(&(frame.kind.to_owned(), frame.bytes));
                assert!(is_unchanged, "the released version encodes this differently: {} {meaning}", frame.kind);
            }
        }
    }
}

/// The fixtures cover every frame type that a release knows.
#[test]
fn fixtures_cover_every_released_frame_type() {
    let of = |kind: &str| -> BTreeSet<u8> {
        released_frames().filter(|frame| frame.kind == kind).map(|frame| frame.bytes[0]).collect()
    };
    assert_eq!(of("request"), (1..=7).collect());
    assert_eq!(of("response"), (65..=77).chain(80..=85).collect());
    assert_eq!(of("peer"), (1..=9).chain([16, 17, 18, 32]).chain(40..=45).collect());
}

/// Replays the gossip that released members sent to member 1. The current build must accept every message and reach the
/// same view of the membership.
#[test]
fn gossip_from_released_versions_is_accepted() {
    RELEASES.into_iter().for_each(replay_gossip);
}

fn replay_gossip(file: &str) {
    let mut member = talk::member(1);
    let mut alarms = Vec::new();
    let mut received = 0;
    for ReleasedFrame { kind, bytes, meaning } in released(file) {
        let Some(kind) = GOSSIP.into_iter().find(|gossip| *gossip == kind) else { continue };
        if meaning["to"] != 1 {
            continue;
        }
        let message = talk::Word { kind, from: meaning["from"].as_u64().unwrap(), to: 1, bytes: bytes.to_vec() };
        member.handle(talk::at(1), message.into_input());
        received += 1;
        let outputs = std::iter::from_fn(|| member.poll_output());
        alarms.extend(outputs.filter(|output| matches!(output, Output::Alarm { .. })));
    }
    assert!(received > 20 && alarms.is_empty() && member.status().counters.refused == 0, "{received} {alarms:?}");
    let known = |node: u64| member.member(node).map(|m| (m.state, m.tags.get("rack").map(str::to_owned)));
    assert_eq!(known(2), Some((State::Alive, Some("r2".to_owned()))));
    assert_eq!(known(3), Some((State::Left, Some("moved".to_owned()))));
}
