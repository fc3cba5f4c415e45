//! Rolling upgrades under load, from a released version to the current build. `.ci/upgrade` builds a release and runs
//! these tests; without a released binary they are skipped with a message.

mod features;
#[path = "../../../../src/cli/tools/keyed_load.rs"]
mod keyed_load;
mod keys;
mod level10;
mod level11;
mod level12;
mod level9;
mod load;
mod machines;
mod many_shards;
mod own_authority;
mod replica;
mod starts;
mod topics;

use crate::harness::cluster::{Cluster, wait_until};
use crate::museum::programs::{Program, current_build, released};
use crate::museum::shape::{lines, shape_changes};
use features::Script;
use load::{AgentAddrs, Load};
use quorate::node::level::FEATURE_LEVEL;
use quorate::record::Record;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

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

/// Returns the highest feature level (cluster-wide format version) that the agent supports, as reported by the `status`
/// command of the current build.
fn supported_level(cluster: &Cluster, name: &str) -> u64 {
    let status = current_build(cluster).run(cluster, name, &["status", "--format", "json", "--timeout", "30s"]).json();
    status["feature_level_supported"].as_u64().unwrap()
}

/// Returns the highest feature level that the released binary supports, for tests that do not start with one of its agents.
fn released_level() -> u64 {
    let mut cluster = Cluster::new();
    released(&cluster).unwrap().start(&mut cluster, "n1", "127.0.0.1:0", &["--bootstrap"]).unwrap();
    supported_level(&cluster, "n1")
}

/// Returns the log's feature level, which is the cluster-wide format version.
fn level(cluster: &Cluster) -> u64 {
    let state = cluster.run_via("n1", &["autopilot", "state", "--format", "json", "--timeout", "60s"]).json();
    state["feature_level"].as_u64().unwrap()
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
                without_dedup_headers(lines(&output.out))
            });
            assert_eq!(shape_changes(&old, &new), [""; 0], "{args:?} at {name}");
        }
    }
}

/// Removes the deduplication header `quorate-once` (`docs/reliable-appends.md`) from each record, because only the
/// released command line prints it.
fn without_dedup_headers(mut records: Vec<serde_json::Value>) -> Vec<serde_json::Value> {
    for headers in records.iter_mut().filter_map(|record| record.get_mut("headers")?.as_object_mut()) {
        headers.remove("quorate-once");
    }
    records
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
        without_dedup_headers(lines(output.ok()))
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

/// In a mixed-version cluster, gossiped events, queries and key-value facts travel between agents of the current build
/// without disconnecting any agent. Agents of the first release receive none of them; agents of later releases take part.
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
    if supported_level(&cluster, "n1") == 2 {
        assert!(output.err.contains("did not answer in time: n1, n2, n3"), "{}", output.err);
    } else {
        wait_until("a released agent has the fact", || {
            old.run(&cluster, "n1", &["facts"]).out.contains("limit  5").then_some(())
        });
        let output = old.run(&cluster, "n1", &["query", "who", "--member", "n4", "--timeout", "30s"]);
        assert_eq!(output.ok(), "n4  it is n4\n");
    }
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
    if old.run(&cluster, "n1", &["log", "trim", "--help"]).code != 0 {
        return println!("not tried: this release cannot trim");
    }
    // Version 0.1.2 corrected the outcome of a partial trim.
    let released_outcome = if released_level() < 10 { "not_applied" } else { "unknown" };
    for (pin, program, outcome) in [(1, old, released_outcome), (2, current_build(&cluster), "unknown")] {
        cluster.block_on(client.pin("p", pin)).unwrap();
        assert_eq!(program.run(&cluster, "n1", &trim).json_error(5)["outcome"], outcome);
        cluster.wait_status("n1", "the trim", |status| status.first == pin);
    }
}

