//! Rolling upgrades under load, from the latest release to the current build. `.ci/upgrade` builds that release and runs
//! these tests; without a released binary they are skipped with a message.

mod compaction;
mod features;
mod kafka_fences;
mod kafka_groups;
#[path = "../../../../src/cli/tools/keyed_load.rs"]
mod keyed_load;
mod keys_and_topics;
mod light_agents;
mod load;
mod machines;
mod many_shards;
mod own_authority;
mod refusal;
mod replica;
mod starts;

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::museum::programs::{Program, current_build, released};
use crate::museum::shape::{lines, shape_changes};
use features::Script;
use load::{AgentAddrs, Load};
use quorate::record::Record;
use quorate_protocol::levels::FEATURE_LEVEL;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The highest feature level of the latest release.
const RELEASED_LEVEL: u32 = 13;
/// The flags that keep a cluster at [`RELEASED_LEVEL`].
const CAPPED: [&str; 2] = ["--feature-level-max", "13"];

/// Drains and stops an agent as the README describes, and restarts it with the binary `program`. The drain commands are
/// run with the binary `cli`.
#[track_caller]
fn drain_and_replace(cluster: &mut Cluster, name: &str, cli: &Program, program: &Program) {
    let other = cluster.other_than(name);
    // The drain is refused until the previously upgraded agent has caught up, so retry.
    wait_until(&format!("{name} may be drained"), || {
        let output = cli.run(cluster, &other, &["drain", name, "--timeout", "30s"]);
        assert!([0, 6, 10].contains(&output.code), "{} {}", output.out, output.err);
        (output.code == 0).then_some(())
    });
    cluster.stop(name);
    restart(cluster, name, program).unwrap();
    cluster.wait_status(name, "a leader", |status| status.leader.is_some());
    wait_until(&format!("{name} serves again"), || {
        (cli.run(cluster, &other, &["drain", "--undo", name, "--timeout", "30s"]).code == 0).then_some(())
    });
}

/// Returns the feature level of the main log.
fn level(cluster: &Cluster) -> u32 {
    cluster.block_on(cluster.pinned_with_timeout("n1", WAIT_TIMEOUT).autopilot_state()).unwrap().level
}

#[track_caller]
fn wait_for_raise(cluster: &Cluster) {
    wait_until("the level is raised", || (level(cluster) == FEATURE_LEVEL).then_some(()));
}

/// Restarts an agent with `program` and waits until it knows the leader.
#[track_caller]
fn replace(cluster: &mut Cluster, name: &str, program: &Program, args: &[&str]) {
    cluster.stop(name);
    restart_with(cluster, name, program, args).unwrap();
    cluster.wait_status(name, "a leader", |status| status.leader.is_some());
}

/// Restarts an agent at its previous address. Returns its exit code if it refuses to start.
fn restart(cluster: &mut Cluster, name: &str, program: &Program) -> Result<(), i32> {
    restart_with(cluster, name, program, &[])
}

fn restart_with(cluster: &mut Cluster, name: &str, program: &Program, args: &[&str]) -> Result<(), i32> {
    let bind = cluster.addr(name).to_string();
    wait_until("the former port is free again", || {
        let before = cluster.log(name).len();
        match program.start(cluster, name, &bind, args) {
            // Another process may have taken the port while the agent was down.
            Err(_) if cluster.log(name)[before..].contains("is in use") => None,
            result => Some(result),
        }
    })
}

/// Runs the most common commands with both binaries against every agent. All must succeed, and the current output must
/// contain every key of the released output.
#[track_caller]
fn assert_both_clis_work(cluster: &Cluster, old: &Program, new: &Program) {
    for name in cluster.running() {
        for args in [&["status"][..], &["members"], &["doctor"], &["tail", "-o", "-2"], &["append", "asked"]] {
            let args = [args, &["--format", "json", "--timeout", "30s"]].concat();
            let [old, new] = [old, new].map(|program| {
                let output = program.run(cluster, &name, &args);
                // `doctor` may report the upgrade in progress as a problem.
                let succeeded = output.code == 0 || (output.code == 9 && args[0] == "doctor");
                assert!(
                    succeeded,
                    "{} {args:?} at {name}: {} {}{}",
                    program.label, output.code, output.out, output.err
                );
                lines(&output.out)
            });
            assert_eq!(shape_changes(&old, &new), [""; 0], "{args:?} at {name}");
        }
    }
}

