//! Tests that the commands of `consume --exec` and `lock` end with their leases, and what a printing consumer commits.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::program::Program;
use crate::keys::kv_commands::{run, run_with_input};
use crate::keys::lock_command::{line_in, state};
use crate::topics::fixture::create_topic;
use rustix::process::Signal;
use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Killed,
    Stopped,
    CutOff,
}

/// Starts a supervisor whose first command leaves a process behind that ignores SIGTERM. Later ones succeed.
fn start(cluster: &Cluster, name: &str, line: &str) -> (Program, String) {
    let script = format!("[ -e {name} ] && exit; cat >/dev/null; trap '' TERM; sleep 300 & echo $$ $! > {name}");
    let mut command = cluster.command(&Vec::from_iter(line.split(' ')));
    let program = Program::start(command.arg(script).current_dir(cluster.path("")).stdin(Stdio::null()));
    (program, line_in(cluster, name))
}

#[test]
fn command_ends_with_its_lease_and_its_batch_is_repeated() {
    let cluster = Cluster::of(1);
    create_topic(&cluster, "topic", 1);
    run(&cluster, "append record").ok();
    run(&cluster, "append record --topic topic").ok();
    for fault in [Fault::Killed, Fault::Stopped, Fault::CutOff] {
        let consume = format!("consume {fault:?} -o start --until-end --lease 3s --dead-letter failed --timeout 60s");
        let supervisors = [
            start(&cluster, &format!("consumer-{fault:?}"), &format!("{consume} --exec")),
            start(&cluster, &format!("worker-{fault:?}"), &format!("{consume} --topic topic --exec")),
            start(&cluster, &format!("lock-{fault:?}"), &format!("lock {fault:?} --ttl 3s -- sh -c")),
        ];
        let signal_all = |signal| supervisors.iter().for_each(|(program, _)| program.signal(signal));
        match fault {
            Fault::Killed => signal_all(Signal::KILL),
            Fault::Stopped => signal_all(Signal::STOP),
            Fault::CutOff => cluster.pause("n1"),
        }
        for (_, pids) in &supervisors {
            let has_ended = || pids.split(' ').all(|pid| state(pid).is_none()).then_some(());
            wait_until(&format!("the command of a supervisor that is {fault:?} has ended"), has_ended);
        }
        match fault {
            Fault::Killed => continue,
            Fault::Stopped => signal_all(Signal::CONT),
            Fault::CutOff => cluster.signal("n1", "CONT"),
        }
        let codes = supervisors.each_ref().map(|(program, _)| program.wait().code());
        assert_eq!(codes, [Some(0), Some(0), Some(5)], "{fault:?}");
    }
    assert_eq!(run(&cluster, "tail --stream failed").ok(), "");
}

#[test]
fn printing_consumer_commits_only_what_its_reader_has_taken() {
    let cluster = Cluster::of(1);
    run_with_input(&cluster, "append -", "1\n2\n3\n4\n").ok();
    let line_bytes = run(&cluster, "tail").ok().len() / 4;
    let mut consume = cluster.command(&["consume", "reader", "-o", "start", "--until-end"]);
    let mut consume = Program::start(consume.stdout(Stdio::piped()));
    // The reader ends in the middle of the second record.
    consume.stdout.take().unwrap().read_exact(&mut vec![0; line_bytes + 1]).unwrap();
    assert!(consume.wait().success());
    let rest = run(&cluster, "consume reader --until-end");
    assert_eq!(Vec::from_iter(rest.ok().lines().map(|line| &line[line.len() - 1..])), ["2", "3", "4"]);
}

#[test]
fn printing_consumer_commits_nothing_that_waits_in_a_socket() {
    let cluster = Cluster::of(1);
    run_with_input(&cluster, "append -", "1\n2\n").ok();
    let (mut reader, writer) = UnixStream::pair().unwrap();
    let arguments = ["consume", "reader", "-o", "start", "--until-end"];
    let consume = Program::start(cluster.command(&arguments).stdout(OwnedFd::from(writer)));
    reader.read_exact(&mut [0]).unwrap();
    drop(reader);
    assert!(consume.wait().success());
    assert_eq!(run(&cluster, "consume reader --until-end").ok().lines().count(), 2);

    run(&cluster, "append 3").ok();
    let (reader, writer) = UnixStream::pair().unwrap();
    let consume = Program::start(cluster.command(&arguments).stdout(OwnedFd::from(writer)));
    assert_eq!(std::io::read_to_string(reader).unwrap().lines().count(), 1);
    assert!(consume.wait().success());
    assert_eq!(run(&cluster, "consume reader --until-end").ok(), "");
}
