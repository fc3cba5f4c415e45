//! Tests with malicious input: forged and malformed messages cause nothing worse than an alarm.

use crate::cluster::*;
use quorate_membership::{Error, Event, Input, Local, Membership, Mono, Now, Options, Output, State, Tags};
use std::assert_matches;

fn core(options: Options) -> Membership {
    let local = Local {
        node: 1,
        name: "victim".to_string(),
        addr: addr(1),
        epoch: 5,
        boot: 55,
        version: "1".to_string(),
        tags: Tags::default(),
    };
    Membership::new(options, local, 1, Now::default()).unwrap()
}

fn outputs(core: &mut Membership, input: Input) -> Vec<Output> {
    core.handle(Now { mono: Mono(S), wall_us: 0 }, input);
    std::iter::from_fn(|| core.poll_output()).collect()
}

fn meet(core: &mut Membership, node: u64) -> Vec<Output> {
    let contact = Input::Contact {
        node,
        name: format!("n{node}"),
        addr: addr(node),
        epoch: 1,
        boot: 11,
        version: "1".to_string(),
    };
    outputs(core, contact)
}

fn alarms(outputs: &[Output]) -> Vec<&'static str> {
    outputs.iter().filter_map(|o| if let Output::Alarm { what, .. } = o { Some(*what) } else { None }).collect()
}

/// A second encoder for the wire format, independent of the crate's own. Using it also checks that the documentation
/// describes the layouts completely.
struct Bytes(Vec<u8>);

impl Bytes {
    fn id(mut self, node: u64, epoch: u64, boot: u64, renewal: u32) -> Self {
        for part in [node, epoch, boot] {
            self.0.extend(part.to_be_bytes());
        }
        self.0.extend(renewal.to_be_bytes());
        self.0.extend([4, 10, 0, (node >> 8) as u8, node as u8]);
        self.0.extend(7373u16.to_be_bytes());
        self
    }

    fn u8(mut self, value: u8) -> Self {
        self.0.push(value);
        self
    }

    fn u16(mut self, value: u16) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    fn u32(mut self, value: u32) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    fn datagram(self) -> Vec<u8> {
        let mut out = vec![2];
        out.extend((self.0.len() as u16).to_be_bytes());
        out.extend(self.0);
        out
    }
}

const PING: u8 = 0;
const GOSSIP: u8 = 8;
const TURN_UNDEAD: u8 = 10;

fn header(src: u64, message: u8) -> Bytes {
    Bytes(vec![]).id(src, 1, 11, 0).u16(0).id(1, 5, 55, 0).u8(message)
}

#[test]
fn new_rejects_invalid_node_id_name_and_version() {
    let local = Local {
        node: 1,
        name: "a".repeat(63),
        addr: addr(1),
        epoch: 1,
        boot: 1,
        version: "v".repeat(64),
        tags: Tags::default(),
    };
    let make = |local: &Local| Membership::new(Options::default(), local.clone(), 1, Now::default()).map(|_| ());
    assert_eq!(make(&local), Ok(()));
    assert_eq!(make(&Local { node: 0, ..local.clone() }), Err(Error::ZeroNode));
    for name in ["", "-a", "a-", "A", "a.b", "a b", &"a".repeat(64)] {
        assert_eq!(make(&Local { name: name.to_string(), ..local.clone() }), Err(Error::Name(name.to_string())));
    }
    for version in ["v".repeat(65), "\u{1b}".to_string(), "é".to_string()] {
        assert_eq!(make(&Local { version: version.clone(), ..local.clone() }), Err(Error::Version(version)));
    }
}

#[test]
fn datagram_whose_sender_differs_from_connection_is_refused() {
    let mut core = core(Options::default());
    meet(&mut core, 2);
    meet(&mut core, 3);
    let ping = || header(3, PING).u8(7).u16(0).datagram();
    let out = outputs(&mut core, Input::Datagram { from: 2, bytes: ping() });
    assert_eq!(alarms(&out), ["a datagram whose sender differs from the connection's peer"]);
    assert!(!out.iter().any(|o| matches!(o, Output::Datagram { .. })), "no answer: {out:?}");
    let out = outputs(&mut core, Input::Datagram { from: 3, bytes: ping() });
    assert!(alarms(&out).is_empty());
    assert!(out.iter().any(|o| matches!(o, Output::Datagram { to: 3, .. })), "the honest one is answered: {out:?}");
    let later = Bytes(vec![]).id(3, 2, 11, 0).u16(0).id(1, 5, 55, 0).u8(PING).u8(7).u16(0).datagram();
    let out = outputs(&mut core, Input::Datagram { from: 3, bytes: later });
    assert_eq!(alarms(&out), ["a datagram with a later boot id than its connection has authenticated"]);
    let from_unknown = header(9, PING).u8(7).u16(0).datagram();
    let out = outputs(&mut core, Input::Datagram { from: 9, bytes: from_unknown });
    assert_eq!(out, [], "no connection was ever reported");
}

