//! The commands for compaction, Kafka's settings, idle consumers and the checks of services.

use super::{CommandRecorder, CommandResult};
use crate::harness::cluster::Cluster;
use crate::museum::programs::Program;
use quorate_certs::Role;
use std::fs;

/// Runs each command at least once, and provokes the exit codes that scripts check.
pub(super) fn commands(cluster: &mut Cluster, program: &Program) -> Vec<CommandResult> {
    let dir = cluster.path("typed");
    fs::create_dir(&dir).unwrap();
    let mut recorder = CommandRecorder { program, dir, results: Vec::new() };
    recorder.run(0, "agent --check --init --name n2 --bind 127.0.0.1:0 --data DIR/n2", &[]);
    recorder.run(78, "agent --check --config DIR/none.toml", &[]);

    program.bootstrap(cluster, &["n1"]);
    let addr = cluster.addr("n1").to_string();
    let certs = cluster.client_certs("admin", Role::Admin);
    let at = ["--addr", &addr, "--certs", certs.to_str().unwrap()];
    for line in [
        "kafka config --set topics=own --set partitions=2 --set group_expiry=7d --yes",
        "kafka config",
        "topic create prices --shards 1 --compact --min-lag 0s --max-lag 1d --tombstone-retention 1h",
        "append 3 --topic prices --key apples",
        "append --topic prices --key apples --tombstone",
        "topic compact prices --wait",
        "topic compact prices",
        "tail --topic prices -o start --read linear",
        "append one",
        "consume reader -o start --until-end",
        "consumer list",
        "consumer drop --idle 30d --dry-run",
        "consumer drop --idle 30d --yes",
        "service add mailer --id mailer-1 --label eu --meta version=2 --check beat=ttl:1h --remove-after 2h",
        "service renew --check beat --warn slow",
        "service add-check disk=ttl:1h --id mailer-1",
        "service remove --check disk",
        "services --all",
        "service maintenance --whole-agent --reason repair",
        "service remove --id mailer-1",
        "grant shop write --service shop-",
        "log keep --records 1000 --yes",
        "backup DIR/backup --all",
    ] {
        recorder.run(0, line, &at);
    }
    recorder.run(8, "topic compact none", &at);
    recorder.run(0, "restore DIR/backup --data DIR/restored --with-retention", &[]);
    recorder.results
}