/// One agent is down during the whole upgrade. Until it returns with the current build, log trims are refused with an
/// explanation. Afterwards every agent trims its log, including records that the released version wrote.
#[test]
fn trim_is_refused_until_all_agents_are_upgraded() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let (new, names) = (current_build(&cluster), ["n1", "n2", "n3", "n4"]);
    old.bootstrap(&mut cluster, &names);
    if supported_level(&cluster, "n1") > 2 {
        return println!("not tried: this release can trim its log already");
    }
    for n in 0..30 {
        old.run(&cluster, "n1", &["append", &format!("old {n}"), "--timeout", "30s"]).ok();
    }
    cluster.stop("n4");
    let endpoints = AgentAddrs::default();
    names[..3].iter().for_each(|name| endpoints.add(cluster.addr(name).to_string()));
    let load = Load::by([&old, &new], &endpoints);
    for name in ["n1", "n2", "n3"] {
        // The agent still runs the released version, which does not support producers. The client must therefore fail
        // without sending the request to that agent.
        let refused = cluster.block_on(cluster.pinned(name).producer("p")).unwrap_err();
        assert!(refused.is_safe_to_repeat() && refused.to_string().contains("too old"), "{refused}");
        let refused = new.run(&cluster, name, &["append", "x", "--id", "x", "--format", "json"]);
        assert_eq!(refused.json_error(10)["outcome"], "not_applied");
        let addr = cluster.addr(name).to_string();
        endpoints.remove(&addr);
        cluster.stop(name);
        restart(&mut cluster, name, &new).unwrap();
        cluster.wait_status(name, "a leader", |status| status.leader.is_some());
        endpoints.add(addr);
    }
    let all = ["tail", "--read", "linear", "--format", "json", "--timeout", "60s"];
    let stats = load.end(|| lines(new.run(&cluster, "n1", &all).ok()));
    let trim = ["log", "trim", "--before", "end", "--yes", "--timeout", "30s"];
    let refused = new.run(&cluster, "n1", &trim);
    assert!(refused.code == 10 && refused.err.contains("feature level 3"), "{} {}", refused.code, refused.err);
    restart(&mut cluster, "n4", &new).unwrap();
    wait_until("all of them can", || (new.run(&cluster, "n2", &trim).code == 0).then_some(()));
    for name in names {
        wait_until("its disk follows", || cluster.log(name).contains("the log on this disk begins").then_some(()));
        new.run(&cluster, name, &["append", "new", "--timeout", "30s"]).ok();
        let output = old.run(&cluster, name, &["tail", "-o", "0", "--timeout", "30s"]);
        assert!(output.code == 8 && output.err.contains("is trimmed"), "{} {}", output.code, output.err);
        old.run(&cluster, name, &["tail", "-o", "start", "--read", "linear", "--timeout", "30s"]).ok();
    }
    // The released binary cannot open a trimmed log, so a downgrade fails. The attempt must leave the data directory
    // unchanged.
    cluster.stop("n2");
    let before = files(&cluster.data("n2"));
    assert!(restart(&mut cluster, "n2", &old).is_err(), "the released program opens a trimmed log");
    assert!(files(&cluster.data("n2")) == before, "it changes nothing");
    restart(&mut cluster, "n2", &new).unwrap();
    new.run(&cluster, "n2", &["append", "once more", "--timeout", "30s"]).ok();
    println!("figure: a log of the released program is upgraded under load ({stats:?}), and trimmed");
}

/// The cluster is upgraded from feature level 4 (the cluster-wide format version) or higher. Before, during and after the
/// upgrade, both the released and the current command line use idempotency keys, producers, consumers, trims and
/// backups. Afterwards the released binary refuses to run an agent on the upgraded log, unless it supports its level.
#[test]
fn producers_consumers_and_trims_survive_upgrade_from_level_4() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let (new, mut script) = (current_build(&cluster), Script::default());
    old.bootstrap(&mut cluster, &["n1", "n2", "n3"]);
    let released_level = supported_level(&cluster, "n1");
    if released_level < 4 {
        return println!("not tried: this release does not have these features");
    }
    script.round(&cluster, "n1", &old, &new);
    script.round(&cluster, "n2", &new, &old);
    // Test forwarding in both directions: first an upgraded agent forwards to a leader of the released version, then an
    // agent of the released version forwards to an upgraded leader.
    replace(&mut cluster, "n2", &new, &[]);
    script.round(&cluster, "n2", &new, &old);
    replace(&mut cluster, "n1", &new, &[]);
    // The autopilot transfers leadership only to a newer version, and a tree has the version of its last release at first.
    let version = |name| cluster.wait_status(name, "its version", |_| true).version;
    if version("n1") == version("n3") {
        wait_until("n2 takes over", || (new.run(&cluster, "n2", &["transfer", "n2"]).code == 0).then_some(()));
    }
    wait_until("a new agent leads", || (cluster.leader() != "n3").then_some(()));
    script.round(&cluster, "n3", &old, &new);
    script.round(&cluster, "n1", &new, &old);
    assert_eq!(level(&cluster), released_level);
    replace(&mut cluster, "n3", &new, &[]);
    wait_until("the level is raised", || (level(&cluster) == u64::from(FEATURE_LEVEL)).then_some(()));
    // Each call of `round` imports a file twice, and the second import must append nothing. From here on, only the
    // current build runs the second import. The cluster is now at the newest feature level. From level 5 on, the
    // current build records an import's progress under names that a binary of level 4 does not look up.
    for (name, program) in [("n1", &old), ("n2", &new), ("n3", &old), ("n1", &new)] {
        script.round(&cluster, name, program, &new);
    }

    cluster.stop("n3");
    let before = cluster.log("n3").len();
    let result = restart(&mut cluster, "n3", &old);
    if released_level == u64::from(FEATURE_LEVEL) {
        result.unwrap();
        script.round(&cluster, "n3", &old, &new);
        cluster.stop("n3");
    } else if result.is_ok() {
        wait_until("it names the cause", || cluster.log("n3")[before..].contains("upgrade").then_some(()));
        cluster.kill("n3");
    }
    restart(&mut cluster, "n3", &new).unwrap();
    script.round(&cluster, "n3", &new, &new);
    println!(
        "figure: ids, producers, consumers and trims continue across an upgrade from feature level {released_level}"
    );
}