#[test]
fn fabricated_members_cannot_exceed_members_max() {
    let options = Options { members_max: 100, ..Options::default() };
    let mut core = core(options);
    meet(&mut core, 2);
    let mut fabricated = 1000;
    for _ in 0..200 {
        let mut bytes = header(2, GOSSIP).u16(20);
        for _ in 0..20 {
            fabricated += 1;
            bytes = bytes.id(fabricated, 1, 1, 0).u16(0).u8((fabricated % 3) as u8);
        }
        outputs(&mut core, Input::Datagram { from: 2, bytes: bytes.datagram() });
    }
    assert_eq!(core.members().count(), 100);
    let mut table = Bytes(vec![2, 1]);
    for node in 100_000..110_000 {
        table = table.id(node, 1, 1, 0).u16(0).u8(2).u32(0).u8(0);
    }
    let out = outputs(&mut core, Input::Exchange { from: 2, bytes: table.0 });
    assert_matches!(out.last(), Some(Output::ExchangeReply { to: 2, .. }));
    assert_eq!(core.members().count(), 100);
    assert_eq!(core.member(2).unwrap().state, State::Alive);
}

#[test]
fn full_member_table_evicts_fabricated_member_for_newly_connected_one() {
    let mut core = core(Options { members_max: 10, ..Options::default() });
    meet(&mut core, 2);
    let mut table = Bytes(vec![2, 1]);
    for node in 100..120 {
        table = table.id(node, 1, 1, 0).u16(0).u8(2).u32(0).u8(0);
    }
    outputs(&mut core, Input::Exchange { from: 2, bytes: table.0 });
    assert_eq!(core.members().count(), 10);
    for node in 3..=10 {
        assert_eq!(alarms(&meet(&mut core, node)), [""; 0]);
        assert!(core.is_alive(node));
    }
    assert_eq!(core.members().count(), 10);
    assert_eq!(alarms(&meet(&mut core, 11)), ["the member table is full; raise members_max"]);
}

#[test]
fn oversized_member_table_is_sent_over_successive_exchanges() {
    let mut core = core(Options { exchange_bytes_max: 64 << 10, ..Options::default() });
    for from in 2..=21 {
        meet(&mut core, from);
        let mut table = Bytes(vec![2, 1]);
        for node in (from - 2) * 250..(from - 1) * 250 {
            table = table.id(1000 + node, 1, 1, 0).u16(0).u8(2).u32(0).u8(0);
        }
        outputs(&mut core, Input::Exchange { from, bytes: table.0 });
    }
    let mut received = std::collections::BTreeSet::new();
    for _ in 0..5 {
        let out = outputs(&mut core, Input::Exchange { from: 2, bytes: vec![2, 1] });
        let Some(Output::ExchangeReply { bytes, .. }) = out.last() else { panic!("no reply: {out:?}") };
        assert!(bytes.len() <= 64 << 10);
        // Skip the protocol version, the message kind and this node's row. Only that row includes a member record, so
        // each of the other rows has 43 bytes.
        let rows = &bytes[2 + 43 + 50..];
        received.extend(rows.chunks(43).map(|row| u64::from_be_bytes(row[..8].try_into().unwrap())));
    }
    assert!((1000..6000).all(|node| received.contains(&node)), "{} received", received.len());
}

#[test]
fn repeated_identical_alarm_is_rate_limited() {
    let mut core = core(Options::default());
    meet(&mut core, 2);
    let forged = |core: &mut Membership| alarms(&outputs(core, Input::Datagram { from: 2, bytes: vec![9] })).len();
    assert_eq!((forged(&mut core), forged(&mut core), forged(&mut core)), (1, 0, 0));
    assert_eq!(core.status().counters.refused, 3);
}

#[test]
fn repeated_death_notices_cause_rejoins_with_exponential_backoff() {
    let mut core = core(Options::default());
    meet(&mut core, 2);
    let mut renewal = 0;
    for i in 0..6000 {
        let bytes = Bytes(vec![]).id(2, 1, 11, 0).u16(0).id(1, 5, 55, renewal).u8(TURN_UNDEAD).datagram();
        core.handle(Now { mono: Mono(S + i * 10 * MS), wall_us: 0 }, Input::Datagram { from: 2, bytes });
        while core.poll_output().is_some() {}
        renewal = u32::try_from(core.status().counters.renewals).unwrap();
    }
    // Each notice that the node is down makes it rejoin under a new SWIM identity, subject to exponential backoff.
    // Within one minute, the node rejoins at 0, 1, 3, 7, 15 and 31 s.
    assert_eq!(core.status().counters.renewals, 6);
}

