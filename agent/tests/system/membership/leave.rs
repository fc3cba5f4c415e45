//! Tests `quorate leave`. An agent leaves the cluster permanently only when an operator requests it, not when it is
//! merely stopped.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::support::history::{self, Load};
use std::time::Instant;

/// Under load, stopping a voter with SIGTERM does not remove it from the cluster. Two leaders leave in turn, which
/// shrinks the cluster from three agents to one. One of the departed agents rejoins as a new learner, with the same
/// data directory. The sole voter then transfers leadership to that agent and leaves. The last agent refuses to leave.
#[test]
fn agents_leave_one_by_one_but_last_agent_cannot() {
    let mut cluster = Cluster::of(3);
    let load = Load::on(&cluster, 3);

    cluster.stop("n3");
    cluster.wait_member("n1", "n3 not alive and still a voter", |all| {
        all.iter().any(|m| m.name == "n3" && m.state != "alive" && m.state != "left" && m.raft == "voter")
    });
    assert_eq!(cluster.status("n1").unwrap().voters, ["n1", "n2", "n3"]);
    cluster.restart("n3", &[]);
    cluster.wait_group(3, 0);

    let first = make_leader_leave(&mut cluster, &load);
    cluster.wait_group(2, 0);
    let observer = cluster.running()[0].clone();
    cluster.wait_member(&observer, "the leaver as left", |all| {
        all.iter().any(|m| m.name == first && m.state == "left" && m.raft == "none")
    });
    let status = cluster.status(&observer).unwrap();
    assert_eq!(status.tolerates, 0);

    let second = make_leader_leave(&mut cluster, &load);
    let sole = cluster.wait_group(1, 0);
    assert!(sole != first && sole != second);

    // The departed agent restarts on its old data directory and joins with a new node id. The agent can reuse its old
    // name, because leaving released that name.
    let ids = |cluster: &Cluster| -> Vec<u64> {
        cluster.members(&sole).unwrap().into_iter().filter(|m| m.name == first).map(|m| m.id).collect()
    };
    let former = ids(&cluster);
    let seed = cluster.addr(&sole).to_string();
    cluster.restart(&first, &["--join", &seed]);
    cluster.wait_group(1, 1);
    assert!(ids(&cluster).iter().any(|id| !former.contains(id)), "a new node id");

    // The sole voter can leave once the learner that will replace it has caught up.
    load.wait_ack_after(Instant::now());
    wait_until("the learner has caught up", || {
        let output = cluster.run_via(&sole, &["leave", "--timeout", "50s"]);
        match output.code {
            0 => Some(()),
            10 => None,
            _ => panic!("exit {}: {}", output.code, output.err),
        }
    });
    assert_eq!(cluster.wait_exit(&sole), 0);
    assert_eq!(cluster.wait_group(1, 0), first);
    load.wait_ack_after(Instant::now());

    let refused = cluster.run_via(&first, &["leave"]);
    assert!(refused.one_error(10).contains("last agent"), "{}", refused.err);
    let history = load.stop(&cluster);
    println!("figure: {:?}", history::verify(&cluster, &cluster.running(), &history));
    assert_eq!(cluster.run_via(&first, &["append", "still here"]).code, 0);
}

/// Makes the leader leave and returns its name. Asserts that the agent exits cleanly, that its data is archived in a
/// directory named `left-…`, and that appends continue.
#[track_caller]
fn make_leader_leave(cluster: &mut Cluster, load: &Load) -> String {
    let leader = cluster.leader();
    let started = Instant::now();
    let output = cluster.run_via(&leader, &["leave", "--timeout", "50s"]);
    assert_eq!(output.ok(), "left\n");
    assert_eq!(cluster.wait_exit(&leader), 0);
    cluster.wait_log(&leader, &["handing leadership over to", "this agent leaves"]);
    println!("figure: the leader has left after {:?}", started.elapsed());
    let data: Vec<_> = std::fs::read_dir(cluster.data(&leader)).unwrap().map(|e| e.unwrap().path()).collect();
    let archive = data.iter().find(|path| path.file_name().unwrap().to_string_lossy().starts_with("left-"));
    let archive = archive.unwrap_or_else(|| panic!("the data is set aside: {data:?}"));
    assert!(archive.join("node.key").is_file() && archive.join("log").is_dir());
    assert!(!cluster.data(&leader).join("node.key").exists() && !cluster.data(&leader).join("log").exists());
    load.wait_ack_after(started);
    leader
}

/// A follower and a learner leave without affecting anything but the member list. A repeated `leave` fails, because the
/// agent has exited.
#[test]
fn follower_and_learner_leave_without_disruption() {
    let mut cluster = Cluster::of(4);
    let follower = cluster.other_than(&cluster.leader());
    let learner = cluster.status("n1").unwrap().learners[0].clone();
    assert_eq!(cluster.run_via(&learner, &["leave", "--format", "json"]).json()["v"], 1);
    assert_eq!(cluster.wait_exit(&learner), 0);
    cluster.wait_group(3, 0);
    let follower = if follower == learner { cluster.other_than(&cluster.leader()) } else { follower };
    assert_eq!(cluster.run_via(&follower, &["leave"]).ok(), "left\n");
    assert_eq!(cluster.wait_exit(&follower), 0);
    cluster.wait_group(2, 0);
    assert_eq!(cluster.run_via(&cluster.leader(), &["append", "x"]).ok(), "0\n");
    let repeated = cluster.run_via(&follower, &["leave", "--timeout", "1s"]);
    repeated.one_error(3);
}

/// Two of three agents leave concurrently. In either order, the third keeps every acknowledged record and continues to
/// serve.
#[test]
fn two_of_three_agents_leave_concurrently_without_data_loss() {
    let mut cluster = Cluster::of(3);
    let load = Load::on(&cluster, 3);
    let remaining = cluster.leader();
    let leavers: Vec<_> = cluster.running().into_iter().filter(|name| *name != remaining).collect();
    let certs = cluster.certs(&remaining);
    std::thread::scope(|scope| {
        for name in &leavers {
            let mut command = cluster.command_via(name, &certs, &["leave", "--timeout", "50s"]);
            scope.spawn(move || assert_eq!(CommandOutput::run(&mut command).ok(), "left\n"));
        }
    });
    for name in &leavers {
        assert_eq!(cluster.wait_exit(name), 0);
    }
    assert_eq!(cluster.wait_group(1, 0), remaining);
    load.wait_ack_after(Instant::now());
    let history = load.stop(&cluster);
    history::verify(&cluster, &cluster.running(), &history);
}
