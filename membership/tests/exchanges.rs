//! Tests of push/pull: its cost for equal and for differing tables, and which data a member trusts.

use crate::cluster::*;
use quorate_membership::{Event, Input, Local, Membership, Mono, Now, Options, Output, State, Tags};

fn core(node: u64, tags: Tags) -> Membership {
    let name = format!("agent-{node}");
    let local = Local { node, name, addr: addr(node), epoch: 1, boot: 11, version: "0.1.0".to_string(), tags };
    // Peers never answer probes in these tests, so use long timeouts to avoid suspicions.
    let hour = std::time::Duration::from_hours(1);
    let options = Options { probe_period: hour, suspicion: hour, ..Options::default() };
    Membership::new(options, local, node, at(0)).unwrap()
}

fn at(s: u64) -> Now {
    Now { mono: Mono(s * S), wall_us: 0 }
}

fn outputs(core: &mut Membership, s: u64, input: Input) -> Vec<Output> {
    core.handle(at(s), input);
    std::iter::from_fn(|| core.poll_output()).collect()
}

fn contact(node: u64) -> Input {
    let (name, addr) = (format!("agent-{node}"), addr(node));
    Input::Contact { node, name, addr, epoch: 1, boot: 11, version: "0.1.0".to_string() }
}

/// Returns the state machines of members 1 and 2 of a cluster of `n`. Both are connected to all other members and know
/// their records.
fn two_of(n: u64) -> (Membership, Membership) {
    let zone = |i: u64| Tags::new([("zone".to_owned(), format!("z{}", i % 3))].into()).unwrap();
    let mut two = [core(1, zone(1)), core(2, zone(2))];
    for i in 1..=n {
        for (me, knows) in two.iter_mut().enumerate().filter(|(me, _)| i != *me as u64 + 1) {
            let mut other = core(i, zone(i));
            let sent = outputs(&mut other, 0, contact(me as u64 + 1));
            outputs(knows, 0, contact(i));
            for output in sent {
                if let Output::Datagram { bytes, .. } = output {
                    outputs(knows, 0, Input::Datagram { from: i, bytes });
                }
            }
        }
    }
    let [a, b] = two;
    assert!([&a, &b].iter().all(|core| core.members().all(|m| m.tags.get("zone").is_some())));
    assert_eq!((a.members().count(), b.members().count()), (n as usize, n as usize));
    (a, b)
}

/// Runs a push/pull exchange that `a` starts with `request`. Returns the total bytes and the number of requests.
fn run_exchange(a: &mut Membership, b: &mut Membership, mut request: Vec<u8>, s: u64) -> (usize, usize) {
    let (mut bytes, mut requests) = (0, 0);
    loop {
        let response = outputs(b, s, Input::Exchange { from: 1, bytes: request.clone() });
        let response = response
            .into_iter()
            .find_map(|o| if let Output::ExchangeReply { bytes, .. } = o { Some(bytes) } else { None });
        let response = response.expect("one answer to each request");
        requests += 1;
        bytes += request.len() + response.len();
        let next = outputs(a, s, Input::ExchangeReply { from: 2, bytes: response });
        let next = next.into_iter().find_map(|o| match o {
            Output::Exchange { to: 2, bytes, .. } => Some(bytes),
            _ => None,
        });
        match next {
            Some(next) => request = next,
            None => return (bytes, requests),
        }
    }
}

/// Reconnects `a` to member 2 and returns the push/pull request that this triggers in a small cluster.
fn reconnect_request(a: &mut Membership, s: u64) -> Vec<u8> {
    let mut produced = outputs(a, s, Input::Lost { node: 2 });
    produced.extend(outputs(a, s, contact(2)));
    let request = produced.into_iter().find_map(|o| match o {
        Output::Exchange { to: 2, bytes, .. } => Some(bytes),
        _ => None,
    });
    request.expect("a contact among few members begins an exchange")
}

/// Runs the first exchange between two members, which sends full tables if they are small.
fn meet(a: &mut Membership, b: &mut Membership, s: u64) {
    let request = reconnect_request(a, s);
    run_exchange(a, b, request, s);
}