/// A third party announces a member whose record (name, version and tags) never arrives. After a timeout, the member is
/// reported as joined without a name.
#[test]
fn member_whose_record_never_arrives_joins_without_name_after_timeout() {
    let mut core = core(Options::default());
    meet(&mut core, 2);
    let bytes = header(2, GOSSIP).u16(1).id(7, 1, 1, 0).u16(0).u8(0).datagram();
    let out = outputs(&mut core, Input::Datagram { from: 2, bytes });
    assert!(!out.iter().any(|o| matches!(o, Output::Event(Event::Joined(_)))), "not yet: {out:?}");
    assert!(core.is_alive(7), "but it counts");
    core.handle(Now { mono: Mono(3 * S), wall_us: 0 }, Input::Timeout);
    let out: Vec<_> = std::iter::from_fn(|| core.poll_output()).collect();
    let joined =
        |o: &Output| matches!(o, Output::Event(Event::Joined(m)) if m.node == 7 && m.name.is_empty() && !m.proven);
    assert!(out.iter().any(joined), "{out:?}");
    assert!(out.iter().any(|o| matches!(o, Output::Exchange { to: 7, .. })), "{out:?}");
}

#[test]
fn gossip_claiming_that_local_node_restarted_raises_alarm() {
    let mut core = core(Options::default());
    meet(&mut core, 2);
    let bytes = header(2, GOSSIP).u16(1).id(1, 6, 66, 0).u16(0).u8(0).datagram();
    let out = outputs(&mut core, Input::Datagram { from: 2, bytes });
    assert_eq!(alarms(&out).len(), 1, "{out:?}");
    assert_eq!(core.member(1).unwrap().epoch, 5);
    assert_eq!(core.status().counters.renewals, 0);
}

#[test]
fn forged_table_cannot_mark_live_member_failed() {
    let mut c = Cluster::of(3, 31);
    c.converge(10 * S);
    c.run(2 * S);
    c.clear_events();
    let boot = c.agents[&3].boot;
    let table = Bytes(vec![2, 1]).id(3, 1, boot, 0).u16(0).u8(2).u32(0).u8(0).0;
    for _ in 0..20 {
        c.input(1, Input::ExchangeReply { from: 2, bytes: table.clone() });
        c.run(S);
    }
    assert!(c.is_converged());
    assert!(!c.events(1).contains(&"failed 3".to_string()), "{:?}", c.events(1));
}

#[test]
fn indirect_probe_request_for_non_member_is_ignored() {
    let mut core = core(Options::default());
    meet(&mut core, 2);
    let bytes = header(2, 2).id(77, 1, 1, 0).u8(3).u16(0).datagram();
    let out = outputs(&mut core, Input::Datagram { from: 2, bytes });
    assert!(!out.iter().any(|o| matches!(o, Output::Datagram { to: 77, .. })), "{out:?}");
}

#[test]
fn random_input_never_panics_and_every_request_gets_response() {
    let seconds = std::env::var("QUORATE_FUZZ_SECONDS").ok().and_then(|text| text.parse().ok());
    let time = std::time::Duration::from_secs(seconds.unwrap_or(1));
    bolero::check!().with_test_time(time).for_each(|input: &[u8]| {
        let mut core = core(Options::default());
        meet(&mut core, 2);
        let (kind, bytes) = input.split_first().map_or((0, vec![]), |(kind, rest)| (*kind, rest.to_vec()));
        match kind % 4 {
            0 => drop(outputs(&mut core, Input::Datagram { from: 2, bytes })),
            // A valid header followed by random bytes.
            1 => {
                let mut honest = header(2, kind / 4 % 11);
                honest.0.extend(bytes);
                drop(outputs(&mut core, Input::Datagram { from: 2, bytes: honest.datagram() }));
            }
            2 => drop(outputs(&mut core, Input::ExchangeReply { from: 2, bytes })),
            _ => {
                let out = outputs(&mut core, Input::Exchange { from: 2, bytes });
                assert_eq!(out.iter().filter(|o| matches!(o, Output::ExchangeReply { .. })).count(), 1);
            }
        }
    });
}

/// Real datagrams and tables have bits flipped, or bytes removed or inserted. The cluster converges once the corruption
/// stops.
#[test]
fn cluster_converges_after_message_corruption_stops() {
    for seed in 1..=5 {
        let mut c = Cluster::of(4, seed);
        c.corruption_per_mille = 100;
        c.run(15 * S);
        c.corruption_per_mille = 0;
        let converged = |c: &Cluster| (1..=4).all(|of| c.all_see(of, State::Alive)) && c.has_no_phantom_members();
        let took = c.wait_until(300 * S, "repair", converged);
        let known = c.agents[&1].core.members().count();
        println!("seed {seed}: whole {} ms after the last lie; {known} members known", took / MS);
        assert!(c.agents.values().any(|agent| !agent.alarms.is_empty()));
    }
}

