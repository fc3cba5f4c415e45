//! Tests how agents handle malformed and forged messages from one malicious member.

use crate::harness::cluster::Cluster;
use crate::hostile::malicious_peer::{GOSSIP_VERSION, MaliciousPeer, NAME, id, identity, member, record};
use bytes::Bytes;
use quorate::record::Record;
use quorate_node::node::{LeaderRequest, LeaderResponse, LogMessage, LogRef, PeerMessage, RaftMessage, View};
use quorate_node::wire::encode_peer;
use quorate_protocol::api::{Append, Appended};
use quorate_raft::wal::{Entry, EntryFields, EntryKind};
use quorate_raft::{LogIndex, Message, Term, Wall};
use quorate_transport::Code;
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Maximum growth of each agent's resident memory during the attack, in KiB.
const GROWTH_KIB_MAX: u64 = 24 << 10;

/// Builds the frame that the malicious peer sends, given the target's node id and the term.
type Frame = fn(&MaliciousPeer, u64, u64) -> Bytes;

fn main_log(message: LogMessage) -> PeerMessage {
    PeerMessage::Log(LogRef::Main, message)
}

fn frame(message: &PeerMessage) -> Bytes {
    encode_peer(message).concat().into()
}

fn raft(seed: u64, message: Message, entries: Vec<Entry>) -> PeerMessage {
    main_log(LogMessage::Raft(Box::new(RaftMessage { seed, wall: Wall(i64::MAX), message, entries })))
}

/// Builds a forged entry for one log. `seed` is the checksum seed derived from that log's id.
fn entry(seed: u64, index: u64, term: u64, lamport: u64, time: i64) -> Entry {
    let fields = EntryFields {
        seed,
        index: LogIndex(index),
        term: Term(term),
        kind: EntryKind::Normal,
        base_offset: 0,
        count: 1,
        time: Wall(time),
        lamport,
        shard: 0,
        session: 0,
        seq: 0,
    };
    Entry::seal(fields, 666, b"a lie")
}

/// Returns Raft message bodies of every kind, each referring to the entry at `index` and `term`.
fn bodies(index: u64, term: u64) -> Vec<serde_json::Value> {
    let last = json!({"index": index, "term": term});
    let far = json!({"index": index + 1_000_000, "term": term});
    vec![
        json!({"p": {"round": 1, "last": far}}),
        json!({"P": {"round": 1, "granted": true}}),
        json!({"P": {"round": 1, "granted": false}}),
        json!({"v": {"last": far, "transfer": false}}),
        json!({"v": {"last": far, "transfer": true}}),
        json!({"V": {"granted": true}}),
        json!({"a": {"prev": last, "last": last, "commit": index, "round": 9, "quiet": false}}),
        json!({"a": {"prev": {"index": 1, "term": term}, "last": {"index": 1, "term": term}, "commit": 1, "round": 9, "quiet": false}}),
        json!({"A": {"matched": index, "verified": index, "round": 0}}),
        json!({"A": {"matched": index + 50, "verified": index + 99, "round": 7}}),
        json!({"C": {"prev": index, "last": index, "runs": [{"first": 1, "term": 1}], "round": 0}}),
        json!({"r": {"id": 1}}),
        json!({"R": {"id": 1, "index": 1}}),
    ]
}

fn resident_kib(cluster: &Cluster, name: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(name))).ok()?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

fn lines_about(cluster: &Cluster, name: &str, what: &str) -> usize {
    cluster.log(name).lines().filter(|line| line.contains(NAME) && line.contains(what)).count()
}