/// Two members with equal tables exchange only a digest of a few hundred bytes.
#[test]
fn push_pull_of_equal_tables_costs_few_hundred_bytes() {
    println!("{:>6} {:>14} {:>14} {:>14}", "N", "whole tables", "the same", "one differs");
    for n in [10, 100, 1_000] {
        let (mut a, mut b) = two_of(n);
        // A peer answers a table with its own table, so an exchange without digests costs two tables.
        let full_tables = outputs(&mut b, 1, Input::Exchange { from: 1, bytes: vec![2, 1] });
        let full_tables = full_tables
            .iter()
            .find_map(|o| if let Output::ExchangeReply { bytes, .. } = o { Some(bytes.len()) } else { None });
        let full_tables = 2 * full_tables.unwrap();
        let hashes = |core: &mut Membership, other: &mut Membership, s| match n {
            10 => {
                meet(core, other, s);
                reconnect_request(core, s)
            }
            // In a large cluster, only the timer starts an exchange, and it picks a random peer. The digest is the same
            // for every peer, so the test can deliver it to `b` even if another peer was picked.
            _ => (s..s + 300)
                .find_map(|s| {
                    let out = outputs(core, s, Input::Timeout);
                    out.into_iter().find_map(|o| match o {
                        Output::Exchange { bytes, .. } if bytes[..2] == [2, 3] => Some(bytes),
                        _ => None,
                    })
                })
                .expect("an exchange within five minutes"),
        };
        let request = hashes(&mut a, &mut b, 1);
        let response = outputs(&mut b, 1, Input::Exchange { from: 1, bytes: request.clone() });
        let Some(Output::ExchangeReply { bytes: response, .. }) = response.last() else { panic!("{response:?}") };
        let same = request.len() + response.len();
        assert_eq!(response, &[2, 0], "nothing differs among {n}");
        // Change the tags of `b` without notifying `a`.
        outputs(&mut b, 2, Input::SetTags(Tags::new([("zone".to_owned(), "new".to_owned())].into()).unwrap()));
        let response = outputs(&mut b, 2, Input::Exchange { from: 1, bytes: request.clone() });
        let Some(Output::ExchangeReply { bytes: response, .. }) = response.last() else { panic!("{response:?}") };
        let differs = request.len() + response.len();
        println!("{n:>6} {full_tables:>14} {same:>14} {differs:>14}");
        assert!(same <= 700 && same * 4 < full_tables, "{same} bytes");
        assert!(differs < 3_000 && differs < full_tables, "{differs} bytes");
        if n == 10 {
            run_exchange(&mut a, &mut b, request, 2);
            assert_eq!(a.member(2).unwrap().tags.get("zone"), Some("new"));
        }
    }
}

/// If each side has rows that the other lacks, one exchange makes the tables equal.
#[test]
fn single_push_pull_reconciles_differences_on_both_sides() {
    let (mut a, mut b) = two_of(20);
    let tags = |v: &str| Tags::new([("zone".to_owned(), v.to_owned())].into()).unwrap();
    meet(&mut a, &mut b, 1);
    for (core, changed) in [(&mut a, 5..=7_u64), (&mut b, 12..=13)] {
        let me = core.status().node;
        for i in changed {
            let mut other = self::core(i, tags("old"));
            outputs(&mut other, 1, contact(me));
            let sent = outputs(&mut other, 1, Input::SetTags(tags("new")));
            let later = outputs(&mut other, 2, Input::Timeout);
            for output in sent.into_iter().chain(later) {
                if let Output::Datagram { to, bytes, .. } = output
                    && to == me
                {
                    outputs(core, 2, Input::Datagram { from: i, bytes });
                }
            }
        }
    }
    let new = |core: &Membership| core.members().filter(|m| m.tags.get("zone") == Some("new")).count();
    assert_eq!((new(&a), new(&b)), (3, 2), "each knows what the other does not");
    let request = reconnect_request(&mut a, 3);
    let (bytes, requests) = run_exchange(&mut a, &mut b, request, 3);
    assert_eq!((new(&a), new(&b)), (5, 5));
    println!("five of twenty differ: {bytes} bytes in {requests} requests");
    assert!(requests <= 3, "{requests} requests");
    let request = reconnect_request(&mut a, 4);
    assert_eq!(run_exchange(&mut a, &mut b, request, 4).0, 2 + 8 + 2 + 8 * 4 + 2, "now they hold the same");
}

/// A peer relays forged tags for a member, with either a later Lamport time or the same one. In both cases the member's
/// real tags prevail.
#[test]
fn forged_tags_are_overridden_by_their_owner() {
    for same_time in [false, true] {
        let mut c = Cluster::of(4, 60);
        c.converge(10 * S);
        let zone = |v: &str| Tags::new([("zone".to_owned(), v.to_owned())].into()).unwrap();
        c.input(3, Input::SetTags(zone("a")));
        let all = |c: &Cluster, v: &str| c.agents.values().all(|a| a.core.member(3).unwrap().tags == zone(v));
        c.wait_until(10 * S, "the truth", |c| all(c, "a"));
        c.run(40 * S);
        // Forge a table with a second instance that has the victim's identity and different tags.
        let victim = &c.agents[&3];
        let (name, addr, epoch, boot) = ("agent-3".to_owned(), victim.addr, victim.epoch, victim.boot);
        let local = Local { node: 3, name, addr, epoch, boot, version: "0.1.0".to_owned(), tags: zone("evil") };
        let mut forger = Membership::new(Options::default(), local, 9, c.clock()).unwrap();
        let lamport = c.agents[&1].core.member(3).unwrap().lamport;
        forger.handle(c.clock(), Input::Witness { lamport: lamport - u64::from(same_time) });
        forger.handle(c.clock(), Input::SetTags(zone("worse")));
        forger.handle(c.clock(), contact_of(&c, 1));
        let table = std::iter::from_fn(|| forger.poll_output())
            .find_map(|o| if let Output::Exchange { bytes, .. } = o { Some(bytes) } else { None });
        let table = table.expect("a table at first contact");
        assert_eq!(table[..2], [2, 1]);
        // Member 4 relays the forged table.
        c.cut(&[3], &[1]);
        c.run(10 * S);
        c.input(1, Input::Exchange { from: 4, bytes: table });
        let believed = c.agents[&1].core.member(3).unwrap().tags == zone("worse");
        assert_eq!(believed, !same_time, "a later time is believed until the member is heard");
        c.heal();
        c.wait_until(60 * S, "its own word", |c| all(c, "a"));
        c.run(60 * S);
        assert!(all(&c, "a"), "and it lasts");
        assert!(!c.agents[&1].events.iter().any(|(_, e)| matches!(e, Event::Failed(m) if m.node == 2)));
        assert!(c.all_see(2, State::Alive));
    }
}