#[test]
fn forged_restart_gossip_cannot_displace_connected_member() {
    let mut c = Cluster::of(3, 33);
    c.converge(10 * S);
    c.run(2 * S);
    c.clear_events();
    let forged_table = Bytes(vec![2, 1]).id(3, 900, 9, 0).u16(0).u8(0).u32(0).u8(0).0;
    c.input(1, Input::ExchangeReply { from: 2, bytes: forged_table.clone() });
    c.run(60 * S);
    assert!(c.is_converged(), "{}", c.describe());
    assert_eq!(c.events(1), [""; 0]);
    // Without a connection to member 3, node 1 believes the forged restart until member 3 reconnects.
    c.cut(&[1], &[3]);
    c.run(20 * S);
    c.input(1, Input::ExchangeReply { from: 2, bytes: forged_table });
    assert_eq!(c.agents[&1].core.member(3).unwrap().epoch, 900);
    c.heal();
    let took = c.converge(60 * S);
    println!("the rumour ended {} ms after the cut healed", took / MS);
}

#[test]
fn member_raises_its_identity_renewal_count_above_a_forged_one() {
    let mut c = Cluster::of(3, 34);
    c.converge(10 * S);
    c.run(2 * S);
    let boot = c.agents[&3].boot;
    let forged = Bytes(vec![2, 1]).id(3, 1, boot, 60_000).u16(0).u8(0).u32(0).u8(0).0;
    c.input(1, Input::ExchangeReply { from: 2, bytes: forged });
    c.wait_until(60 * S, "it is outbid", |c| c.agents[&3].core.status().counters.renewals == 1);
    let took = c.converge(60 * S);
    println!("back {} ms after the lie", took / MS);
    c.run(60 * S);
    assert!(c.is_converged());
}

// ---- one malicious member in a cluster ----

/// The malicious member in these tests. Its identity and connections are genuine, but its messages are forged.
const ATTACKER: u64 = 5;

fn honest() -> std::ops::RangeInclusive<u64> {
    1..=4
}

/// Returns a converged cluster of four honest members and one malicious member.
fn cluster_with_attacker(seed: u64) -> Cluster {
    let mut c = Cluster::of(ATTACKER, seed);
    c.converge(20 * S);
    c.run(35 * S);
    c.clear_events();
    c
}

impl Cluster {
    fn id(&self, bytes: Bytes, node: u64) -> Bytes {
        bytes.id(node, self.agents[&node].epoch, self.agents[&node].boot, 0)
    }

    /// Sends each honest member a gossip packet from the malicious member. `members` appends the `count` forged
    /// updates.
    fn send_forged_gossip(&mut self, count: u16, members: impl Fn(&Self, u64, Bytes) -> Bytes) {
        for to in honest() {
            let bytes = self.id(self.id(Bytes(vec![]), ATTACKER).u16(0), to).u8(GOSSIP).u16(count);
            let bytes = members(self, to, bytes).datagram();
            self.input(to, Input::Datagram { from: ATTACKER, bytes });
        }
    }

    /// Sends each honest member a forged table from the malicious member.
    fn send_forged_table(&mut self, rows: impl Fn(&Self, u64, Bytes) -> Bytes) {
        for to in honest() {
            let bytes = rows(self, to, Bytes(vec![2, 1])).0;
            self.input(to, Input::Exchange { from: ATTACKER, bytes });
        }
    }

    /// Counts the events of kind `what` about honest members. Only events that member `of` has emitted since the last
    /// clearing count.
    fn events_about_honest(&self, of: u64, what: &str) -> usize {
        let honest: Vec<String> = honest().map(|n| format!("{what} {n}")).collect();
        self.events(of).iter().filter(|event| honest.contains(event)).count()
    }

    fn refused(&self, of: u64) -> u64 {
        self.agents[&of].core.status().counters.refused
    }
}

/// Encodes a member record according to the documented layout.
fn record(node: u64, boot: u64, lamport: u64, leaves: bool, ip: [u8; 4], name: &str, version: &str) -> Vec<u8> {
    let mut out = Vec::new();
    for part in [node, 1, boot, lamport] {
        out.extend(part.to_be_bytes());
    }
    out.push(leaves.into());
    out.push(4);
    out.extend(ip);
    out.extend(80u16.to_be_bytes());
    for text in [name, version] {
        out.push(text.len() as u8);
        out.extend(text.as_bytes());
    }
    out.push(0);
    out
}

