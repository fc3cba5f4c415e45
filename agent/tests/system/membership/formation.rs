//! Tests cluster formation: bootstrapping, joining, growing, and members outside the Raft group.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::skip::skip;
use crate::support::history::{self, Attempt};
use bytes::Bytes;
use quorate::client::TailFrom;
use quorate_certs::Role;
use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Agents join one at a time. Three become voters and acknowledge an append, the fourth is a learner, the fifth makes
/// five voters, and the eighth stays outside the Raft group. All eight forward appends and serve reads.
#[test]
fn cluster_grows_to_five_voters_two_learners_and_one_non_raft_member() {
    let mut cluster = Cluster::new();
    let started = Instant::now();
    cluster.start("n1", &["--bootstrap"]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed]);
    cluster.start("n3", &["--join", &seed]);
    cluster.wait_group(3, 0);
    let voters = started.elapsed();
    let first = cluster.run_via("n3", &["append", "first", "--timeout", "50s"]);
    assert_eq!(first.ok(), "0\n");
    println!("figure: three voters after {voters:?}, first ack after {:?}", started.elapsed());
    assert!(started.elapsed() < Duration::from_secs(50), "ten times the figure of the contract");

    // An agent can join through any member, not only the one that bootstrapped.
    let through = cluster.addr("n3").to_string();
    cluster.start("n4", &["--join", &through]);
    cluster.wait_group(3, 1);
    cluster.wait_member("n1", "n4 as learner", |all| all.iter().any(|m| m.name == "n4" && m.raft == "learner"));
    cluster.start("n5", &["--join", &seed]);
    cluster.wait_group(5, 0);
    cluster.start("n6", &["--join", &seed]);
    cluster.start("n7", &["--join", &through]);
    cluster.wait_group(5, 2);
    cluster.start("n8", &["--join", &seed]);
    cluster.wait_group(5, 2);
    let members =
        cluster.wait_member("n8", "eight alive", |all| all.len() == 8 && all.iter().all(|m| m.state == "alive"));
    let raft = |word: &str| members.iter().filter(|m| m.raft == word).count();
    assert_eq!((raft("leader"), raft("voter"), raft("learner"), raft("none")), (1, 4, 2, 1), "{members:?}");
    assert_eq!(members.iter().find(|m| m.raft == "none").unwrap().name, "n8");

    let mut attempts = vec![];
    for name in cluster.running() {
        let client = cluster.pinned(&name);
        let value = format!("through {name}");
        let attempt = cluster.block_on(Attempt::make(&client, vec![value], Duration::from_secs(50)));
        assert!(attempt.is_acked(), "{attempt:?}");
        attempts.push(attempt);
    }
    let summary = history::verify(&cluster, &cluster.running(), &attempts);
    assert_eq!((summary.acked, summary.records), (8, 9));
    // `n8` is outside the Raft group and stores no log, but still serves commands. Its `tail -f` continues when the
    // replica that it reads from dies.
    let tail = cluster.run_via("n8", &["tail", "-f", "-n", "9", "--timeout", "50s"]);
    assert_eq!(tail.ok().lines().count(), 9);
    assert!(tail.out.starts_with("0  ") && tail.out.contains("  first\n"), "{}", tail.out);
    let following = follow(&cluster, "n8", 11);
    let large = vec![b'x'; 1 << 20];
    let certs = cluster.client_certs("admin", Role::Admin);
    let output = CommandOutput::run_with_input(
        &mut cluster.command_via("n8", &certs, &["append", "-", "--timeout", "50s"]),
        &large,
    );
    assert_eq!(output.ok(), "9\n", "the largest record, by way of an agent that has to forward it");
    let leader = cluster.leader();
    let killed = Instant::now();
    cluster.kill(&leader);
    wait_until("an append through n8 is acked again", || {
        (cluster.run_via("n8", &["append", "late", "--timeout", "50s"]).code == 0).then_some(())
    });
    let acked = killed.elapsed();
    let followed = cluster.block_on(following).unwrap();
    println!("figure: through an agent outside Raft, ack {acked:?} and tail {:?} after the kill", killed.elapsed());
    assert_eq!(followed.iter().map(|(offset, _)| *offset).collect::<Vec<_>>(), (0..11).collect::<Vec<_>>());
    assert!(followed[9].1 == large && followed[10].1 == b"late"[..]);
    cluster.restart(&leader, &[]);
    cluster.wait_group(5, 2);

    // When a learner leaves, the agent outside the Raft group replaces it. The former learner rejoins outside the group
    // and can leave again.
    let learner = cluster.status("n8").unwrap().learners[0].clone();
    assert_eq!(cluster.run_via(&learner, &["leave", "--timeout", "50s"]).ok(), "left\n");
    assert_eq!(cluster.wait_exit(&learner), 0);
    cluster.wait_status("n8", "itself as a learner", |s| s.raft == "learner");
    cluster.wait_group(5, 2);
    cluster.restart(&learner, &["--join", &seed]);
    cluster.wait_status(&learner, "a known leader and no Raft role", |s| s.raft == "none" && s.leader.is_some());
    assert_eq!(cluster.run_via(&learner, &["leave", "--timeout", "50s"]).ok(), "left\n");
    assert_eq!(cluster.wait_exit(&learner), 0);
}

