//! Tests `quorate forget`, which permanently removes a failed agent from every member's list. If the agent returns, it
//! is rejected with the reason.

use crate::harness::cluster::{Cluster, wait_until};
use quorate::client::Member;

/// `quorate forget` rejects a live or unknown agent, removes a dead one, and is idempotent. The removed agent
/// disappears from every member list. If the agent restarts with its old data directory, it is rejected with the
/// reason. If it restarts with a wiped directory, it joins immediately as a new member.
#[test]
fn forget_permanently_removes_failed_agent() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let dead = cluster.other_than(&leader);
    let alive = cluster.run_via(&leader, &["forget", &dead]);
    let output = alive.one_error(10);
    assert!(output.contains("is alive") && output.contains("quorate leave"), "{output}");
    assert!(cluster.run_via(&leader, &["forget", "nobody"]).one_error(8).contains("nobody"));
    assert!(cluster.run_via(&leader, &["forget", &leader]).one_error(10).contains("is alive"));

    cluster.kill(&dead);
    let killed_at = std::time::Instant::now();
    let done = wait_until("it is forgotten", || {
        let output = cluster.run_via(&leader, &["forget", &dead]);
        match output.code {
            0 => Some(output),
            10 => None,
            other => panic!("exit {other}: {}", output.err),
        }
    });
    println!("figure: forgotten {:?} after its death", killed_at.elapsed());
    assert_eq!(done.out, format!("{dead} is forgotten; the cluster tolerates 0 failures now\n"));
    assert!(done.err.contains("certificate stays valid"), "{}", done.err);
    cluster.wait_group(2, 0);
    let others = cluster.running();
    for name in &others {
        cluster.wait_member(name, "two members", |all| all.len() == 2 && all.iter().all(|m| m.name != dead));
        let again = cluster.run_via(name, &["forget", &dead, "--format", "json"]).json();
        assert_eq!((&again["v"], &again["forgotten"]), (&1.into(), &dead.clone().into()), "{again}");
        assert_eq!(again["certificate_revoked"], false);
        assert_eq!(again["nodes"].as_array().unwrap().len(), 1, "{again}");
    }
    assert!(cluster.status(&leader).unwrap().problems.is_empty());

    cluster.restart(&dead, &[]);
    let line = cluster.wait_log(&dead, &["dropped by an operator"]);
    assert!(line.contains("wipe its data directory to join as a new node"), "{line}");
    cluster.wait_log(&leader, &["dropped by an operator"]);
    let is_absent = |all: &[Member]| all.iter().all(|m| m.name != dead);
    assert!(others.iter().all(|name| is_absent(&cluster.members(name).unwrap())));
    cluster.stop(&dead);

    std::fs::remove_dir_all(cluster.data(&dead)).unwrap();
    let seed = cluster.addr(&leader).to_string();
    cluster.restart(&dead, &["--join", &seed]);
    cluster.wait_group(3, 0);
    assert_eq!(cluster.run_via(&dead, &["append", "back again"]).code, 0);
}
