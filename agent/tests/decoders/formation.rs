//! Fuzzes the files and messages of the bootstrap protocol: decoding uses bounded memory, and either round-trips or
//! returns an error.

use crate::harness::{HANDWRITTEN_BASE_MEMORY, feed};
use bytes::Bytes;
use quorate_node::bootstrap::{InitialMember, Keys, Member, PublicKey, Record, Report, Signature};
use quorate_node::wire::decode_peer;
use quorate_raft::NodeId;
use std::sync::Arc;

/// A fake signing key derived from the node id.
#[derive(Debug)]
struct FakeKeys(u64);

impl Keys for FakeKeys {
    fn public(&self) -> PublicKey {
        key(self.0)
    }
    fn node_of(&self, key: &PublicKey) -> Option<NodeId> {
        NodeId::new(u64::from_le_bytes(*key.first_chunk()?))
    }
    fn sign(&self, _statement: &[u8]) -> Signature {
        [7; 64]
    }
    fn holds(&self, _key: &PublicKey, _statement: &[u8], signature: &Signature) -> bool {
        *signature == [7; 64]
    }
}

fn id(node: u64) -> NodeId {
    NodeId::new(node).unwrap()
}

fn key(node: u64) -> PublicKey {
    let mut key = [0; 32];
    key[..8].copy_from_slice(&node.to_le_bytes());
    key
}

fn member(node: u64) -> Member {
    let me = InitialMember { node: id(node), key: key(node), name: format!("a{node}") };
    Member::restore(Arc::new(FakeKeys(node)), me, [3; 16], (3, 1 << 20), Record::default(), None)
}

fn report(member: &mut Member) -> Report {
    if let Some((change, _)) = member.poll_save() {
        member.saved(change);
    }
    member.report().unwrap()
}

/// Runs the bootstrap protocol among three members, and returns the states that they persist and the reports that they
/// exchange. The examples cover the voted, aborted and decided states.
fn examples() -> (Vec<Record>, Vec<Report>) {
    let mut three: Vec<Member> = (1..=3).map(member).collect();
    let initial_members = three.iter().map(|m| m.me().clone()).collect();
    let (mut records, mut reports) = (vec![Record::default()], vec![report(&mut three[0])]);
    three[0].propose(initial_members, 4);
    for round in 0..6 {
        for at in 0..3 {
            let sent = report(&mut three[at]);
            for other in (0..3).filter(|other| *other != at) {
                three[other].hear(id(at as u64 + 1), &sent, true);
            }
            if round == 1 {
                three[at].call_off();
            }
            records.push(three[at].record().clone());
            reports.push(sent);
        }
    }
    let mut never = reports[1].clone();
    never.never = Some(([5; 16], [7; 64]));
    never.log = Some([9; 16]);
    reports.push(never);
    (records, reports)
}

/// Recomputes the length and the checksum, so that fuzzed input gets past them.
fn with_valid_checksum(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    if bytes.len() >= 20 {
        let len = (bytes.len() - 20) as u32;
        bytes[12..16].copy_from_slice(&len.to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..16]), &bytes[20..]);
        bytes[16..20].copy_from_slice(&crc.to_le_bytes());
    }
    bytes
}

#[test]
fn fuzzed_bootstrap_file_round_trips_or_is_rejected() {
    let (records, _) = examples();
    assert!(records.iter().any(|r| r.bootstrap_vote.as_ref().is_some_and(|p| p.lives)), "some are decided");
    let files: Vec<Vec<u8>> = records.iter().map(|record| record.encode(id(7))).collect();
    for (file, record) in files.iter().zip(&records) {
        assert_eq!(Record::decode(file), Ok((id(7), record.clone())));
        for bit in (0..file.len() * 8).step_by(7) {
            let mut bad = file.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Record::decode(&bad).is_err(), "bit {bit}");
        }
    }
    feed(files, HANDWRITTEN_BASE_MEMORY, |bytes| {
        if let Ok((node, read)) = Record::decode(&with_valid_checksum(bytes)) {
            assert_eq!(Record::decode(&read.encode(node)), Ok((node, read)));
        }
    });
}

#[test]
fn fuzzed_bootstrap_report_round_trips_or_is_rejected() {
    let (_, reports) = examples();
    let frames: Vec<Vec<u8>> = reports.iter().map(Report::encode).collect();
    for (frame, report) in frames.iter().zip(&reports) {
        assert_eq!(Report::decode(frame).as_ref(), Ok(report));
    }
    feed(frames, HANDWRITTEN_BASE_MEMORY, |bytes| {
        let _ = decode_peer(Bytes::from([&[32], bytes].concat()));
        if let Ok(read) = Report::decode(bytes) {
            assert_eq!(Report::decode(&read.encode()).as_ref(), Ok(&read));
            // A member must also be able to process the decoded report without panicking.
            let mut member = member(2);
            member.hear(id(1), &read, true);
        }
    });
}
