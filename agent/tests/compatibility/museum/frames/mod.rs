//! Checks the frames and the gossip of the latest release, and the control entries of all releases.

mod bodies;
mod decoding;
mod fill;
#[allow(dead_code, reason = "only `make-frames` records a conversation")]
mod gossip;
mod samples;

use crate::museum::shape::missing;
use decoding::decode;
use quorate_membership::{Output, State};
use serde_json::Value;
use std::collections::BTreeSet;

/// Everything that 0.1.5 sends or stores.
const LATEST: &str = include_str!("2db5da0b.txt");
/// The control entries that each earlier release added. Logs still contain them.
const EARLIER: [&str; 6] = [
    include_str!("752f031.txt"),
    include_str!("b22d19c.txt"),
    include_str!("9d7fa16c.txt"),
    include_str!("39347720.txt"),
    include_str!("e4e76a3a.txt"),
    include_str!("c55d2386.txt"),
];

/// The variants that 0.1.5 sends only to agents below feature level 13, or at their request, by kind of sample.
const NEVER_SENT: [(&str, &str); 6] = [
    ("request", "Query"),
    ("request", "Services"),
    ("request", "ChangeServices"),
    ("response", "Services"),
    ("news", "Carry"),
    ("peer", "Report"),
];

/// The variants that 0.1.5 does not know. Each may be sent only to a peer that supports feature level 14, or written
/// only to a log of that level.
const LEVEL_14: [&str; 0] = [];

/// The kinds of gossip message. Their lines name the sender and the recipient instead of a meaning.
const GOSSIP: [&str; 3] = ["datagram", "exchange", "reply"];

/// One line of a fixture: the kind of sample, its bytes, and what the release decoded from them.
struct Recorded {
    kind: &'static str,
    bytes: Vec<u8>,
    meaning: Value,
}

impl Recorded {
    fn parse(line: &'static str) -> Self {
        let mut parts = line.splitn(3, ' ');
        let mut part = || parts.next().unwrap();
        Self { kind: part(), bytes: hex::decode(part()).unwrap(), meaning: serde_json::from_str(part()).unwrap() }
    }

    fn is_never_sent(&self) -> bool {
        let body = &self.meaning["body"];
        NEVER_SENT.iter().any(|&(kind, variant)| kind == self.kind && (body == variant || body.get(variant).is_some()))
    }
}

/// Returns the samples of a fixture, without its gossip.
fn recorded(fixture: &'static str) -> impl Iterator<Item = Recorded> {
    fixture.lines().map(Recorded::parse).filter(|sample| !GOSSIP.contains(&sample.kind))
}

fn sent_by_latest_release() -> impl Iterator<Item = Recorded> {
    recorded(LATEST).filter(|sample| !sample.is_never_sent())
}

#[test]
fn released_frames_and_control_entries_decode_to_same_values() {
    for Recorded { kind, bytes, meaning } in sent_by_latest_release().chain(EARLIER.into_iter().flat_map(recorded)) {
        let current = decode(kind, &bytes).unwrap_or_else(|error| panic!("{error}: {kind} {meaning}"));
        assert_eq!(missing(&meaning, &current.meaning), [""; 0], "{kind} {meaning}");
    }
}

/// The decoder of a positional struct rejects an extra field, even one with a default.
#[test]
fn frames_without_field_names_encode_to_same_bytes_as_in_latest_release() {
    for Recorded { kind, bytes, meaning } in sent_by_latest_release() {
        if let Some(encoded) = decode(kind, &bytes).unwrap().encoded {
            assert_eq!(hex::encode(encoded), hex::encode(bytes), "{kind} {meaning}");
        }
    }
}

/// Encoding a decoded frame again would not reveal two fields that the encoder and the decoder both swap.
#[test]
fn frames_with_fixed_layouts_have_same_bytes_as_in_latest_release() {
    let released: BTreeSet<_> = recorded(LATEST).map(|sample| (sample.kind, sample.bytes)).collect();
    for sample in samples::fixed_layouts() {
        let text = hex::encode(&sample.bytes);
        assert!(released.contains(&(sample.kind, sample.bytes)), "{} {text}", sample.kind);
    }
}

/// A released agent closes the connection when it receives an unknown variant.
#[test]
fn enum_variants_unknown_to_latest_release_are_listed_with_their_feature_level() {
    let mut known = BTreeSet::new();
    recorded(LATEST).for_each(|sample| collect_variants(&sample.meaning["body"], &mut known));
    let mut current = BTreeSet::new();
    for sample in samples::all() {
        collect_variants(&decode(sample.kind, &sample.bytes).unwrap().meaning["body"], &mut current);
    }
    assert_eq!(current.difference(&known).map(String::as_str).collect::<BTreeSet<_>>(), BTreeSet::from(LEVEL_14));
}

fn collect_variants(value: &Value, variants: &mut BTreeSet<String>) {
    let is_variant = |name: &&String| name.starts_with(char::is_uppercase) && name.chars().all(char::is_alphanumeric);
    match value {
        Value::String(name) => variants.extend(Some(name).filter(is_variant).cloned()),
        Value::Array(all) => all.iter().for_each(|value| collect_variants(value, variants)),
        Value::Object(all) => {
            variants.extend(all.keys().filter(is_variant).cloned());
            all.values().for_each(|value| collect_variants(value, variants));
        }
        _ => {}
    }
}

#[test]
fn fixtures_cover_every_released_frame_type() {
    let types = |kind: &str| -> BTreeSet<u8> {
        sent_by_latest_release().filter(|sample| sample.kind == kind).map(|sample| sample.bytes[0]).collect()
    };
    assert_eq!(types("request"), (1..=7).collect());
    assert_eq!(types("response"), (65..=77).chain(80..=85).collect());
    assert_eq!(types("peer"), (1..=9).chain([16, 17, 18, 32]).chain(40..=47).collect());
}

/// Replays the gossip that released members sent to member 1, which must reach the same view of the membership.
#[test]
fn gossip_from_latest_release_is_accepted() {
    let mut member = gossip::member(1);
    let mut alarms = Vec::new();
    let mut received = 0;
    for Recorded { kind, bytes, meaning } in LATEST.lines().map(Recorded::parse) {
        if !GOSSIP.contains(&kind) || meaning["to"] != 1 {
            continue;
        }
        let message = gossip::Message { kind, from: meaning["from"].as_u64().unwrap(), to: 1, bytes };
        member.handle(gossip::at(1), message.into_input());
        received += 1;
        let outputs = std::iter::from_fn(|| member.poll_output());
        alarms.extend(outputs.filter(|output| matches!(output, Output::Alarm { .. })));
    }
    assert!(received > 20 && alarms.is_empty() && member.status().counters.refused == 0, "{received} {alarms:?}");
    let known = |node: u64| member.member(node).map(|m| (m.state, m.tags.get("rack").map(str::to_owned)));
    assert_eq!(known(2), Some((State::Alive, Some("r2".to_owned()))));
    assert_eq!(known(3), Some((State::Left, Some("moved".to_owned()))));
}
