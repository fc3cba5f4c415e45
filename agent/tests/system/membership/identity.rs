//! Tests misuse of node identity: two data directories that claim one agent name, cloned directories, stale copies, and
//! two bootstraps under one CA.
//!
//! A node is one data directory, so its identity lasts only as long as that directory. A healthy node never loses its
//! agent name to another node, and every agent reports the conflict.

use crate::harness::cluster::{Cluster, wait_until};
use crate::support::data::copy_dir;
use crate::support::history::{self, Load};
use quorate::client::Member;
use std::fs;
use std::thread;
use std::time::{Duration, Instant};

/// How long an agent name stays reserved for an unresponsive node before a new node may take the name. A node is one
/// data directory.
const NAME_HOLD: Duration = Duration::from_secs(30);

/// Number of elections to tolerate. A loaded machine may cause an occasional one, whereas a disruptive node causes them
/// continuously. The simulator's scenarios run in virtual time and check this strictly.
const SPURIOUS_ELECTIONS_MAX: u64 = 2;

/// Returns the problems in the agent's status, one per line.
fn problems(cluster: &Cluster, name: &str) -> String {
    cluster.status(name).map(|s| s.problems.join("\n")).unwrap_or_default()
}

/// Waits until the agent reports a problem that contains all of `parts`, and returns it.
#[track_caller]
pub(super) fn wait_problem(cluster: &Cluster, name: &str, parts: &[&str]) -> String {
    wait_until(&format!("{name} says {parts:?}; it says {:?}", problems(cluster, name)), || {
        let reported = problems(cluster, name);
        reported.lines().find(|line| parts.iter().all(|part| line.contains(part))).map(str::to_owned)
    })
}

/// Waits for a problem that contains all of `parts`, then asserts that `status --format json` lists it and that
/// `status --check` exits with code 9.
#[track_caller]
fn assert_problem_in_cli(cluster: &Cluster, name: &str, parts: &[&str]) {
    wait_problem(cluster, name, parts);
    let status = cluster.run_via(name, &["status", "--format", "json"]).json();
    let problems = status["problems"].as_array().unwrap();
    let matches = |line: &str| parts.iter().all(|part| line.contains(part));
    assert!(problems.iter().filter_map(|p| p.as_str()).any(matches), "{status}");
    assert_eq!(cluster.run_via(name, &["status", "--check"]).code, 9);
}

fn member(cluster: &Cluster, at: &str, name: &str) -> Member {
    cluster.members(at).unwrap().into_iter().find(|m| m.name == name && m.raft != "none").unwrap()
}

fn node(cluster: &Cluster, at: &str, name: &str) -> String {
    format!("{:016x}", member(cluster, at, name).id)
}

fn count_log_matches(cluster: &Cluster, names: &[&str], what: &str) -> usize {
    names.iter().map(|name| cluster.log(name).matches(what).count()).sum()
}