/// A message that no correct agent would send closes the connection with a specific code, and is logged once even if
/// repeated. The term, leader and log do not change, and no agent halts.
#[test]
fn protocol_violation_closes_connection_and_is_logged_once() {
    let cluster = Cluster::of(3);
    cluster.run_via("n1", &["append", "before"]).ok();
    let before = cluster.status("n1").unwrap();
    let (addr, term) = (cluster.addr("n2"), before.term);
    let log = |parts: &[&str]| cluster.wait_log("n2", &[&[NAME, "its connection was closed"], parts].concat());
    cluster.block_on(async {
        let mut attacker = MaliciousPeer::new(&cluster);
        let frames: [(&str, Frame); 12] = [
            ("malformed peer frame kind", |_, _, _| Bytes::from_static(b"\xee\x1b[2Jhello")),
            ("malformed view", |_, _, _| Bytes::from_static(b"\x06\xdd\xff\xff\xff\xff")),
            ("malformed view", |_, _, _| [&[6][..], &[0x91; 50_000]].concat().into()),
            ("malformed question", |_, _, _| Bytes::from_static(b"\x03\x93\x01\x02\xa4\xff\xfe\xc0\x80")),
            ("malformed raft message", |_, _, _| [&[1][..], &[0; 16], &[1, 0, 0, 0, 0xc1]].concat().into()),
            ("malformed peer frame", |e, to, term| {
                let complete = frame(&raft(e.seed(to), e.raft(to, term, &json!("S")), vec![]));
                complete.slice(..20)
            }),
            ("malformed entries", |e, to, term| {
                let message = e.raft(to, term, &bodies(2, term)[6]);
                let mut bytes = frame(&raft(e.seed(to), message, vec![entry(e.seed(to), 2, term, 1, 1)])).to_vec();
                let last = bytes.len() - 1;
                bytes[last] ^= 1;
                bytes.into()
            }),
            ("malformed answer", |_, _, _| {
                let answered = main_log(LogMessage::Answered { id: 1, result: Ok(LeaderResponse::Removed) });
                [&frame(&answered)[..], b"\x00"].concat().into()
            }),
            ("impossibly far ahead", |e, to, _| frame(&raft(e.seed(to), e.raft(to, 1 << 61, &json!("S")), vec![]))),
            ("impossibly large index or term", |e, to, _| frame(&raft(e.seed(to), e.raft(to, u64::MAX, &json!({"v": {"last": {"index": 1, "term": 1}, "transfer": true}})), vec![]))),
            ("impossibly large index or term", |e, to, term| {
                let body = json!({"a": {"prev": {"index": 1, "term": 1}, "last": {"index": 1, "term": 1}, "commit": u64::MAX, "round": 0, "quiet": false}});
                frame(&raft(e.seed(to), e.raft(to, term, &body), vec![]))
            }),
            ("must not have any", |e, to, term| {
                let message = e.raft(to, term, &json!("S"));
                frame(&raft(e.seed(to), message, vec![entry(e.seed(to), 2, term, 1, 1)]))
            }),
        ];
        for (what, make) in frames {
            let say = async |e: &mut MaliciousPeer, to: u64| e.endpoint.send(id(to), make(e, to, term)).unwrap();
            assert_eq!(attacker.expect_disconnect(addr, say).await, Code::Malformed, "{what}");
            log(&[what]);
        }
        // A gossip packet's source must match the peer that authenticated the connection.
        let spoof_source = async |e: &mut MaliciousPeer, to: u64| {
            let packet = e.packet(&identity(0xabcd, 1, 1, 0), to, &[], &[]);
            e.endpoint.datagram(id(to), packet).unwrap();
        };
        assert_eq!(attacker.expect_disconnect(addr, spoof_source).await, Code::IdentityMismatch);
        log(&["whose sender differs from the connection's peer"]);
        // Send malformed gossip both as a datagram and as a table exchange. The tag value contains an escape sequence
        // that must not reach a terminal.
        let escape = record(7, 7, 7, attacker.addr(), "n7", &[("k", "\u{1b}]0;pwn\u{7}")]);
        let by_datagram = async |e: &mut MaliciousPeer, to: u64| {
            let packet = e.packet(&e.own_identity(), to, &[], std::slice::from_ref(&escape));
            e.endpoint.datagram(id(to), packet).unwrap();
        };
        assert_eq!(attacker.expect_disconnect(addr, by_datagram).await, Code::Malformed);
        log(&["illegal tags"]);
        let by_table = async |e: &mut MaliciousPeer, to: u64| {
            let endpoint = e.endpoint.clone();
            tokio::spawn(async move { drop(endpoint.exchange(id(to), Bytes::from_static(b"\x02\x01\x00")).await) });
        };
        assert_eq!(attacker.expect_disconnect(addr, by_table).await, Code::Malformed);
        // A repeated violation is logged only once.
        for _ in 0..20 {
            let again = async |e: &mut MaliciousPeer, to: u64| e.endpoint.send(id(to), Bytes::from_static(b"\xee")).unwrap();
            assert_eq!(attacker.expect_disconnect(addr, again).await, Code::Malformed);
        }
        attacker.endpoint.close(&Code::Ok.into()).await;
    });
    assert!(lines_about(&cluster, "n2", "peer frame kind") <= 2, "{}", cluster.log("n2"));
    assert!(!cluster.log("n2").contains('\u{1b}'), "an escape reached the log");
    let after = cluster.status("n1").unwrap();
    assert_eq!((after.term, after.leader, after.next), (before.term, before.leader, before.next));
    assert_eq!(cluster.run_via("n2", &["append", "after"]).ok(), "1\n");
}