/// For a minute, the malicious member reports all other members as down. No honest member is declared failed.
#[test]
fn forged_down_updates_cannot_mark_connected_members_failed() {
    let mut c = cluster_with_attacker(41);
    for round in 0..120 {
        let all_but = |to: u64| honest().filter(move |n| *n != to);
        let state = if round % 2 == 0 { 2 } else { 1 };
        c.send_forged_gossip(3, |c, to, bytes| {
            all_but(to).fold(bytes, |bytes, n| {
                let seen = c.agents[&to].core.member(n).is_some();
                assert!(seen);
                c.id(bytes, n).u16(round / 4).u8(state)
            })
        });
        c.send_forged_table(|c, to, bytes| {
            all_but(to).fold(bytes, |bytes, n| c.id(bytes, n).u16(round / 4).u8(2).u32(0).u8(0))
        });
        c.run(500 * MS);
        for of in honest() {
            assert_eq!(c.events_about_honest(of, "failed"), 0, "round {round}: {:?}", c.events(of));
        }
    }
    assert!(honest().all(|of| c.events_about_honest(of, "suspected") > 0), "the lies were heard");
    c.converge(10 * S);
}

/// Each honest member repeatedly receives forged updates that declare it down. The member rejoins under a new SWIM
/// identity only occasionally, and no honest member is declared failed.
#[test]
fn members_stay_alive_despite_forged_reports_of_their_own_failure() {
    let mut c = cluster_with_attacker(42);
    for _ in 0..60 {
        c.send_forged_gossip(1, |c, to, bytes| c.id(bytes, to).u16(0).u8(2));
        c.run(500 * MS);
        assert!(honest().all(|of| c.events_about_honest(of, "failed") == 0));
    }
    c.converge(10 * S);
    assert!(honest().all(|of| c.agents[&of].core.status().counters.renewals < 8));
}

/// A node rejects implausibly large incarnations and renewal counts (numbers of rejoins), both for itself and for other
/// members. A new member has no earlier values to compare with, so it accepts the forged ones. It corrects them once it
/// can reach the affected members.
#[test]
fn implausibly_large_incarnations_and_renewal_counts_are_rejected() {
    let mut c = cluster_with_attacker(43);
    let max_renewal = (1 << 31) - 1;
    let all: Vec<u64> = honest().collect();
    for (incarnation, renewal, state) in [
        (u16::MAX, 0, 0),
        (u16::MAX, 0, 1),
        (u16::MAX - 1, 0, 1),
        (0, max_renewal, 0),
        (0, max_renewal, 1),
        (9, max_renewal, 2),
    ] {
        let refused: Vec<u64> = honest().map(|of| c.refused(of)).collect();
        c.send_forged_gossip(4, |c, _, bytes| {
            all.iter().fold(bytes, |bytes, n| bytes.id(*n, 1, c.agents[n].boot, renewal).u16(incarnation).u8(state))
        });
        c.send_forged_table(|c, _, bytes| {
            let row = |bytes: Bytes, n: &u64| {
                bytes.id(*n, 1, c.agents[n].boot, renewal).u16(incarnation).u8(state).u32(0).u8(0)
            };
            all.iter().fold(bytes, row)
        });
        c.run(5 * S);
        for (of, before) in honest().zip(refused) {
            assert!(c.refused(of) > before, "case {incarnation} {renewal} {state}");
            assert_eq!(c.events(of), [""; 0], "case {incarnation} {renewal} {state}");
            assert_eq!(c.agents[&of].core.status().counters.renewals, 0);
        }
    }
    // The new member can reach only the malicious one.
    c.start(6, vec![addr(ATTACKER)]);
    c.cut(&[6], &[1, 2, 3, 4]);
    c.run(3 * S);
    for (incarnation, renewal) in [(u16::MAX, 0), (0, max_renewal)] {
        let victims = [(2, incarnation, renewal), (3, incarnation, renewal)];
        let row = |bytes: Bytes, (n, inc, renewal): (u64, u16, u32)| {
            bytes.id(n, 1, c.agents[&n].boot, renewal).u16(inc).u8(0).u32(0).u8(0)
        };
        let table = victims.into_iter().fold(Bytes(vec![2, 1]), row).0;
        c.input(6, Input::Exchange { from: ATTACKER, bytes: table });
    }
    c.heal();
    let took = c.converge(120 * S);
    println!("all in sight of each other {} ms after the newcomer can hear them", took / MS);
}