/// Spawns a task that follows the log through this agent only and returns the first `n` records.
fn follow(cluster: &Cluster, name: &str, n: usize) -> JoinHandle<Vec<(u64, Bytes)>> {
    let client = cluster.pinned_with_timeout(name, WAIT_TIMEOUT);
    cluster.spawn_task(async move {
        let mut tail = client.tail(TailFrom { follow: true, ..TailFrom::default() });
        let mut seen = vec![];
        while seen.len() < n {
            let item = tail.next().await.unwrap().unwrap();
            seen.push((item.offset, item.stored.record.value));
        }
        seen
    })
}

/// All agents get the same join list, which includes their own address, and one of them bootstraps (section Build,
/// formation).
#[test]
fn cluster_forms_when_all_agents_share_one_join_list() {
    let mut cluster = Cluster::new();
    let addrs = [(); 3].map(|()| cluster.reserve_addr().to_string());
    let seeds = addrs.join(",");
    for (name, addr) in ["n1", "n2", "n3"].into_iter().zip(&addrs) {
        let bootstrap_flag = if name == "n2" { &["--bootstrap"][..] } else { &[] };
        let command = cluster.agent_command(name, addr, &[&["--join", &seeds][..], bootstrap_flag].concat());
        cluster.spawn(name, command).unwrap();
    }
    cluster.wait_group(3, 0);
    // Restart all agents at once with identical command lines.
    for name in ["n1", "n2", "n3"] {
        cluster.kill(name);
    }
    for name in ["n1", "n2", "n3"] {
        cluster.restart(name, &["--join", &seeds, "--bootstrap"]);
    }
    cluster.wait_group(3, 0);
    let logs: BTreeSet<_> = cluster.running().iter().map(|name| cluster.status(name).unwrap().log_id).collect();
    assert_eq!(logs.len(), 1);
}

/// An agent with both `--bootstrap` and join addresses first tries those addresses. If a member responds, the agent
/// joins its cluster. If only agents without a log respond, it bootstraps a new one.
#[test]
fn agent_with_bootstrap_flag_tries_join_addresses_before_creating_cluster() {
    let mut cluster = Cluster::new();
    cluster.start("n3", &[]);
    let (started, without_log) = (Instant::now(), cluster.addr("n3").to_string());
    cluster.start("n1", &["--bootstrap", "--join", &without_log]);
    cluster.wait_log("n1", &["bootstrapped log"]);
    assert!(started.elapsed() >= Duration::from_secs(3), "it bootstrapped after {:?}", started.elapsed());
    let log_id = cluster.wait_status("n1", "its log", |s| s.log_id.is_some()).log_id;

    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--bootstrap", "--join", &seed]);
    let status = cluster.wait_status("n2", "a log", |s| s.log_id.is_some());
    assert_eq!(status.log_id, log_id, "it joined instead of bootstrapping");
    assert!(!cluster.log("n2").contains("bootstrapped log"));

    // `--bootstrap` has no effect on a data directory that already holds a log, whether or not the join addresses
    // respond.
    ["n1", "n2", "n3"].into_iter().for_each(|name| cluster.kill(name));
    cluster.restart("n1", &["--bootstrap"]);
    let status = cluster.wait_status("n1", "its log", |s| s.log_id.is_some());
    assert_eq!(status.log_id, log_id);
}