/// Waits until one of `leaders` logs that the agent `name` has started for the `boot`th time.
#[track_caller]
fn wait_boot_registered(cluster: &Cluster, leaders: &[&str], name: &str, boot: u32) {
    let line = format!("{name} has started again (start number {boot})");
    wait_until(&line, || (count_log_matches(cluster, leaders, &line) > 0).then_some(()));
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// The state that identity misuse must not change: the voters, the log id and the term.
#[derive(Debug)]
struct GroupState {
    voters: Vec<String>,
    log_id: Option<String>,
    term: u64,
}

fn group_state(cluster: &Cluster, at: &str) -> GroupState {
    let status = cluster.status(at).unwrap();
    GroupState { voters: status.voters, log_id: status.log_id, term: status.term }
}

impl GroupState {
    /// Asserts that the voters and the log id are unchanged in `now`, and that at most a few elections took place.
    #[track_caller]
    fn assert_undisturbed(&self, now: &Self) {
        assert_eq!((&now.voters, &now.log_id), (&self.voters, &self.log_id), "the voters and the log id are unchanged");
        assert!(now.term <= self.term + SPURIOUS_ELECTIONS_MAX, "the term moved from {} to {}", self.term, now.term);
    }
}

/// In a cluster of five, one agent loses its disk while another voter is paused. A node is one data directory, so the
/// agent restarts as a new node with the same agent name. The new node must wait until that name is free. All agents
/// report which node holds the name and for how long. The new node then replaces the old node as a voter, in one
/// configuration change.
///
/// A second node with the name of a healthy agent is never admitted. When the paused voter resumes, it accepts the new
/// node as leader, although it has never heard of that node.
#[test]
fn wiped_agent_regains_its_name_after_timeout_but_duplicate_of_live_agent_is_never_admitted() {
    let mut cluster = Cluster::of(5);
    let leader = cluster.leader();
    let others: Vec<String> = cluster.running().into_iter().filter(|name| *name != leader).collect();
    let [wiped, paused, held, observer] = &others[..] else { panic!("five agents") };
    let everyone = ["n1", "n2", "n3", "n4", "n5"];
    let (lost, holder) = (node(&cluster, &leader, wiped), node(&cluster, &leader, held));
    let before = group_state(&cluster, &leader);
    let promotions = count_log_matches(&cluster, &everyone, "gets the vote");
    let load = Load::on(&cluster, 3);
    load.wait_ack_after(Instant::now());

    // Start a duplicate: the certificate of a healthy agent, an empty data directory and another address.
    let join = format!("{},{}", cluster.addr(&leader), cluster.addr(observer));
    let twin = cluster.data("twin");
    cluster.start_as("twin", held, &twin, "127.0.0.1:0", &["--join", &join]);
    let twin_problem = ["not admitted", &holder, "which is alive"];
    println!("seen: the twin is told: {}", wait_problem(&cluster, "twin", &twin_problem));
    cluster.wait_log("twin", &["join address", &holder, "which is alive"]);

    // Pause one voter so that it misses everything that follows, then wipe another voter's disk.
    cluster.pause(paused);
    let killed = Instant::now();
    cluster.kill(wiped);
    fs::remove_dir_all(cluster.data(wiped)).unwrap();
    cluster.start(wiped, &["--join", &join]);
    println!(
        "seen: the new disk is told: {}",
        wait_problem(&cluster, wiped, &["not admitted", &lost, "silent", "free in about"])
    );
    cluster.wait_log(wiped, &["join address", &lost]);
    for name in [&leader, observer] {
        let line = wait_problem(&cluster, name, &["an agent", wiped, "is not admitted", &lost]);
        println!("seen: {name} tells of the new disk: {line}");
        println!(
            "seen: {name} tells of the twin: {}",
            wait_problem(&cluster, name, &["an agent", held, "is not admitted", &holder])
        );
    }
    assert_problem_in_cli(&cluster, wiped, &["not admitted", &lost]);
    assert_problem_in_cli(&cluster, observer, &[wiped, "is not admitted", &lost]);
    let listed = cluster.members(wiped).unwrap();
    assert!(listed.len() == 1 && listed[0].raft == "none", "the newcomer lists itself, outside Raft: {listed:?}");

    let new = wait_until("the new disk votes", || {
        let at_leader = cluster.members(&leader).ok()?;
        let new = at_leader.into_iter().find(|m| m.name == **wiped && m.raft == "voter" && m.state == "alive")?;
        (format!("{:016x}", new.id) != lost).then_some(new)
    });
    let leader_problems = cluster.status(&leader).unwrap().problems;
    let replacement_problem = format!("an agent {wiped} at");
    assert!(
        !leader_problems.iter().any(|problem| problem.contains(&replacement_problem)),
        "it is let in: {leader_problems:?}"
    );
    println!("seen: the new disk {:016x} votes {:?} after the old one was lost", new.id, killed.elapsed());
    assert!(killed.elapsed() >= NAME_HOLD, "too early");
    let unpaused = [leader.as_str(), wiped, held, observer];
    cluster.wait_group_of(&names(&unpaused), 5, 0);
    assert_eq!(
        count_log_matches(&cluster, &unpaused, "gets the vote"),
        promotions + 1,
        "one configuration change promoted the new disk"
    );
    let after = group_state(&cluster, &leader);
    before.assert_undisturbed(&after);

    // By now the duplicate has been retrying for longer than `NAME_HOLD`.
    assert_problem_in_cli(&cluster, "twin", &twin_problem);
    assert_eq!(node(&cluster, &leader, held), holder, "the healthy node remains the voter");
    assert_eq!(cluster.status("twin").unwrap().raft, "none");
    println!("seen: after {:?} the twin is outside; {before:?} before, {after:?} after", killed.elapsed());
    cluster.kill("twin");

    assert_resumed_voter_follows_new_node(&cluster, paused, &new, &unpaused, &load);
    cluster.wait_group(5, 0);
    let history = load.stop(&cluster);
    println!("seen: {:?}", history::verify(&cluster, &cluster.running(), &history));
}

/// Makes `new` the leader and resumes the paused voter. `new` is an agent that restarted with a wiped data directory.
/// The paused voter still believes that the old directory is live and holds the agent's name.
fn assert_resumed_voter_follows_new_node(c: &Cluster, paused: &str, new: &Member, unpaused: &[&str], load: &Load) {
    force_leader(c, &new.name, unpaused);
    let woken = Instant::now();
    c.signal(paused, "CONT");
    c.wait_member(paused, "the new disk as leader", |all| all.iter().any(|m| m.id == new.id && m.raft == "leader"));
    println!("seen: the sleeper follows the new disk {:?} after it woke", woken.elapsed());
    // Pause two other voters, so that the resumed voter is needed for a majority.
    let stopped: Vec<_> = unpaused.iter().filter(|name| **name != new.name).take(2).collect();
    stopped.iter().for_each(|name| c.pause(name));
    load.wait_ack_after(Instant::now());
    stopped.iter().for_each(|name| c.signal(name, "CONT"));
}

/// Pauses each elected leader in turn until the agent `target` wins an election.
fn force_leader(cluster: &Cluster, target: &str, voters: &[&str]) {
    let leader = || {
        let leads = |name: &&&str| cluster.status(name).is_ok_and(|s| s.leader.as_deref() == Some(**name));
        voters.iter().find(leads).map(|name| (*name).to_owned())
    };
    for _ in 0..50 {
        let now = wait_until("a leader is elected", leader);
        if now == target {
            return;
        }
        cluster.pause(&now);
        let other = voters.iter().find(|name| **name != now).unwrap();
        cluster.wait_status(other, "another leader", |s| s.leader.as_ref().is_some_and(|l| *l != now));
        cluster.signal(&now, "CONT");
        wait_until("it knows the new leader", || {
            let status = cluster.status(&now).ok()?;
            (status.leader.is_some_and(|leader| leader != now)).then_some(())
        });
    }
    panic!("fifty elections, and {target} never won");
}

/// A copy of a running agent's data directory is started at another address. All agents, including the original, reject
/// the copy and report the reason, however often the copy restarts. The original is unaffected.
#[test]
fn cloned_data_directory_is_rejected_while_original_runs() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let original = cluster.other_than(&leader);
    let third = cluster.running().into_iter().find(|name| *name != leader && *name != original).unwrap();
    let before = group_state(&cluster, &leader);
    let (id, pid) = (node(&cluster, &leader, &original), cluster.pid(&original));
    let load = Load::on(&cluster, 3);
    load.wait_ack_after(Instant::now());
    let copy = cluster.path("copy");
    copy_dir(&cluster.data(&original), &copy);
    let join = [&leader, &third, &original].map(|name| cluster.addr(name).to_string()).join(",");

    // Each start increments the boot number stored in the data directory. Restart the clone until its boot number
    // exceeds the original's. The clone must still be rejected.
    for start in 1..=4 {
        cluster.start_as("clone", &original, &copy, "127.0.0.1:0", &["--join", &join]);
        let line = wait_problem(&cluster, "clone", &["not admitted by the others", "this data directory is a copy"]);
        if start == 1 {
            println!("seen: the clone is told: {line}");
        }
        cluster.wait_log("clone", &["join address", "this data directory is a copy"]);
        if start < 4 {
            cluster.kill("clone");
        }
    }
    // The clone keeps running to report the problem, but cannot serve appends.
    assert_problem_in_cli(&cluster, "clone", &["not admitted by the others", "this data directory is a copy"]);
    let append = cluster.run_via("clone", &["append", "of the clone", "--timeout", "2s"]);
    assert!(append.code == 6 || append.code == 7, "{}", append.err);
    for name in [&leader, &third, &original] {
        let line = wait_problem(&cluster, name, &["a second agent", &original, &id, "is not admitted", "copy"]);
        println!("seen: {name} tells: {line}");
    }
    assert_problem_in_cli(&cluster, &leader, &["a second agent", &original]);

    load.wait_ack_after(Instant::now());
    before.assert_undisturbed(&group_state(&cluster, &leader));
    assert_eq!((cluster.pid(&original), node(&cluster, &leader, &original)), (pid, id));
    assert_eq!(cluster.status(&original).unwrap().raft, "voter");
    cluster.kill("clone");
    let history = load.stop(&cluster);
    println!("seen: {:?}", history::verify(&cluster, &cluster.running(), &history));
    assert!(!history::read(&cluster, &leader).1.contains(&"of the clone".to_owned()));
    for name in cluster.running() {
        cluster.wait_status(&name, "health again", |s| s.healthy);
    }
}