fn contact_of(c: &Cluster, node: u64) -> Input {
    let agent = &c.agents[&node];
    let (name, addr, epoch, boot) = (format!("agent-{node}"), agent.addr, agent.epoch, agent.boot);
    Input::Contact { node, name, addr, epoch, boot, version: "0.1.0".to_string() }
}

/// Unsolicited responses must not make a member send further requests or its table.
#[test]
fn unsolicited_push_pull_responses_trigger_no_requests() {
    let (mut a, mut b) = two_of(20);
    meet(&mut a, &mut b, 1);
    // This response claims that all digest buckets differ, and has no rows. If `a` accepted it, `a` would send its
    // whole member table.
    let all_differs = vec![2, 4, 0, 8, 0xff];
    for _ in 0..3 {
        let out = outputs(&mut a, 1, Input::ExchangeReply { from: 2, bytes: all_differs.clone() });
        assert!(!out.iter().any(|o| matches!(o, Output::Exchange { .. })), "{out:?}");
    }
    let out = outputs(&mut a, 1, Input::ExchangeReply { from: 2, bytes: vec![2, 7] });
    assert!(!out.iter().any(|o| matches!(o, Output::Exchange { .. })));
    // More than 64 tag requests in one message is a protocol violation.
    let tag_requests = [vec![2, 6], vec![1; 65 * 32]].concat();
    let out = outputs(&mut a, 1, Input::Exchange { from: 2, bytes: tag_requests });
    assert!(out.iter().any(|o| matches!(o, Output::Alarm { lie: Some(_), .. })), "{out:?}");
}

/// Runs a node with 40 peers for `span` seconds. Returns the time and the recipient of each push/pull digest that the
/// node sends. `answers(n)` decides whether the `n`th digest gets a response.
fn digests_sent(span: u64, answers: impl Fn(usize) -> bool) -> Vec<(u64, u64)> {
    let mut core = core(1, Tags::default());
    for node in 2..=41 {
        outputs(&mut core, 0, contact(node));
    }
    let (mut all, mut now) = (vec![], 0);
    while now < span * S {
        now = core.poll_timeout().map_or(span * S, |at| at.0.max(now));
        core.handle(Now { mono: Mono(now), wall_us: 0 }, Input::Timeout);
        let sent: Vec<_> = std::iter::from_fn(|| core.poll_output()).collect();
        for output in sent {
            // Match a digest message, which starts with protocol version 2 and message kind 3; see `stream_message`.
            if let Output::Exchange { to, bytes, .. } = output
                && bytes.starts_with(&[2, 3])
            {
                all.push((now / S, to));
                if answers(all.len()) {
                    core.handle(
                        Now { mono: Mono(now), wall_us: 0 },
                        Input::ExchangeReply { from: to, bytes: vec![2, 0] },
                    );
                    while core.poll_output().is_some() {}
                }
            }
        }
    }
    all
}

/// In a large cluster, push/pull rounds are minutes apart, so an unanswered exchange is retried with another member.
#[test]
fn unanswered_push_pull_is_retried_with_another_member() {
    let answered = digests_sent(600, |_| true);
    let rounds = answered.len();
    assert!((10..=22).contains(&rounds), "some at first, then one a minute: {answered:?}");

    let silent = digests_sent(600, |_| false);
    println!("{rounds} exchanges in 600 s if all answer, {} if nobody does", silent.len());
    assert!(silent.len() > rounds * 2 && silent.len() <= (rounds + 2) * 3, "two more in each turn: {silent:?}");
    let again: Vec<_> = silent.windows(2).filter(|two| two[1].0 - two[0].0 == 5).collect();
    assert!(again.len() >= rounds && again.iter().all(|two| two[0].1 != two[1].1), "with another: {silent:?}");

    // If every second request is answered, each round ends after at most two attempts.
    let half = digests_sent(600, |count| count % 2 == 0);
    assert!(half.len() <= rounds * 2 + 3, "{half:?}");
}