/// An agent with only `--join` never bootstraps. It retries forever and logs the actual failure reason for each address
/// (section Build, formation).
#[test]
fn joining_agent_retries_and_logs_failure_reason_per_address() {
    let mut cluster = Cluster::new();
    let mut other_cluster = Cluster::new();
    other_cluster.start("s1", &["--bootstrap"]);
    let foreign = other_cluster.addr("s1").to_string();
    let seeds = format!("127.0.0.1:9,{foreign},no-such-host.invalid:7373");
    // Listen on all interfaces: one join address is a host name that might resolve to another machine, and an agent
    // bound to loopback would reject it.
    let command = cluster.agent_command("n1", "[::]:0", &["--join", &seeds]);
    cluster.spawn("n1", command).unwrap();
    cluster.wait_log("n1", &["join address 127.0.0.1:9", "no answer over UDP"]);
    cluster.wait_log("n1", &[&format!("join address {foreign}"), "authority"]);
    cluster.wait_log("n1", &["join address no-such-host.invalid:7373", "does not resolve"]);
    let status = cluster.wait_status("n1", "its problem", |s| !s.problems.is_empty());
    assert_eq!((status.log_id, status.leader, status.healthy), (None, None, false));
    assert!(status.problems.iter().any(|p| p.contains("127.0.0.1:9")), "{:?}", status.problems);
    // An append on this agent waits for its full timeout and is reported as not applied.
    let mut tries = 0..;
    wait_until("an append is surely not applied", || {
        let output = cluster.run_via("n1", &["append", &format!("x{:?}", tries.next()), "--timeout", "2s"]);
        assert!([6, 7].contains(&output.code), "exit {}: {}", output.code, output.err);
        (output.code == 6).then_some(())
    });

    // The agent that bootstraps starts last and is not in the join list of `n1`. It contacts `n1` itself, and both must
    // end up with the same log.
    cluster.start("n2", &["--bootstrap", "--join", &cluster.addr("n1").to_string()]);
    wait_until("both are of one log", || {
        let (a, b) = (cluster.status("n1").ok()?.log_id, cluster.status("n2").ok()?.log_id);
        (a.is_some() && a == b).then_some(())
    });
    assert!(!cluster.log("n1").contains("bootstrapped log"));
}

/// Two agents with certificates from one CA each bootstrap their own log. They see each other and both report the
/// conflict, but never replicate to each other (architecture, section 6).
#[test]
fn separately_bootstrapped_logs_are_reported_and_never_merged() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.start("m1", &["--bootstrap"]);
    for name in ["n1", "m1"] {
        cluster.wait_status(name, "itself as the leader", |s| s.leader.as_deref() == Some(name));
        assert_eq!(cluster.run_via(name, &["append", &format!("of {name}")]).ok(), "0\n");
    }
    let log = |cluster: &Cluster, name: &str| cluster.status(name).unwrap().log_id.unwrap();
    let logs = [log(&cluster, "n1"), log(&cluster, "m1")];
    assert_ne!(logs[0], logs[1]);
    cluster.stop("m1");
    cluster.restart("m1", &["--bootstrap", "--join", &cluster.addr("n1").to_string()]);
    for (name, other, other_log_id) in [("n1", "m1", &logs[1]), ("m1", "n1", &logs[0])] {
        cluster.wait_status(name, "the other history as a problem", |s| {
            s.problems.iter().any(|problem| problem.contains(other) && problem.contains(other_log_id.as_str()))
        });
        cluster.wait_member(name, "both as alive", |all| all.len() == 2 && all.iter().all(|m| m.state == "alive"));
        let status = cluster.status(name).unwrap();
        assert_eq!((status.voters, status.learners.len()), (vec![name.to_owned()], 0));
        assert_eq!(history::read(&cluster, name).1, [format!("of {name}")]);
    }
    assert_eq!([log(&cluster, "n1"), log(&cluster, "m1")], logs);
}

/// Dual-stack agents connect over IPv4 or IPv6. A joining agent advertises its own address as seen by the agent that it
/// joined through.
#[test]
fn dual_stack_agents_join_over_ipv6_and_ipv4() {
    if UdpSocket::bind("[::1]:0").is_err() {
        return skip("IPv6");
    }
    let mut cluster = Cluster::new();
    let spawn = |cluster: &mut Cluster, name: &str, args: &[&str]| {
        let command = cluster.agent_command(name, "[::]:0", args);
        cluster.spawn(name, command).unwrap();
    };
    spawn(&mut cluster, "n1", &["--bootstrap"]);
    let port = cluster.addr("n1").port();
    spawn(&mut cluster, "n2", &["--join", &format!("[::1]:{port}")]);
    spawn(&mut cluster, "n3", &["--join", &format!("127.0.0.1:{port}")]);
    spawn(&mut cluster, "n4", &["--join", &format!("localhost:{port}")]);
    cluster.wait_group(3, 1);
    let members =
        cluster.wait_member("n1", "four alive", |all| all.len() == 4 && all.iter().all(|m| m.state == "alive"));
    let addr = |name: &str| members.iter().find(|m| m.name == name).unwrap().addr.clone();
    assert_eq!(addr("n2"), format!("[::1]:{}", cluster.addr("n2").port()));
    assert_eq!(addr("n3"), format!("127.0.0.1:{}", cluster.addr("n3").port()));
    assert_eq!(cluster.run_via("n3", &["append", "x"]).ok(), "0\n");
}