/// One agent's `feature_level_max` caps the feature level (the cluster-wide format version) at the level that a release
/// supports. As long as that cap is set, all agents can be downgraded to that release.
#[test]
fn cluster_with_capped_feature_level_can_be_downgraded() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let (new, mut script) = (current_build(&cluster), Script::default());
    old.bootstrap(&mut cluster, &["n1", "n2", "n3"]);
    let pinned_level = supported_level(&cluster, "n1");
    replace(&mut cluster, "n1", &new, &["--feature-level-max", &pinned_level.to_string()]);
    for name in ["n2", "n3"] {
        replace(&mut cluster, name, &new, &[]);
    }
    assert_eq!(
        [supported_level(&cluster, "n1"), supported_level(&cluster, "n2")],
        [pinned_level, FEATURE_LEVEL.into()]
    );
    if pinned_level >= 4 {
        script.round(&cluster, "n1", &new, &old);
        script.round(&cluster, "n2", &new, &old);
    }
    new.run(&cluster, "n1", &["append", "by the new one", "--timeout", "60s"]).ok();
    assert_eq!(level(&cluster), pinned_level);
    for name in ["n2", "n3", "n1"] {
        replace(&mut cluster, name, &old, &[]);
    }
    let output = old.run(&cluster, "n2", &["tail", "--read", "linear", "--timeout", "60s"]);
    assert!(output.ok().contains("by the new one"), "{}", output.out);
    if pinned_level >= 4 {
        script.round(&cluster, "n3", &old, &new);
    }
    println!("figure: a cluster that was held at feature level {pinned_level} goes back to the released program");
}

/// Starts a released binary on a data directory of the current build. If it supports the directory's feature level, it
/// must serve the log. Otherwise it must either exit without changes, or run without serving and report the cause. In
/// all cases the current build can still use the directory.
#[test]
fn released_binary_serves_or_refuses_newer_data_dir_without_damaging_it() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let new = current_build(&cluster);
    new.bootstrap(&mut cluster, &["n1", "n2", "n3"]);
    new.run(&cluster, "n1", &["tags", "--set", "rack=r1"]).ok();
    new.run(&cluster, "n1", &["append", "by the new one"]).ok();
    wait_until("the level is raised", || (level(&cluster) == u64::from(FEATURE_LEVEL)).then_some(()));
    cluster.stop("n2");
    let before = files(&cluster.data("n2"));
    match restart(&mut cluster, "n2", &old) {
        result if released_level() == u64::from(FEATURE_LEVEL) => {
            result.unwrap();
            old.run(&cluster, "n2", &["append", "by the old one", "--timeout", "60s"]).ok();
            let output = old.run(&cluster, "n2", &["tail", "--read", "linear", "--timeout", "60s"]);
            assert!(output.ok().contains("by the new one") && output.out.contains("by the old one"), "{}", output.out);
            cluster.stop("n2");
            println!("figure: the released program has the same feature level, and serves a directory of this one");
        }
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