/// Forged records with very high Lamport times cannot change a member's address or version, or make it appear to have
/// left.
#[test]
fn forged_records_cannot_change_member_address_or_make_it_leave() {
    let mut c = cluster_with_attacker(44);
    let before: Vec<_> = honest().map(|n| c.agents[&1].core.member(n).unwrap().clone()).collect();
    for lamport in [(1u64 << 62) - 1, 1 << 61, 1 << 46, 1 << 40] {
        for leaves in [true, false] {
            c.send_forged_gossip(0, |_, _, bytes| bytes);
            for to in honest() {
                let victim = to % 4 + 1;
                let encoded = record(
                    victim,
                    c.agents[&victim].boot,
                    lamport,
                    leaves,
                    [169, 254, 169, 254],
                    &format!("agent-{victim}"),
                    "9.9",
                );
                let mut bytes = c.id(c.id(Bytes(vec![]), ATTACKER).u16(0), to).u8(GOSSIP).u16(1);
                bytes = c.id(bytes, victim).u16(0).u8(2);
                let mut bytes = bytes.datagram();
                bytes.extend((encoded.len() as u16).to_be_bytes());
                bytes.extend(encoded);
                c.input(to, Input::Datagram { from: ATTACKER, bytes });
            }
            c.run(5 * S);
            for (of, gone) in honest().flat_map(|of| [(of, "left"), (of, "failed")]) {
                assert_eq!(c.events_about_honest(of, gone), 0, "{lamport} {leaves}: {:?}", c.events(of));
            }
        }
    }
    c.converge(30 * S);
    for known in before {
        for of in honest() {
            let now = c.agents[&of].core.member(known.node).unwrap();
            assert_eq!((now.addr, &now.version, &now.name), (known.addr, &known.version, &known.name));
        }
    }
    // Each victim can still publish new updates.
    for n in honest() {
        let tags = Tags::new([("rack".to_owned(), format!("r{n}"))].into()).unwrap();
        c.input(n, Input::SetTags(tags));
    }
    let tags_spread = |c: &Cluster| {
        honest().all(|of| {
            honest().all(|n| c.agents[&of].core.member(n).is_some_and(|m| m.tags.get("rack") == Some(&format!("r{n}"))))
        })
    };
    c.wait_until(60 * S, "tags spread", tags_spread);
}

/// A forged Lamport time advances the clock only to a cap, so members can still publish updates.
#[test]
fn forged_lamport_time_does_not_exhaust_clock() {
    let mut c = cluster_with_attacker(45);
    for to in honest() {
        let encoded =
            record(ATTACKER, c.agents[&ATTACKER].boot, (1 << 62) - 1, false, [10, 0, 0, 5], "agent-5", "0.1.0");
        let mut bytes = c.id(c.id(Bytes(vec![]), ATTACKER).u16(0), to).u8(GOSSIP).u16(0).datagram();
        bytes.extend((encoded.len() as u16).to_be_bytes());
        bytes.extend(encoded);
        c.input(to, Input::Datagram { from: ATTACKER, bytes });
    }
    for round in 0..3 {
        for n in honest() {
            let before = c.agents[&n].core.member(n).unwrap().lamport;
            let tags = Tags::new([("round".to_owned(), round.to_string())].into()).unwrap();
            c.input(n, Input::SetTags(tags));
            assert!(c.agents[&n].core.member(n).unwrap().lamport > before);
            assert!(c.agents[&n].core.lamport() <= 1 << 61);
        }
        let tags_spread = |c: &Cluster| {
            honest().all(|of| {
                honest().all(|n| {
                    c.agents[&of].core.member(n).is_some_and(|m| m.tags.get("round") == Some(&round.to_string()))
                })
            })
        };
        c.wait_until(60 * S, "tags spread", tags_spread);
    }
}

/// A malicious member fabricates 100,000 members. An honest node stores only as many as the per-peer quota allows, and
/// still discovers a real new member. Once the malicious member is gone, the fabricated members are removed in bounded
/// time.
#[test]
fn fabricated_members_are_limited_by_quota_and_reaped() {
    let mut c = cluster_with_attacker(46);
    let mut next = 1_000;
    for round in 0..250 {
        for to in honest() {
            let mut table = Bytes(vec![2, 1]);
            for _ in 0..100 {
                next += 1;
                table = table.id(next, 1, 1, 0).u16(0).u8((round % 3) as u8).u32(0).u8(0);
            }
            c.input(to, Input::Exchange { from: ATTACKER, bytes: table.0 });
        }
        if round % 50 == 0 {
            c.run(100 * MS);
        }
    }
    assert_eq!(next, 101_000);
    // When an honest member relays fabricated members, the recipients count them against that honest member's quota. So
    // a node stores at most 256 from each of its four peers.
    let most = c.agents.values().map(|agent| agent.core.members().count()).max().unwrap();
    println!("{most} members known at the height of it");
    assert!(most <= 4 * 256 + 5, "{most}");
    c.start(6, vec![addr(1)]);
    let seen = |c: &Cluster| honest().all(|of| c.agents[&of].core.is_alive(6));
    let took = c.wait_until(240 * S, "a newcomer is seen", seen);
    println!("a newcomer is seen by all after {} s", took / S);
    c.crash(ATTACKER);
    let clean = |c: &Cluster| honest().all(|of| c.agents[&of].core.members().all(|m| m.node <= 6));
    let took = c.wait_until(3_600 * S, "the inventions are forgotten", clean);
    println!("clean {} s after the liar was gone", took / S);
    assert!(honest().all(|of| honest().chain([6]).all(|n| c.agents[&of].core.is_alive(n))));
}