/// If an agent is dead, a copy of its data directory is accepted as the same member at a new address. The original
/// directory is then stale. It is rejected both while the copy runs and after the copy has died, however often
/// it starts. Without its file `starts`, only the counts are compared. The leader then still detects that the original
/// lacks acknowledged entries.
#[test]
fn original_data_directory_is_rejected_once_its_copy_has_run_in_the_cluster() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let original = cluster.other_than(&leader);
    let third = cluster.running().into_iter().find(|name| *name != leader && *name != original).unwrap();
    let seed = cluster.addr(&leader).to_string();
    cluster.kill(&original);
    let (data, copy, image) = (cluster.data(&original), cluster.path("copy"), cluster.path("image"));
    copy_dir(&data, &copy);
    copy_dir(&data, &image);
    cluster.start_as("clone", &original, &copy, "127.0.0.1:0", &["--join", &seed]);
    for i in 0..10 {
        assert_eq!(cluster.run_via("clone", &["append", "x", "--timeout", "50s"]).ok(), format!("{i}\n"));
    }
    cluster.wait_status("clone", "the records", |s| s.next == 10 && s.raft == "voter");
    wait_boot_registered(&cluster, &[&leader, &third], &original, 2);
    let before = group_state(&cluster, &leader);

    for is_copy_running in [true, false] {
        if !is_copy_running {
            // The first iteration started the original, which incremented its boot number (the count of its starts). So
            // reset the original's directory to the state in which it was copied.
            for name in ["clone", &original] {
                cluster.kill(name);
            }
            fs::remove_dir_all(&data).unwrap();
            fs::rename(&image, &data).unwrap();
        }
        cluster.restart(&original, &["--join", &seed]);
        let line = wait_problem(&cluster, &original, &["not admitted by the others", "copy"]);
        println!("seen: the copy lives: {is_copy_running}; the original is told: {line}");
        let status = cluster.status(&original).unwrap();
        assert_eq!((status.leader, status.next), (None, 0), "it has no leader and applies nothing");
    }
    before.assert_undisturbed(&group_state(&cluster, &leader));
    assert_eq!(cluster.run_via(&third, &["append", "x"]).ok(), "10\n");

    // This restart raises the original's boot number (the count of its starts) above the copy's.
    cluster.kill(&original);
    cluster.restart(&original, &["--join", &seed]);
    wait_problem(&cluster, &original, &["not admitted by the others", "its boot 2 was another process"]);

    cluster.kill(&original);
    fs::remove_file(data.join("starts")).unwrap();
    cluster.restart(&original, &["--join", &seed]);
    // Check this only if the leader is unchanged: a newly elected leader would not know which entries this node had
    // acknowledged.
    if group_state(&cluster, &leader).term == before.term {
        println!("seen: {}", cluster.wait_log(&leader, &[&original, "has lost entries that it acknowledged"]));
        println!("seen: {}", cluster.wait_log(&original, &["this disk has lost entries that it acknowledged"]));
    }
    cluster.wait_group(3, 0);
    cluster.wait_status(&original, "all records", |s| s.next == 11);
    before.assert_undisturbed(&group_state(&cluster, &leader));
}