/// A rolling upgrade under load, with one rollback midway, neither loses nor duplicates an acknowledged record.
#[test]
fn rolling_upgrade_under_load_loses_and_duplicates_nothing() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let (new, names, started) = (current_build(&cluster), ["n1", "n2", "n3", "n4"], Instant::now());
    old.bootstrap(&mut cluster, &names);
    let endpoints = AgentAddrs::default();
    names.iter().for_each(|name| endpoints.add(cluster.addr(name).to_string()));
    assert_both_clis_work(&cluster, &old, &new);
    wait_until("a released follower serves `tail --spread`", || {
        let leader = cluster.leader();
        let output = new.run(&cluster, &leader, &["tail", "--spread", "--log", "debug", "--timeout", "30s"]);
        assert!(output.ok().contains("asked") && output.err.contains("reading shard 0 from"), "{}", output.err);
        (!output.err.contains(&format!("reading shard 0 from {leader}"))).then_some(())
    });
    let load = Load::by([&old, &new], &endpoints);
    for (n, name) in names.iter().enumerate() {
        let addr = cluster.addr(name).to_string();
        endpoints.remove(&addr);
        let cli = if n.is_multiple_of(2) { &old } else { &new };
        drain_and_replace(&mut cluster, name, cli, &new);
        if n == 1 {
            // Simulate an operator who rolls this agent back and then upgrades it again.
            drain_and_replace(&mut cluster, name, &new, &old);
            drain_and_replace(&mut cluster, name, &old, &new);
            assert_both_clis_work(&cluster, &old, &new);
        }
        endpoints.add(addr);
    }
    assert_both_clis_work(&cluster, &old, &new);
    let read = |program: &Program, name: &str| {
        let output = program.run(&cluster, name, &["tail", "--read", "linear", "--format", "json", "--timeout", "60s"]);
        lines(output.ok())
    };
    let stats = load.end(|| read(&new, "n1"));
    let log = read(&new, "n1");
    for name in names {
        assert!(read(&old, name) == log, "{name} holds the same log, as the released program reads it");
    }
    println!(
        "figure: upgrade of {} agents in {:.0} s, {} records in the log: {stats:?}",
        names.len(),
        started.elapsed().as_secs_f64(),
        log.len()
    );
    assert!(stats.acked > 100, "the load was one: {stats:?}");
}

/// Events, queries and facts travel through a cluster of both versions without disconnecting any agent.
#[test]
fn events_and_queries_work_in_mixed_version_cluster() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let new = current_build(&cluster);
    old.bootstrap(&mut cluster, &["n1", "n2", "n3"]);
    let seed = cluster.addr("n1").to_string();
    for name in ["n4", "n5"] {
        let handler = "query:who=echo it is $SERF_SELF_NAME";
        new.start(&mut cluster, name, "127.0.0.1:0", &["--join", &seed, "--event-handler", handler]).unwrap();
    }
    for name in ["n1", "n2", "n3", "n4", "n5"] {
        cluster.wait_member(name, "all as alive", |all| all.len() == 5 && all.iter().all(|m| m.state == "alive"));
    }
    for n in 0..200 {
        new.run(&cluster, "n4", &["event", &format!("e{n}"), "x"]).ok();
    }
    new.run(&cluster, "n4", &["facts", "set", "limit", "5"]).ok();
    wait_until("the fact is there", || {
        Some(()).filter(|()| new.run(&cluster, "n5", &["facts"]).out.contains("limit  5"))
    });
    let output = new.run(&cluster, "n5", &["query", "who", "--timeout", "3s"]);
    let mut answers: Vec<&str> = output.ok().lines().collect();
    answers.sort_unstable();
    assert_eq!(answers, ["n4  it is n4", "n5  it is n5"]);
    wait_until("a released agent has the fact", || {
        old.run(&cluster, "n1", &["facts"]).out.contains("limit  5").then_some(())
    });
    let output = old.run(&cluster, "n1", &["query", "who", "--member", "n4", "--timeout", "30s"]);
    assert_eq!(output.ok(), "n4  it is n4\n");
    old.run(&cluster, "n1", &["append", "the log works as before", "--timeout", "30s"]).ok();
    for name in ["n1", "n2", "n3", "n4", "n5"] {
        let log = cluster.log(name);
        assert!(
            !log.contains("was closed") && !log.contains("malformed") && !log.contains("has failed"),
            "{name}: {log}"
        );
    }
}

#[test]
fn trim_that_stops_at_a_pin_exits_with_5_in_both_command_lines() {
    let cluster = Cluster::of(1);
    let Some(old) = released(&cluster) else { return };
    let client = cluster.client("n1");
    cluster.block_on(client.append(&["a", "b", "c"].map(Record::of))).unwrap();
    let trim = ["log", "trim", "--before", "end", "--yes", "--format", "json", "--timeout", "30s"];
    for (pin, program) in [(1, old), (2, current_build(&cluster))] {
        cluster.block_on(client.pin("p", pin)).unwrap();
        assert_eq!(program.run(&cluster, "n1", &trim).json_error(5)["outcome"], "unknown");
        cluster.wait_status("n1", "the trim", |status| status.first == pin);
    }
}