/// An alarm for a protocol violation is flagged as a violation, and is never rate-limited. An alarm about data that an
/// honest member may merely have relayed is not flagged.
#[test]
fn alarms_distinguish_protocol_violations_from_relayed_data() {
    use quorate_membership::ProtocolViolation;
    let mut core = core(Options::default());
    meet(&mut core, 2);
    meet(&mut core, 3);
    let violations = |out: &[Output]| -> Vec<_> {
        out.iter()
            .filter_map(|o| if let Output::Alarm { lie: forged, .. } = o { Some(*forged) } else { None })
            .collect()
    };
    for _ in 0..3 {
        let other = header(3, PING).u8(7).u16(0).datagram();
        assert_eq!(
            violations(&outputs(&mut core, Input::Datagram { from: 2, bytes: other })),
            [Some(ProtocolViolation::OtherNode)]
        );
        let cut = vec![2, 0, 9, 9];
        assert_eq!(
            violations(&outputs(&mut core, Input::Datagram { from: 2, bytes: cut.clone() })),
            [Some(ProtocolViolation::Malformed)]
        );
        let reply = outputs(&mut core, Input::Exchange { from: 2, bytes: cut });
        assert_matches!(violations(&reply)[..], [Some(ProtocolViolation::Malformed)], "{reply:?}");
    }
    // A version mismatch is not a violation, so its alarm is rate-limited.
    assert_eq!(violations(&outputs(&mut core, Input::Datagram { from: 2, bytes: vec![3, 0, 0] })), [None]);
    let older = outputs(&mut core, Input::Exchange { from: 2, bytes: vec![1, 1] });
    assert_eq!(older, [Output::ExchangeReply { to: 2, bytes: vec![2, 0] }]);
    let impostor = header(2, GOSSIP).u16(1).id(1, 6, 66, 0).u16(0).u8(0).datagram();
    assert_eq!(violations(&outputs(&mut core, Input::Datagram { from: 2, bytes: impostor })), [None]);
}

/// A third party gossips a new address for a connected member. The address is stored, but not used until the member
/// confirms it or disconnects.
#[test]
fn third_party_cannot_change_address_of_connected_member() {
    let record_from = |from: u64, lamport: u64| {
        let encoded = record(3, 11, lamport, false, [10, 9, 9, 9], "n3", "1");
        let mut bytes = header(from, GOSSIP).u16(0).datagram();
        bytes.extend((encoded.len() as u16).to_be_bytes());
        bytes.extend(encoded);
        Input::Datagram { from, bytes }
    };
    let elsewhere = std::net::SocketAddr::from(([10, 9, 9, 9], 80));
    for confirmed in [record_from(3, 7), Input::Lost { node: 3 }] {
        let mut core = core(Options::default());
        meet(&mut core, 2);
        meet(&mut core, 3);
        let lost = matches!(confirmed, Input::Lost { .. });
        outputs(&mut core, record_from(2, 7));
        assert_eq!(core.member(3).unwrap().addr, addr(3));
        outputs(&mut core, confirmed);
        if lost {
            outputs(&mut core, record_from(2, 8));
        }
        assert_eq!(core.member(3).unwrap().addr, elsewhere);
    }
}

/// A peer floods this node with new updates. The gossip queue stays within its limit, keeps space for suspect updates,
/// and counts the drops.
#[test]
fn gossip_queue_stays_bounded_under_update_flood() {
    let mut core = core(Options::default());
    (2..=1_300).for_each(|node| drop(meet(&mut core, node)));
    let status = core.status();
    assert_eq!(status.updates_backlog, 512, "alive updates take half of the capacity");
    assert!(status.updates_dropped > 700, "{} dropped", status.updates_dropped);
    let flood = |core: &mut Membership, from: u64, incarnation: u16, state: u8| {
        for nodes in (3..=1_300u64).collect::<Vec<_>>().chunks(20) {
            let mut packet = header(from, GOSSIP).u16(nodes.len() as u16);
            for node in nodes {
                packet = packet.id(*node, 1, 11, 0).u16(incarnation).u8(state);
            }
            outputs(core, Input::Datagram { from, bytes: packet.datagram() });
            let status = core.status();
            assert!(status.updates_backlog <= 1024, "{}", status.updates_backlog);
            assert!(status.queue.bytes <= 128 << 10, "{}", status.queue.bytes);
        }
    };
    for incarnation in 1..=3 {
        flood(&mut core, 2, incarnation, 0);
    }
    assert_eq!(core.status().counts.alive, 1_300, "all of it was taken over all the same");
    flood(&mut core, 2, 3, 1);
    let status = core.status();
    assert!(
        (513..=1024).contains(&status.updates_backlog),
        "suspect updates fit in the backlog: {}",
        status.updates_backlog
    );
    // A suspicion about this node is refuted in the very next packet, regardless of the backlog.
    let packet = header(2, PING).u8(1).u16(1).id(1, 5, 55, 0).u16(0).u8(1);
    let out = outputs(&mut core, Input::Datagram { from: 2, bytes: packet.datagram() });
    assert!(out.iter().any(|o| matches!(o, Output::Datagram { to: 2, .. })), "it answers");
}

