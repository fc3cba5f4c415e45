use super::*;
use crate::id_for_tests::node_id;

const ME: NodeId = NodeId::new(1).unwrap();

fn addr(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

/// Builds a seed set in which each name is already resolved to the given addresses.
fn seeds(configured: &[(&str, &[&str])]) -> Seeds {
    let names: Vec<String> = configured.iter().map(|(name, _)| (*name).to_owned()).collect();
    let mut seeds = Seeds::new(&names, std::iter::empty(), Mono(0));
    for (name, addrs) in configured.iter().filter(|(_, addrs)| !addrs.is_empty()) {
        assert_eq!(seeds.resolved(Mono(0), name, Ok(addrs.iter().map(|text| addr(text)).collect())), None);
    }
    seeds
}

/// Returns the agents present in a test: this agent at 10.0.0.1, and nodes 2, 3, … connected at the given addresses.
fn here<'a>(peers: &[&str], expect: usize) -> PresentAgents<'a> {
    let peers = (2..).zip(peers).map(|(node, text)| (node_id(node), ("n", addr(text)))).collect();
    PresentAgents { me: ME, name: "n1", own: addr("10.0.0.1:7373"), peers, expect }
}

fn silent(seeds: &Seeds, here: &PresentAgents<'_>) -> Vec<SocketAddr> {
    seeds.unanswered(here).into_iter().filter_map(|endpoint| endpoint.addr).collect()
}

#[test]
fn each_address_of_seed_name_counts_as_one_agent() {
    let all = seeds(&[("all:7373", &["10.0.0.1:7373", "10.0.0.2:7373", "10.0.0.3:7373"])]);
    assert_eq!(silent(&all, &here(&[], 3)), [addr("10.0.0.2:7373"), addr("10.0.0.3:7373")]);
    assert_eq!(silent(&all, &here(&["10.0.0.2:7373"], 3)), [addr("10.0.0.3:7373")]);
    assert_eq!(silent(&all, &here(&["10.0.0.2:7373", "10.0.0.3:7373"], 3)), []);
    let alone = seeds(&[("all:7373", &["10.0.0.1:7373"])]);
    assert_eq!(silent(&alone, &here(&[], 3)), [], "no other seed is known");
}

#[test]
fn srv_target_that_does_not_resolve_counts_like_an_unresolved_name() {
    let mut all = seeds(&[("srv:all", &["10.0.0.1:7373"])]);
    all.set_missing_targets("srv:all", vec!["its target a: gone".into(), "its target b: gone".into()]);
    assert_eq!(Vec::from_iter(all.unanswered(&here(&[], 3)).iter().map(|it| it.is_silent)), [false, false]);
    all.resolved(Mono(0), "srv:all", Ok(vec![addr("10.0.0.1:7373")]));
    assert_eq!(all.unanswered(&here(&[], 3)), []);
}

#[test]
fn dual_stack_seed_counts_as_one_agent() {
    let both: &[&str] = &["10.0.0.1:7373", "[fd00::1]:7373", "10.0.0.2:7373", "[fd00::2]:7373"];
    let all = seeds(&[("all:7373", both)]);
    assert_eq!(silent(&all, &here(&["10.0.0.2:7373"], 3)), []);
    assert_eq!(silent(&all, &here(&[], 3)).len(), 3);
}

#[test]
fn host_name_of_single_agent_needs_only_one_responding_address() {
    let named =
        [("a:7373", &["10.0.0.1:7373"][..]), ("b:7373", &["10.0.0.2:7373", "192.168.0.2:7373"]), ("c:7373", &[])];
    let named = seeds(&named);
    let here = here(&["10.0.0.2:7373"], 3);
    assert_eq!(silent(&named, &here), []);
    let without: Vec<String> = named.unanswered(&here).into_iter().map(|endpoint| endpoint.text).collect();
    assert_eq!(without, ["c:7373 has not answered (not tried yet)"]);
}

/// Several host names in the join addresses resolve to the same IP addresses. Each IP address must then respond. The
/// test has as many names as expected agents, but that must not make each name count as a single agent.
#[test]
fn host_names_that_share_addresses_need_every_address_to_respond() {
    let all: &[&str] = &["10.0.0.1:7373", "10.0.0.2:7373", "10.0.0.3:7373"];
    let shared = seeds(&[("a:7373", all), ("b:7373", all), ("c:7373", all)]);
    assert_eq!(silent(&shared, &here(&["10.0.0.2:7373"], 3)), [addr("10.0.0.3:7373")]);
}

/// Many systems map their own host name to a loopback address, as in `127.0.1.1 n1`.
#[test]
fn own_host_name_on_loopback_counts_as_this_agent() {
    let named = seeds(&[("n1:7373", &["127.0.1.1:7373"]), ("n2:7373", &["10.0.0.2:7373"])]);
    assert_eq!(silent(&named, &here(&["10.0.0.2:7373"], 2)), []);
}

#[test]
fn host_names_are_resolved_again_but_connected_addresses_are_not_redialed() {
    let mut all = seeds(&[("all:7373", &["10.0.0.1:7373", "10.0.0.2:7373"]), ("10.0.0.9:7373", &[])]);
    let is_here = |node| node <= node_id(2);
    let due = all.due(Mono(0), None, is_here);
    assert_eq!(due, ["all:7373", "10.0.0.1:7373", "10.0.0.2:7373", "10.0.0.9:7373"]);
    assert_eq!(all.resolved(Mono(0), "all:7373", Ok(vec![addr("10.0.0.1:7373"), addr("10.0.0.2:7373")])), None);
    all.answered("10.0.0.1:7373", ME);
    all.answered("10.0.0.2:7373", node_id(2));
    assert!(all.failed(Mono(1), "10.0.0.9:7373", "silence", None).is_some_and(|text| text.contains("10.0.0.9:7373")));
    assert_eq!(all.failed(Mono(2), "10.0.0.9:7373", "silence", None), None, "the failure was already reported");
    let later = Mono(0).after(RETRY.max() * 2);
    assert_eq!(all.due(later, None, is_here), ["all:7373", "10.0.0.9:7373"]);

    // The name now resolves elsewhere, so its old addresses are no longer dialed.
    all.resolved(later, "all:7373", Ok(vec![addr("10.0.0.3:7373")]));
    assert_eq!(all.due(later, None, |_| false), ["10.0.0.3:7373"]);
    // A failed lookup keeps the previously resolved addresses.
    assert!(all.resolved(later, "all:7373", Err("away".into())).is_some());
    all.failed(later, "10.0.0.3:7373", "silence", None);
    assert!(all.due(later.after(RETRY.max()), None, |_| false).contains(&"10.0.0.3:7373".to_owned()));
}

#[test]
fn concurrent_seed_dials_are_limited() {
    let many: Vec<String> = (0..100).map(|n| format!("10.0.1.{n}:7373")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let mut all = seeds(&[("all:7373", &many)]);
    let mut tried = BTreeSet::new();
    for tick in 0..7 {
        let now = Mono(0).after(Duration::from_millis(tick));
        let due: Vec<String> = all.due(now, None, |_| false).into_iter().filter(|seed| seed != "all:7373").collect();
        assert!(due.len() <= CONCURRENT_DIALS_MAX);
        due.iter().for_each(|seed| drop(all.failed(now, seed, "silence", None)));
        tried.extend(due);
    }
    assert_eq!(tried.len(), 100);
}

/// A load balancer behind a single address may route a connection back to the dialing agent.
#[test]
fn seed_address_that_routes_back_to_self_is_retried() {
    let mut one = seeds(&[("10.0.0.100:7373", &[])]);
    let due = |one: &mut Seeds, now| one.due(now, Some(ME), |node| node == node_id(2)).len();
    assert_eq!(due(&mut one, Mono(0)), 1);
    one.answered("10.0.0.100:7373", ME);
    let again = Mono(0).after(RETRY.pause());
    assert_eq!(due(&mut one, again), 1);
    one.answered("10.0.0.100:7373", ME);
    assert_eq!(due(&mut one, again.after(RETRY.max() / 2)), 0, "not all the time");
    assert_eq!(due(&mut one, again.after(RETRY.max())), 1);
    one.answered("10.0.0.100:7373", node_id(2));
    assert_eq!(due(&mut one, again.after(RETRY.max() * 3)), 0);
}