/// An agent's data directory is replaced by a copy from before the agent's last restarts. The other agents reject the
/// stale agent as soon as its first packet arrives. They do so even if they have just restarted and have not yet
/// replayed any log entry. The stale agent therefore never votes or acknowledges entries.
#[test]
fn stale_data_directory_is_rejected_even_by_just_restarted_peers() {
    let mut cluster = Cluster::of(3);
    let up_to_date = cluster.leader();
    let victim = cluster.other_than(&up_to_date);
    let third = cluster.running().into_iter().find(|name| *name != up_to_date && *name != victim).unwrap();
    assert_eq!(cluster.run_via(&up_to_date, &["append", "0"]).ok(), "0\n");
    cluster.wait_status(&victim, "the record", |s| s.next == 1);
    cluster.stop(&victim);
    let old = cluster.path("old");
    copy_dir(&cluster.data(&victim), &old);
    for i in 1..4 {
        cluster.restart(&victim, &[]);
        cluster.wait_group(3, 0);
        assert_eq!(cluster.run_via(&victim, &["append", &i.to_string()]).ok(), format!("{i}\n"));
        wait_boot_registered(&cluster, &[&up_to_date, &third], &victim, i + 1);
        cluster.stop(&victim);
    }

    // Start the old copy at the same address while the others are serving.
    fs::rename(cluster.data(&victim), cluster.path("newest")).unwrap();
    copy_dir(&old, &cluster.data(&victim));
    cluster.restart(&victim, &[]);
    let refused = "this data directory is a copy or an old backup";
    let stale = ["not admitted by the others", refused, "boot 2", "boot 4", "`quorate restore`"];
    println!("seen: the old copy is told: {}", wait_problem(&cluster, &victim, &stale));
    assert_problem_in_cli(&cluster, &victim, &stale);
    println!(
        "seen: {up_to_date} tells: {}",
        wait_problem(&cluster, &up_to_date, &["a second agent", &victim, "old backup"])
    );
    assert_eq!(cluster.run_via(&third, &["append", "4"]).ok(), "4\n");

    // Stop all agents, then restart only an up-to-date agent and the old copy. These are two of three voters, so they
    // would elect a leader if the copy's vote counted.
    for name in [&up_to_date, &victim, &third] {
        cluster.kill(name);
    }
    let term_and_next = |cluster: &Cluster| cluster.status(&victim).map(|s| (s.term, s.next)).unwrap();
    cluster.restart(&victim, &[]);
    let initial = term_and_next(&cluster);
    cluster.restart(&up_to_date, &[]);
    wait_problem(&cluster, &victim, &stale[..2]);
    wait_problem(&cluster, &up_to_date, &["agent", &victim, "old backup"]);
    let watched = Instant::now();
    // Watch for ten times the longest election timeout.
    while watched.elapsed() < Duration::from_secs(5) {
        let status = cluster.status(&up_to_date).unwrap();
        assert_eq!(status.leader, None, "the old copy has voted");
        thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(term_and_next(&cluster), initial, "it has voted in no term");
    println!("seen: all restarted, {up_to_date} and the old copy: no leader for {:?}", watched.elapsed());

    // The third agent completes a majority, and the old copy stays excluded.
    cluster.restart(&third, &[]);
    let two = names(&[&up_to_date, &third]);
    cluster.wait_group_of(&two, 3, 0);
    assert_eq!(cluster.run_via(&third, &["append", "5", "--timeout", "50s"]).ok(), "5\n");
    let status = cluster.status(&victim).unwrap();
    assert_eq!(
        (status.leader, (status.term, status.next)),
        (None, initial),
        "it has no leader and acknowledges nothing"
    );
    // Put the newest version of the data directory back. The other agents accept it.
    cluster.stop(&victim);
    fs::remove_dir_all(cluster.data(&victim)).unwrap();
    fs::rename(cluster.path("newest"), cluster.data(&victim)).unwrap();
    cluster.restart(&victim, &[]);
    cluster.wait_group(3, 0);
    assert_eq!(history::read(&cluster, &victim).1, ["0", "1", "2", "3", "4", "5"]);
}

/// Two clusters bootstrapped under one CA, with one agent name in common, come into contact. They gossip but never
/// exchange Raft messages. Each side reports both logs, and no agent stops being a voter or loses its name (M18).
#[test]
fn two_clusters_under_one_ca_report_both_logs_and_stay_separate() {
    let mut cluster = Cluster::new();
    let sides = [["a1", "a2", "shared"], ["b1", "b2", "other"]];
    for side in &sides {
        cluster.start(side[0], &["--bootstrap"]);
        let seed = cluster.addr(side[0]).to_string();
        cluster.start(side[1], &["--join", &seed]);
        // The third agent has the same name on both sides.
        let data = cluster.data(side[2]);
        cluster.start_as(side[2], "shared", &data, "127.0.0.1:0", &["--join", &seed]);
        cluster.wait_group_of(&names(side), 3, 0);
        assert_eq!(cluster.run_via(side[1], &["append", side[0]]).ok(), "0\n");
    }
    let before = sides.map(|side| group_state(&cluster, side[0]));
    let logs = [0, 1].map(|i| before[i].log_id.clone().unwrap());
    assert_ne!(logs[0], logs[1]);
    let loads = sides
        .map(|side| Load::of(&cluster, side.map(|name| cluster.pinned_with_timeout(name, Duration::from_secs(30)))));

    // Join one agent of the second cluster to the first cluster. The remaining agents then learn of each other through
    // gossip.
    let seed = cluster.addr("a1").to_string();
    cluster.stop("b2");
    cluster.restart("b2", &["--join", &seed]);
    for (i, side) in sides.iter().enumerate() {
        let (ours, theirs) = (format!("log {} ({}", logs[i], side[0]), format!("log {} (", logs[1 - i]));
        for name in side {
            let line = wait_problem(
                &cluster,
                name,
                &["two logs were bootstrapped with certificates of one authority", &ours, &theirs],
            );
            if *name == side[0] {
                println!("seen: {name} tells: {line}");
                let other = sides[1 - i];
                wait_problem(&cluster, name, &["two logs were bootstrapped", &format!("{}, {}", other[0], other[1])]);
                assert_problem_in_cli(&cluster, name, &["two logs were bootstrapped", &logs[0], &logs[1]]);
            }
        }
    }
    // A new agent with join addresses in both clusters joins exactly one.
    let both = format!("{},{}", cluster.addr("a1"), cluster.addr("b1"));
    cluster.start("c", &["--join", &both]);
    let joined =
        cluster.wait_status("c", "a log and a role", |s| s.log_id.is_some() && s.raft == "learner").log_id.unwrap();
    let (mine, foreign) = if joined == logs[0] { (0, 1) } else { (1, 0) };
    wait_problem(
        &cluster,
        "c",
        &["two logs were bootstrapped", &format!("log {} (", logs[mine]), &format!("log {} (", logs[foreign])],
    );
    cluster.wait_status(sides[foreign][0], "no learner that is of the other log", |s| s.learners.is_empty());
    println!("seen: the newcomer is of log {joined} alone");

    for (i, load) in loads.into_iter().enumerate() {
        load.wait_ack_after(Instant::now());
        let history = load.stop(&cluster);
        println!("seen: side {}: {:?}", sides[i][0], history::verify(&cluster, &names(&sides[i]), &history));
        before[i].assert_undisturbed(&group_state(&cluster, sides[i][0]));
        for name in sides[i] {
            let refused = count_log_matches(&cluster, &[name], "refused a Raft message of another log");
            assert_eq!(refused, 0, "{name}: no Raft message from another log arrived");
        }
    }
}
