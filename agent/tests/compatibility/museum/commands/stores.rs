//! The commands for keys, locks, machines, topics, views, services and access.

use super::{CommandRecorder, CommandResult};
use crate::harness::cluster::Cluster;
use crate::museum::directories::sum::Sum;
use crate::museum::programs::Program;
use quorate_certs::Identity;
use std::fs;

/// Runs each command at least once, and provokes the exit codes that scripts check.
pub(super) fn commands(cluster: &mut Cluster, program: &Program) -> Vec<CommandResult> {
    let dir = cluster.path("typed");
    fs::create_dir(&dir).unwrap();
    let mut recorder = CommandRecorder { program, dir, results: Vec::new() };
    recorder.run(0, "certs init --out DIR/pki", &[]);
    recorder.run(0, "certs issue api a-api --ip 127.0.0.1 --out DIR/pki", &[]);
    recorder.run_text_command("generate openapi");

    let mut agent = program.bare_command(&["agent", "--init", "--name", "n1", "--bind", "127.0.0.1:0", "--data"]);
    agent.arg(cluster.data("n1"));
    cluster.spawn("n1", agent).unwrap();
    let (addr, certs) = (cluster.addr("n1").to_string(), recorder.dir.join("admin"));
    recorder.run(0, "token create client admin --role admin", &["--agent", "n1"]);
    let token = recorder.results.last().unwrap().out[0]["token"].as_str().unwrap().to_owned();
    fs::write(recorder.dir.join("token"), token).unwrap();
    let at = ["--addr", &addr, "--certs", certs.to_str().unwrap()];
    recorder.run(0, "login --token-file DIR/token", &at);
    cluster.set_admin(Identity::load(&certs).unwrap());

    keys(&mut recorder, &at);
    machines(&mut recorder, cluster, &at);
    topics(&mut recorder, &at);
    recorder.run(0, "service add worker :9001 --ttl 1h --tag role=main", &at);
    recorder.run(0, "service renew worker", &at);
    recorder.run(0, "service maintenance worker --reason upgrade", &at);
    recorder.run(0, "service remove worker", &at);
    recorder.run(0, "facts set limit 5", &at);
    recorder.run(0, "facts get limit", &at);
    recorder.run_until_first_line("console", &at, || {});
    access(&mut recorder, &at);
    recorder.results
}

fn keys(recorder: &mut CommandRecorder<'_>, at: &[&str]) {
    recorder.run(0, "kv put app/colour blue --ttl 1h", at);
    recorder.run(5, "kv put app/colour red --cas 99", at);
    recorder.run(0, "kv create app/size 7", at);
    recorder.run(0, "kv get app/colour", at);
    recorder.run(8, "kv get absent", at);
    recorder.run(0, "kv list app/", at);
    recorder.run(0, "kv watch -o start -n 1", at);
    recorder.run_with_input(0, "kv txn", at, br#"{"then": [{"put": "b", "value": "y"}, {"get": "b"}]}"#);
    recorder.run_with_input(5, "kv txn", at, br#"{"when": [{"key": "b", "absent": true}], "then": [{"get": "b"}]}"#);
    recorder.run(0, "kv export DIR/keys.ndjson", at);
    recorder.run(0, "kv delete --prefix app/ --yes", at);
    recorder.run(0, "kv import DIR/keys.ndjson", at);
    recorder.run(0, "kv limit 100MiB", at);
    // The command that holds the lock lists it. The shell ignores the flags that the recorder adds after `--`.
    let locks = recorder.program.bare_command(&[]);
    let locks = format!("{} locks --format json {}", locks.get_program().display(), at.join(" "));
    recorder.run(0, "lock job --value holder", &[at, &["--", "sh", "-c", &locks]].concat());
    recorder.run(0, "locks", at);
}

fn machines(recorder: &mut CommandRecorder<'_>, cluster: &Cluster, at: &[&str]) {
    let client = cluster.client("n1");
    let machine = cluster.block_on(async {
        let machine = client.machine::<Sum>("sum").await.unwrap();
        machine.submit(&1).await.unwrap();
        machine.flush().await.unwrap();
        machine
    });
    recorder.run(0, "machine snapshot sum", at);
    recorder.run(0, "machine list", at);
    recorder.run(0, "machine show sum", at);
    recorder.run(8, "machine accept absent --yes", at);
    drop(machine);
    recorder.run(0, "view sqlite --url DIR/view.db --name totals --stream sum/events --pin --until-end", at);
    recorder.run(0, "view sqlite --url DIR/view.db --name totals --stream sum/events --check", at);
    recorder.run(2, "view postgres --url nonsense --name totals --check --rebuild", at);
    recorder.run(0, "log pins", at);
    recorder.run(0, "log trim --before end --dry-run", at);
    recorder.run(0, "log unpin view/totals --yes", at);
    recorder.run(0, "machine drop sum --yes", at);
}

fn topics(recorder: &mut CommandRecorder<'_>, at: &[&str]) {
    recorder.run(0, "topic create orders --shards 2", at);
    recorder.run(5, "topic create orders --shards 3", at);
    recorder.run_with_input(0, "append - --topic orders --key-separator :", at, b"a:1\nb:2\nc:3\n");
    recorder.run(0, "topic list", at);
    recorder.run(0, "topic show orders", at);
    recorder.run(8, "topic show absent", at);
    recorder.run(0, "tail --topic orders", at);
    recorder.run(0, "consume mailer --topic orders -o start --until-end", at);
    recorder.run(0, "consumer list --topic orders", at);
    recorder.run(0, "consume audit -o start -n 1 --stream $kv/default", at);
    recorder.run(0, "consumer skip audit --yes", at);
    recorder.run(0, "stream list --topic orders", at);
    recorder.run(0, "log keep --topic orders --records 1000 --yes", at);
    recorder.run(0, "status", at);
    recorder.run(0, "backup DIR/all --all", at);
    recorder.run(0, "restore DIR/all --data DIR/restored --name restored", &[]);
    recorder.run(0, "log trim --topic orders --before end --yes", at);
    recorder.run(0, "topic delete orders --dry-run", at);
    recorder.run(0, "topic delete orders --yes", at);
}

fn access(recorder: &mut CommandRecorder<'_>, at: &[&str]) {
    recorder.run(0, "token create agent", at);
    recorder.run(0, "token create api dashboard --role read", at);
    recorder.run(0, "grant billing read --stream shop/", at);
    recorder.run(0, "access share 40%", at);
    recorder.run(0, "access list", at);
    recorder.run(0, "revoke dashboard --yes", at);
    recorder.run(0, "ca show", at);
    recorder.run(0, "ca rotate --yes", at);
}