/// Before, during and after the upgrade, both command lines use idempotency keys, producers, consumers, trims and backups.
#[test]
fn producers_consumers_and_trims_survive_upgrade() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let (new, mut script) = (current_build(&cluster), Script::default());
    old.bootstrap(&mut cluster, &["n1", "n2", "n3"]);
    script.round(&cluster, "n1", &old, &new);
    script.round(&cluster, "n2", &new, &old);
    // Test forwarding in both directions: first an upgraded agent forwards to a leader of the released version, then an
    // agent of the released version forwards to an upgraded leader.
    replace(&mut cluster, "n2", &new, &[]);
    script.round(&cluster, "n2", &new, &old);
    replace(&mut cluster, "n1", &new, &[]);
    wait_until("a new agent leads", || (cluster.leader() != "n3").then_some(()));
    script.round(&cluster, "n3", &old, &new);
    script.round(&cluster, "n1", &new, &old);
    assert_eq!(level(&cluster), RELEASED_LEVEL);
    replace(&mut cluster, "n3", &new, &[]);
    wait_for_raise(&cluster);
    for (name, program, other) in [("n1", &old, &new), ("n2", &new, &old), ("n3", &old, &new)] {
        script.round(&cluster, name, program, other);
    }
    println!("figure: ids, producers, consumers and trims continue across an upgrade");
}

/// While one agent has `feature_level_max`, all agents can return to the release.
#[test]
fn cluster_with_capped_feature_level_can_be_downgraded() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let (new, mut script) = (current_build(&cluster), Script::default());
    old.bootstrap(&mut cluster, &["n1", "n2", "n3"]);
    replace(&mut cluster, "n1", &new, &CAPPED);
    for name in ["n2", "n3"] {
        replace(&mut cluster, name, &new, &[]);
    }
    let supported_level = |name| {
        let status = new.run(&cluster, name, &["status", "--format", "json", "--timeout", "30s"]).json();
        status["feature_level_supported"].clone()
    };
    assert_eq!(["n1", "n2"].map(supported_level), [RELEASED_LEVEL, FEATURE_LEVEL]);
    script.round(&cluster, "n1", &new, &old);
    script.round(&cluster, "n2", &new, &old);
    new.run(&cluster, "n1", &["append", "by the new one", "--timeout", "60s"]).ok();
    assert_eq!(level(&cluster), RELEASED_LEVEL);
    for name in ["n2", "n3", "n1"] {
        replace(&mut cluster, name, &old, &[]);
    }
    let output = old.run(&cluster, "n2", &["tail", "--read", "linear", "--timeout", "60s"]);
    assert!(output.ok().contains("by the new one"), "{}", output.out);
    script.round(&cluster, "n3", &old, &new);
    println!("figure: a cluster that was held at feature level {RELEASED_LEVEL} goes back to the released program");
}

/// The release must either exit without changes, or run without serving and report the cause.
#[test]
fn released_binary_refuses_newer_data_dir_without_damaging_it() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let new = current_build(&cluster);
    new.bootstrap(&mut cluster, &["n1", "n2", "n3"]);
    wait_for_raise(&cluster);
    new.run(&cluster, "n1", &["tags", "--set", "rack=r1"]).ok();
    new.run(&cluster, "n1", &["append", "by the new one"]).ok();
    cluster.wait_status("n2", "the record", |status| status.next == 1);
    cluster.stop("n2");
    let before = files(&cluster.data("n2"));
    match restart(&mut cluster, "n2", &old) {
        Ok(()) => {
            cluster.wait_status("n2", "that it is too old", |status| {
                status.problems.iter().any(|problem| problem.contains("this program supports only"))
            });
            cluster.kill("n2");
            println!("figure: the released program runs on a directory of this one, and says that it is too old");
        }
        Err(code) => {
            assert!(files(&cluster.data("n2")) == before, "it refuses ({code}) and changes nothing");
            println!("figure: the released program refuses a directory of this one with exit code {code}");
        }
    }
    restart(&mut cluster, "n2", &new).unwrap();
    let output = new.run(&cluster, "n2", &["tail", "--read", "linear", "--timeout", "60s"]);
    assert!(output.ok().contains("by the new one"), "{}", output.out);
}

/// Returns the contents of every file under `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        match entry.path() {
            path if path.is_dir() => all.extend(files(&path)),
            path => drop(all.insert(path.clone(), fs::read(path).unwrap())),
        }
    }
    all
}
