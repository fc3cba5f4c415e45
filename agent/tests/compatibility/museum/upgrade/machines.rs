//! Replicas with the released library and with the current one run one state machine together.

use super::replica::{NAME, Slots};
use super::{replace, wait_for_raise};
use crate::harness::cluster::{Cluster, WAIT_TIMEOUT};
use crate::harness::program::Program;
use crate::harness::skip::skip;
use crate::museum::programs::{current_build, released};
use quorate::ReadLevel;
use quorate::state::replay;
use quorate_certs::Role;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};

struct Released(Program, BufReader<ChildStdout>);

impl Released {
    fn start(cluster: &Cluster, program: &Path) -> Self {
        let mut command = Command::new(program);
        command.arg(cluster.addr("n1").to_string()).arg(cluster.client_certs("released", Role::Append));
        let mut program = Program::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let answers = BufReader::new(program.stdout.take().unwrap());
        Self(program, answers)
    }

    fn ask(&mut self, request: impl std::fmt::Display) -> String {
        writeln!(self.0.stdin.as_mut().unwrap(), "{request}").unwrap();
        (&mut self.1).lines().next().unwrap().unwrap()
    }
}

#[test]
fn replicas_of_both_versions_agree_before_and_after_the_upgrade() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let program = old.binary.with_file_name("replica");
    if !program.exists() {
        return skip("the replica that .ci/released builds beside the released program");
    }
    old.start(&mut cluster, "n1", "127.0.0.1:0", &["--bootstrap"]).unwrap();
    let client = cluster.pinned_with_timeout("n1", WAIT_TIMEOUT);
    for numbers in [0..50, 50..100] {
        // Each replica starts from a snapshot of the other version, except in the first round.
        let mut theirs = Released::start(&cluster, &program);
        theirs.ask("snapshot");
        let ours = cluster.block_on(async { client.machine::<Slots>(NAME).await }).unwrap();
        for number in numbers.step_by(2) {
            assert_eq!(theirs.ask(number), "false");
            assert!(cluster.block_on(ours.submit_once(&number.to_string(), &number)).unwrap().is_duplicate);
            cluster.block_on(ours.submit_once(&(number + 1).to_string(), &(number + 1))).unwrap();
            assert_eq!(theirs.ask(number + 1), "true");
        }
        // Before a replica writes a snapshot, it compares its outputs with those in the newest one.
        cluster.block_on(ours.snapshot()).unwrap();
        theirs.ask("snapshot");
        cluster.block_on(ours.snapshot()).unwrap();
        let state = cluster.block_on(ours.read(ReadLevel::Linear, |state| format!("{state:?}"))).unwrap();
        assert_eq!((theirs.ask("read"), ours.status().loss), (state, None));
        cluster.block_on(ours.flush()).unwrap();

        let current = current_build(&cluster);
        replace(&mut cluster, "n1", &current, &[]);
        wait_for_raise(&cluster);
    }
    let replayed = cluster.block_on(replay::<Slots>(&client, NAME)).unwrap();
    assert_eq!((replayed.commands, replayed.events, replayed.difference), (200, 100, None));
    assert_eq!(cluster.block_on(client.machine_info(NAME)).unwrap().unwrap().divergence, None);
    println!("figure: replicas of both versions agree on 200 commands and 100 events");
}
