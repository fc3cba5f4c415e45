//! Keys and locks across a rolling upgrade, and released clients on a log that contains the records of keys.

use super::load::{AgentAddrs, Load};
use super::{level, replace, supported_level};
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::museum::programs::{Program, current_build, released};
use crate::museum::shape::lines;
use quorate::node::level::FEATURE_LEVEL;
use serde_json::Value;

/// One command for each kind of request: a write, a read, a command for a lock, and a query about locks.
const COMMANDS: [&str; 4] = ["kv put colour blue", "kv get colour", "lock job -- echo held", "locks"];

/// Runs `command` through the agent `name`. The global flags come first, because `command` may contain `--`.
fn run(cluster: &Cluster, program: &Program, name: &str, command: &str) -> CommandOutput {
    let addr = cluster.addr(name).to_string();
    CommandOutput::run(
        program.command(&addr, &["--timeout", "60s"]).args(command.split(' ')).current_dir(cluster.path("")),
    )
}

/// Checks that every agent refuses keys and locks, with the cause and the next step.
#[track_caller]
fn assert_refused(cluster: &Cluster, new: &Program) {
    for name in cluster.running() {
        for command in COMMANDS {
            // Just after a restart, the leader may not know the feature level of an agent yet.
            let output = wait_until("the leader knows all agents", || {
                Some(run(cluster, new, &name, command)).filter(|output| !output.err.contains("is not connected"))
            });
            let error = output.one_error(10);
            let has_cause = error.contains("feature level") || error.contains("runs a version that does not support");
            assert!(has_cause && error.contains("upgrade all agents"), "{command} at {name}: {error}");
            assert_eq!(output.out, "", "{command} at {name}");
        }
    }
}

/// Returns the offset, stream, type and key of each record.
fn identities(records: &[Value]) -> Vec<[&Value; 4]> {
    records.iter().map(|record| ["offset", "stream", "type", "key"].map(|field| &record[field])).collect()
}

#[test]
fn keys_and_locks_are_refused_until_the_last_agent_is_upgraded() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let (new, names) = (current_build(&cluster), ["n1", "n2", "n3", "n4"]);
    old.bootstrap(&mut cluster, &names);
    if supported_level(&cluster, "n1") >= 6 {
        return println!("not tried: this release has keys and locks already");
    }
    let can_consume = supported_level(&cluster, "n1") >= 4;
    let endpoints = AgentAddrs::default();
    names.iter().for_each(|name| endpoints.add(cluster.addr(name).to_string()));
    let load = Load::by([&old, &new], &endpoints);

    // Followers come first, so that upgraded agents forward to a released leader. The learner comes last, so that an
    // upgraded leader with upgraded voters refuses too.
    let leader = cluster.leader();
    let status = cluster.wait_status(&leader, "a learner", |status| status.learners.len() == 1);
    let followers = status.voters.iter().filter(|name| **name != leader);
    for name in followers.chain([&leader, &status.learners[0]]) {
        assert_refused(&cluster, &new);
        let addr = cluster.addr(name).to_string();
        endpoints.remove(&addr);
        replace(&mut cluster, name, &new, &[]);
        endpoints.add(addr);
    }
    wait_until("the level is raised", || (level(&cluster) == u64::from(FEATURE_LEVEL)).then_some(()));
    assert_eq!(run(&cluster, &new, "n1", "kv get colour").code, 8, "a refused put has no effect");
    for name in names {
        let outputs = COMMANDS.map(|command| run(&cluster, &new, name, command).ok().trim().to_owned());
        assert_eq!(outputs[1..3], ["blue", "held"], "{name}");
    }

    // Write every type of record that a store has, while the released `tail -f` of the load is running.
    for command in [
        "kv put brief x --ttl 1s",
        "kv put a/1 x",
        "kv delete --prefix a/ --yes",
        "kv delete colour",
        "kv limit 100MiB",
    ] {
        run(&cluster, &new, "n2", command).ok();
    }
    let mut txn = new.command(&cluster.addr("n3").to_string(), &["kv", "txn", "--timeout", "60s"]);
    CommandOutput::run_with_input(&mut txn, br#"{"then": [{"put": "b", "value": "y"}, {"get": "b"}]}"#).ok();
    wait_until("the key has expired", || (run(&cluster, &new, "n2", "kv get brief").code == 8).then_some(()));
    let read = |program, command: &str| lines(run(&cluster, program, "n3", &format!("{command} --format json")).ok());
    let stats = load.end(|| read(&new, "tail --read linear"));

    let log = read(&new, "tail --read linear");
    let of_keys: Vec<_> = log.iter().filter(|record| record["stream"].as_str().unwrap().starts_with('$')).collect();
    for kind in ["put", "delete", "delete-prefix", "expire", "result", "limit"] {
        assert!(of_keys.iter().any(|record| record["type"] == kind), "the log has no {kind}: {of_keys:?}");
    }
    assert!(identities(&read(&old, "tail --read linear")) == identities(&log), "the released tail reads every record");
    assert!(run(&cluster, &old, "n4", "tail --read linear").ok().contains("blue"));
    if can_consume {
        let consumed = read(&old, "consume reader -o start --until-end");
        assert!(identities(&consumed) == identities(&log), "the released consumer gets every record");
        run(&cluster, &old, "n1", "export all.ndjson").ok();
        let exported = lines(&std::fs::read_to_string(cluster.path("all.ndjson")).unwrap());
        assert!(identities(&exported) == identities(&log), "the released export has every record");

        // A released backup job keeps working and saves the keys. The released restore would drop them.
        run(&cluster, &old, "n1", "backup by-old").ok();
        let restored = run(&cluster, &new, "n1", "restore by-old --data restored --format json").json();
        assert_eq!(restored["keys"], 1, "{restored}");
        run(&cluster, &new, "n1", "backup by-new").ok();
        let refused = run(&cluster, &old, "n1", "restore by-new --data refused");
        assert!(refused.code != 0 && refused.err.contains("a newer program wrote it"), "{}", refused.err);
    }
    println!(
        "figure: keys and locks work once the last agent is upgraded ({stats:?}); the released client reads {} records of keys",
        of_keys.len()
    );
}
