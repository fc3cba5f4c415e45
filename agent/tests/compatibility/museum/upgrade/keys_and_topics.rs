//! Keys, locks, topics, worker groups and access across a rolling upgrade.

use super::{RELEASED_LEVEL, replace, wait_for_raise};
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::museum::programs::{Program, current_build, released};
use crate::museum::shape::lines;
use quorate_certs::Role;

/// Uses each feature with `writer` through the agent `name`, and checks the results with `reader` through another.
fn round(cluster: &Cluster, number: usize, name: &str, writer: &Program, reader: &Program) {
    let run = |program: &Program, name: &str, command: &str| {
        let mut run = program.command(&cluster.addr(name).to_string(), &["--timeout", "60s"]);
        CommandOutput::run(run.args(command.split(' '))).ok().trim().to_owned()
    };
    let other = cluster.other_than(name);
    let (write, read) = (|command: &str| run(writer, name, command), |command: &str| run(reader, &other, command));

    write(&format!("kv put round {number}"));
    let once = format!("kv put once x --id once{number} --shard 4");
    assert_eq!(write(&once), read(&once), "the repetition gets the first revision");
    assert_eq!(read("kv get round"), number.to_string());
    assert_eq!(write("lock job -- echo held"), "held");

    write(&format!("append {number} --topic t --key k{number} --id {number}"));
    let consumed = lines(&read("consume workers --topic t -o start --until-end --format json"));
    assert_eq!(consumed.iter().map(|record| &record["value"]).collect::<Vec<_>>(), [number]);
    assert_eq!(read("tail --topic t --read linear").lines().count(), number + 1);

    write(&format!("grant billing read --stream shop/{number}"));
    assert!(read("access list").contains(&format!("shop/{number}")));
    let revoked = cluster.client_certs(&format!("gone{number}"), Role::Read);
    write(&format!("revoke gone{number} --yes"));
    wait_until("the other agent refuses the revoked client", || {
        (cluster.run_via_as(&other, &revoked, &["members"]).code == 4).then_some(())
    });
}

#[test]
fn keys_locks_topics_and_access_work_throughout_upgrade() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let (new, names) = (current_build(&cluster), ["n1", "n2", "n3"]);
    old.bootstrap(&mut cluster, &names);
    old.run(&cluster, "n1", &["topic", "create", "t", "--shards", "3", "--timeout", "60s"]).ok();
    // The writes of keys are records too, so they get a shard of their own.
    old.run(&cluster, "n1", &["topic", "create", "keys", "--shards", "1", "--timeout", "60s"]).ok();
    round(&cluster, 0, "n1", &old, &new);
    let [backup, restored] = ["backup", "restored"].map(|name| cluster.path(name).to_str().unwrap().to_owned());
    for (n, name) in names.into_iter().enumerate() {
        if name == "n3" {
            // Upgraded agents serve the backup of a release until the level rises.
            old.run(&cluster, "n1", &["backup", &backup, "--all", "--timeout", "60s"]).ok();
        }
        replace(&mut cluster, name, &new, &[]);
        let (writer, reader) = if n.is_multiple_of(2) { (&new, &old) } else { (&old, &new) };
        round(&cluster, n + 1, name, writer, reader);
    }
    wait_for_raise(&cluster);
    round(&cluster, 4, "n2", &old, &old);

    let restored = cluster.run(&["restore", &backup, "--data", &restored, "--format", "json"]).json();
    assert_eq!((restored["keys"].as_u64(), restored["shards"].as_array().map(Vec::len)), (Some(1), Some(4)));
    assert_eq!(restored["level"], RELEASED_LEVEL);
    println!("figure: keys, locks, topics and access work with both programs throughout an upgrade");
}
