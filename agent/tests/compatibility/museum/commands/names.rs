//! The commands for DNS names, and those that show a Kafka topic and its records.

use super::{CommandRecorder, CommandResult};
use crate::harness::cluster::Cluster;
use crate::museum::kafka::{ALIAS, ALIAS_NATIVE, KAFKA, KafkaClient};
use crate::museum::programs::Program;
use quorate_certs::Identity;
use std::fs;

/// Runs each command at least once, and provokes the exit codes that scripts check.
pub(super) fn commands(cluster: &mut Cluster, program: &Program) -> Vec<CommandResult> {
    let dir = cluster.path("typed");
    fs::create_dir(&dir).unwrap();
    let mut recorder = CommandRecorder { program, dir, results: Vec::new() };
    let mut agent = program.bare_command(&["agent", "--init", "--name", "n1", "--bind", "127.0.0.1:0", "--data"]);
    agent.arg(cluster.data("n1")).args(KAFKA);
    cluster.spawn("n1", agent).unwrap();
    let (addr, certs) = (cluster.addr("n1").to_string(), recorder.dir.join("admin"));
    let login_token = create_token(&mut recorder, "client admin --role admin");
    fs::write(recorder.dir.join("token"), login_token).unwrap();
    let at = ["--addr", &addr, "--certs", certs.to_str().unwrap()];
    recorder.run(0, "login --token-file DIR/token", &at);
    cluster.set_admin(Identity::load(&certs).unwrap());

    recorder.run(0, "ca names --add quorate.example.com --add *.example.org", &at);
    recorder.run(0, "ca names --remove *.example.org", &at);
    recorder.run(0, "ca names", &at);
    recorder.run(2, "ca names --add 127.0.0.1", &at);

    let api_token = create_token(&mut recorder, "api root --role admin");
    let mut kafka = KafkaClient::connect(cluster, "n1", &api_token);
    kafka.create_topic(ALIAS, 2).unwrap();
    let producer = kafka.new_producer();
    kafka.produce((ALIAS, 1), (producer, 0), "an order").unwrap();
    recorder.run(0, "topic list", &at);
    recorder.run(0, &format!("topic show {ALIAS_NATIVE}"), &at);
    recorder.run(0, &format!("tail --topic {ALIAS_NATIVE} --read linear"), &at);
    recorder.run(0, &format!("topic delete {ALIAS_NATIVE} --yes"), &at);
    recorder.results
}

fn create_token(recorder: &mut CommandRecorder<'_>, args: &str) -> String {
    recorder.run(0, &format!("token create {args}"), &["--agent", "n1"]);
    recorder.results.last().unwrap().out[0]["token"].as_str().unwrap().to_owned()
}