/// A peer fabricates members with very large tags and fills only its own quota. Tags of authenticated members, and of
/// members introduced by other peers, are still stored.
#[test]
fn malicious_peer_cannot_exhaust_tag_storage_of_other_members() {
    const FORGER: u64 = 2;
    const LARGE: usize = 60 << 10;
    let mut core = core(Options::default());
    (FORGER..=4).for_each(|node| drop(meet(&mut core, node)));
    let row = |node: u64, tag_update: &[u8]| {
        let record = Bytes(vec![]).row(node, tag_update);
        [&[2, 1][..], &record].concat()
    };
    // Introduce as many members as one peer may, each with its tags inline.
    for node in 1_000..1_256 {
        let bytes = row(node, &tags(LARGE, node));
        outputs(&mut core, Input::Exchange { from: FORGER, bytes });
    }
    let status = core.status();
    assert!(status.tag_bytes_unproven >= 4 << 20, "it fills its share: {}", status.tag_bytes_unproven);
    assert!(status.tag_bytes_unproven <= (4 << 20) + (64 << 10), "and no more: {}", status.tag_bytes_unproven);
    let holds = |core: &Membership, node: u64| core.member(node).is_some_and(|m| m.tags.get("k").is_some());
    assert!(holds(&core, 1_000) && !holds(&core, 1_255));
    // A different peer introduces another unverified member.
    outputs(&mut core, Input::Exchange { from: 3, bytes: row(2_000, &tags(LARGE, 2_000)) });
    assert!(holds(&core, 2_000), "another peer has a share of its own");
    outputs(&mut core, Input::Exchange { from: 4, bytes: row(4, &tags(LARGE, 4)) });
    assert!(holds(&core, 4), "what is proven always finds room");
    // Each peer has a quota for the members that it introduces. A member that authenticates no longer counts against
    // that quota.
    meet(&mut core, 1_255);
    outputs(&mut core, Input::Exchange { from: 1_255, bytes: row(1_255, &tags(LARGE, 1_255)) });
    assert!(holds(&core, 1_255));
    let before = core.status();
    meet(&mut core, 1_000);
    let after = core.status();
    assert_eq!(after.tag_bytes, before.tag_bytes);
    assert!(after.tag_bytes_unproven < before.tag_bytes_unproven, "proven now");
}

impl Bytes {
    /// Encodes a table row for an alive member, with a record that carries these tags.
    fn row(self, node: u64, tags: &[u8]) -> Vec<u8> {
        let mut out = self.id(node, 1, 11, 0).u16(0).u8(0).u32(0).u8(1).0;
        for part in [node, 1, 11, 5] {
            out.extend(part.to_be_bytes());
        }
        out.push(0);
        out.extend([4, 10, 0, (node >> 8) as u8, node as u8]);
        out.extend(7373u16.to_be_bytes());
        let name = format!("n{node}");
        out.push(name.len() as u8);
        out.extend(name.as_bytes());
        out.extend([1, b'1']);
        out.extend(tags);
        out
    }
}

/// Encodes a complete tag update with one key and a valid hash.
fn tags(bytes: usize, salt: u64) -> Vec<u8> {
    let mut cell = 5_u64.to_be_bytes().to_vec();
    cell.extend([1, b'k', 1]);
    cell.extend((bytes as u16).to_be_bytes());
    cell.extend(std::iter::repeat_n(b'a' + (salt % 26) as u8, bytes));
    let hashed = [&5_u64.to_be_bytes()[..], &0_u64.to_be_bytes(), &cell].concat();
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &hashed);
    let mut out = vec![1];
    out.extend(5_u64.to_be_bytes());
    out.extend(0_u64.to_be_bytes());
    out.extend(&hash.as_ref()[..16]);
    out.extend(0_u64.to_be_bytes());
    out.extend(1_u16.to_be_bytes());
    out.extend(cell);
    out
}