/// One member floods all agents with forged Raft, node and gossip messages for several seconds. The leader does not
/// change, appends are acknowledged, no correct member is marked failed, fake members at impossible addresses are not
/// dialled, and memory stays bounded. After the attacker disconnects, it is the only real member that is marked failed.
#[test]
fn forged_messages_from_one_member_do_not_disrupt_cluster() {
    let cluster = Cluster::of(3);
    let names = ["n1", "n2", "n3"];
    cluster.run_via("n1", &["append", "before"]).ok();
    let client = cluster.client("n1");
    let resident: Vec<_> = names.iter().map(|name| resident_kib(&cluster, name)).collect();
    cluster.block_on(async {
        let mut attacker = MaliciousPeer::new(&cluster);
        let mut peers = Vec::new();
        for name in names {
            peers.push(attacker.connect(cluster.addr(name)).await);
        }
        // Like any agent with a valid certificate, the attacker becomes a member and a learner.
        let started = Instant::now();
        let is_member = |attacker: &MaliciousPeer| attacker.received.iter().any(|(_, bytes)| bytes.first() == Some(&1));
        attacker.run_until("the leader sends it the log", is_member).await;
        println!("a learner after {} ms", started.elapsed().as_millis());
        let before = cluster.pinned("n1").status().await.unwrap();
        let appends = tokio::spawn(async move {
            let (mut acked, started) = (0, Instant::now());
            // Each append has a timeout. How many fit into a given time depends on the machine.
            while started.elapsed() < Duration::from_secs(6) || acked <= 10 {
                client.append(&[Record::of("under fire")]).await.expect("it is acknowledged");
                acked += 1;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            acked
        });
        let mut fake_members = 1_u64;
        for round in 0_u64.. {
            if appends.is_finished() {
                break;
            }
            let mut exchanges = Vec::new();
            for &to in &peers {
                if !attacker.connected.contains_key(&to) {
                    continue;
                }
                send_forged_raft(&attacker, to, &before, round);
                send_forged_node_messages(&attacker, to, &before);
                exchanges.push(send_forged_gossip(&attacker, to, &peers, round, &mut fake_members));
            }
            attacker.run_for(Duration::from_millis(30)).await;
            // On a busy machine, a fixed rate would exceed what unoptimised agents can process, and the test would
            // measure the machine. So the next round waits until they have answered this one.
            while !exchanges.iter().all(JoinHandle::is_finished) {
                attacker.run_for(Duration::from_millis(5)).await;
            }
        }
        let acked = appends.await.unwrap();
        // The leader and term must be unchanged. A learner such as the attacker can make an agent adopt a newer term
        // once. However, the attacker put newer terms only in messages that a learner is not allowed to send.
        let after = cluster.pinned("n1").status().await.unwrap();
        assert_eq!((&after.leader, after.term), (&before.leader, before.term), "the leader was deposed");
        assert!(after.next >= before.next + acked);
        println!("{acked} records acknowledged under fire, {fake_members} members invented");
        attacker.endpoint.close(&Code::Ok.into()).await;
    });
    for (name, before) in names.iter().zip(resident) {
        if let (Some(before), Some(after)) = (before, resident_kib(&cluster, name)) {
            println!("{name}: {before} KiB resident before, {after} KiB after");
            assert!(after < before + GROWTH_KIB_MAX, "{name} grew from {before} to {after} KiB");
        }
        let log = cluster.log(name);
        assert!(!log.contains("has stopped"), "an agent halted: {log}");
        for other in names.iter().filter(|other| *other != name) {
            assert!(
                !log.contains(&format!("agent {other} (127.0.0.1:{}) has failed", cluster.addr(other).port())),
                "{log}"
            );
        }
        assert!(log.contains("does not connect to it"), "{log}");
        let warnings = log.lines().filter(|line| line.contains("WARN") && line.contains(NAME)).count();
        assert!(warnings < 60, "{warnings} lines about the liar: {log}");
    }
    for name in names {
        cluster.wait_member(name, "the liar as failed, the others as alive", |members| {
            let state = |of: &str| members.iter().find(|m| m.name == of).map(|m| m.state.as_str());
            state(NAME) == Some("failed") && names.iter().all(|n| state(n) == Some("alive"))
        });
    }
    // The attacker did not change any member's address, tags or name.
    for member in cluster.members("n1").unwrap().iter().filter(|m| names.contains(&m.name.as_str())) {
        assert_eq!(member.addr, cluster.addr(&member.name).to_string());
        assert!(member.tags.is_empty());
    }
}

/// Sends every kind of Raft message in the current term. The kinds that only a voter may send are also sent with later
/// terms.
fn send_forged_raft(attacker: &MaliciousPeer, to: u64, before: &quorate::client::Status, round: u64) {
    let seed = attacker.seed(to);
    let (index, term) = (before.committed_index, before.term);
    for (kind, body) in bodies(index, term).iter().enumerate() {
        let ahead = if matches!(kind, 0 | 3 | 4 | 6 | 7) { [0, 1, 1_000][round as usize % 3] } else { 0 };
        let message = attacker.raft(to, term + ahead, body);
        let _ = attacker.endpoint.send(id(to), frame(&raft(seed, message, vec![])));
        // Send the message again with another log's checksum seed, so that it appears to come from an agent of a
        // different log. Agents of different logs must never exchange Raft messages.
        let message = attacker.raft(to, term, body);
        let _ = attacker.endpoint.send(id(to), frame(&raft(seed ^ 1, message, vec![])));
    }
    // Send entries with a wrong checksum chain, another log's seed, or a timestamp far in the future.
    for (of, lamport, time) in [(seed, 1, 1), (seed ^ 1, 1, 1), (seed, 1 << 62, 1), (seed, (1 << 62) + 1, i64::MAX)] {
        let forged = entry(of, index + 1, term, lamport, time);
        let body = json!({"a": {"prev": {"index": index, "term": term}, "last": {"index": index + 1, "term": term}, "commit": index + 1, "round": 0, "quiet": false}});
        let _ = attacker.endpoint.send(id(to), frame(&raft(seed, attacker.raft(to, term, &body), vec![forged])));
    }
}

/// Sends unsolicited responses, requests on behalf of others, and a summary of the Raft group (`View`) that names the
/// attacker as leader.
fn send_forged_node_messages(attacker: &MaliciousPeer, to: u64, before: &quorate::client::Status) {
    let appended = Appended { first: 0, last: 0, term: before.term, time: 0, lamport: 0, deduped: false };
    let view = View {
        log_id: attacker.connected[&to].log_id.unwrap_or_default(),
        term: u64::MAX,
        leader: Some(attacker.endpoint.node()),
        voters: vec![attacker.endpoint.node()],
        committed: u64::MAX,
        next: u64::MAX,
        departed: true,
        ..View::default()
    };
    let append = Append {
        timeout_ms: u32::MAX,
        hops: 9,
        on_behalf_of: "\u{1b}[31madmin".into(),
        batch: Bytes::from_static(b"\x01\0\0\0junk"),
    };
    for message in [
        main_log(LogMessage::Forwarded { id: 1, result: Ok(appended) }),
        main_log(LogMessage::Answered { id: 1, result: Ok(LeaderResponse::Removed) }),
        main_log(LogMessage::Answered { id: 2, result: Ok(LeaderResponse::Readable { next: u64::MAX }) }),
        main_log(LogMessage::Ask { id: 3, timeout_ms: u32::MAX, ask: LeaderRequest::Remove { node: id(to) } }),
        main_log(LogMessage::Ask { id: 4, timeout_ms: u32::MAX, ask: LeaderRequest::Barrier }),
        main_log(LogMessage::Forward { id: 5, append }),
        PeerMessage::View(view),
    ] {
        let _ = attacker.endpoint.send(id(to), frame(&message));
    }
}

/// Sends gossip that declares members down or gives them extreme incarnations, forged records of other members, and 100
/// fake members per round, some at the attacker's own address. Returns the task that waits for the agent's answer.
fn send_forged_gossip(
    attacker: &MaliciousPeer,
    to: u64,
    peers: &[u64],
    round: u64,
    fake_members: &mut u64,
) -> JoinHandle<()> {
    let others: Vec<u64> = peers.iter().copied().filter(|n| attacker.connected.contains_key(n)).collect();
    let states = [(0, 2), (0, 1), (u16::MAX, 1), (u16::MAX, 0), (round as u16, 2)];
    let (incarnation, state) = states[round as usize % states.len()];
    let updates: Vec<_> = others.iter().map(|n| member(&attacker.identity_of(*n, 0), incarnation, state)).collect();
    let forged_records = others.iter().filter(|n| **n != to).map(|n| {
        let info = &attacker.connected[n];
        let lamport = [1 << 40, (1 << 62) - 1][round as usize % 2];
        record(*n, info.boot_id, lamport, attacker.addr(), info.name.as_str(), &[("owned", "yes")])
    });
    let forged_records: Vec<_> = forged_records.collect();
    let _ =
        attacker.endpoint.datagram(id(to), attacker.packet(&attacker.own_identity(), to, &updates, &forged_records));
    let bumped: Vec<_> = others.iter().map(|n| member(&attacker.identity_of(*n, (1 << 31) - 1), 0, state)).collect();
    let _ = attacker.endpoint.datagram(id(to), attacker.packet(&attacker.own_identity(), to, &bumped, &[]));
    let mut table = vec![GOSSIP_VERSION, 1];
    for _ in 0..100 {
        *fake_members += 1;
        // The fake members get low node ids, which sort before the real members in every list.
        table.extend(identity(*fake_members, 1, 1, 0));
        table.extend([0, 0, 0, 0, 0, 0, 0]);
        let has_record = fake_members.is_multiple_of(10);
        if has_record {
            table.push(1);
            table.extend(record(*fake_members, 1, 1, attacker.addr(), &format!("fake-{fake_members}"), &[]));
        } else {
            table.push(0);
        }
    }
    let endpoint = attacker.endpoint.clone();
    tokio::spawn(async move { drop(endpoint.exchange(id(to), table.into()).await) })
}
