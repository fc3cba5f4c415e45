//! Tests backups and restores that are interrupted, piped or verified. Also tests how a restore treats state other than
//! records: facts (gossiped key-value pairs) and retention policies.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use crate::replication::catchup::fill;
use quorate_certs::Role;
use rustix::process::Signal;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn values(cluster: &Cluster, name: &str) -> String {
    cluster.run_via(name, &["tail", "--read", "linear", "--print", "%value "]).ok().to_owned()
}

/// Wraps `command` in a shell that first executes `prelude`.
fn with_prelude(prelude: &str, command: &Command) -> Command {
    let mut shell = Command::new("sh");
    shell
        .arg("-c")
        .arg(format!("{prelude}; exec \"$@\""))
        .arg("sh")
        .arg(command.get_program())
        .args(command.get_args());
    crate::harness::environment::copy(command, &mut shell);
    shell
}

#[test]
fn aborted_backup_no_longer_blocks_deletion_of_old_records() {
    let cluster = Cluster::of(1);
    fill(&cluster, "n1", 4, 256 << 10);
    let certs = cluster.client_certs("admin", Role::Admin);
    let holds = || {
        cluster
            .block_on(cluster.client("n1").keep(quorate_protocol::retention::RetentionRequest::Show))
            .unwrap()
            .held_by
            .len()
    };
    // Starts a backup that blocks because its stdout pipe is full.
    let blocked = |command: &mut Command| {
        let mut backup = Program::start(command.stdout(Stdio::piped()).stderr(Stdio::null()));
        backup.stdout.as_mut().unwrap().read_exact(&mut [0; 8]).unwrap();
        assert_eq!(holds(), 1);
        backup
    };
    for signal in [Signal::TERM, Signal::INT] {
        let backup = blocked(&mut cluster.command_via("n1", &certs, &["backup", "-"]));
        backup.signal(signal);
        assert_eq!(backup.wait().signal(), Some(signal.as_raw()));
        assert_eq!(holds(), 0);
    }

    let under_nohup = blocked(&mut with_prelude("trap '' HUP", &cluster.command_via("n1", &certs, &["backup", "-"])));
    under_nohup.signal(Signal::HUP);
    assert!(under_nohup.wait_with_output().status.success());

    let out = cluster.path("out");
    fs::create_dir(&out).unwrap();
    let limited =
        with_prelude("ulimit -f 8", &cluster.command_via("n1", &certs, &["backup", path_str(&out.join("large"))]));
    assert!(CommandOutput::run(&mut { limited }).one_error(1).contains("cannot write the backup"));
    cluster.run_via("n1", &["backup", path_str(&out), "--shard", "0"]).one_error(10);
    cluster.run_via("n1", &["backup", path_str(&out.join("missing/file"))]).one_error(1);
    assert_eq!((names(&out), holds()), (Vec::new(), 0));
}

#[test]
fn backup_is_refused_if_the_log_has_no_capacity_for_its_hold() {
    let cluster = Cluster::of(1);
    let (client, file) = (cluster.client("n1"), cluster.path("backup"));
    let hold = |n| {
        let name = format!("other-{n}");
        client.keep(quorate_protocol::api::RetentionRequest::Hold { name, from: 0, lasts_us: 600_000_000 })
    };
    let holds = (0..quorate_node::machine::retention::HOLDS_MAX).map(hold);
    cluster.block_on(futures_util::future::try_join_all(holds)).unwrap();
    let refused = cluster.run_via("n1", &["backup", path_str(&file)]);
    assert!(refused.one_error(10).contains("which is the limit") && !file.exists(), "{}", refused.err);
}

#[test]
fn backup_removes_temporary_file_on_sigterm() {
    let cluster = Cluster::of(2);
    let leader = cluster.leader();
    let other = cluster.other_than(&leader);
    // With the leader paused, the other agent still responds, but the backup cannot finish.
    cluster.pause(&leader);
    let (certs, out) = (cluster.client_certs("admin", Role::Admin), cluster.path("out"));
    fs::create_dir(&out).unwrap();
    let file = out.join("day");
    let backup = Program::start(&mut cluster.command_via(
        &other,
        &certs,
        &["--timeout", "5m", "backup", path_str(&file), "--shard", "0"],
    ));
    wait_until("the temporary file exists", || (names(&out).len() == 1).then_some(()));
    backup.signal(Signal::TERM);
    wait_until("the temporary file is removed", || names(&out).is_empty().then_some(()));
    cluster.signal(&leader, "CONT");
    assert_eq!(backup.wait().signal(), Some(Signal::TERM.as_raw()));
    assert!(names(&out).is_empty());
}

#[test]
fn interrupted_restore_blocks_agent_start_and_can_be_repeated() {
    let mut cluster = Cluster::of(1);
    fill(&cluster, "n1", 2, 256 << 10);
    let (file, volume) = (cluster.path("all"), cluster.data("n1"));
    cluster.run_via("n1", &["backup", path_str(&file)]).ok();
    cluster.kill("n1");
    fs::remove_dir_all(&volume).unwrap();
    fs::create_dir_all(volume.join("lost+found/#12")).unwrap();
    let bytes = fs::read(&file).unwrap();
    let restore = ["restore", "-", "--data", path_str(&volume)];

    let truncated = CommandOutput::run_with_input(&mut cluster.command(&restore), &bytes[..bytes.len() - 1]);
    assert!(truncated.one_error(11).contains("standard input"), "{}", truncated.err);
    assert_eq!(names(&volume), ["lost+found"]);

    for signal in [Signal::INT, Signal::TERM, Signal::KILL] {
        let mut stalled = Program::start(cluster.command(&restore).stdin(Stdio::piped()).stderr(Stdio::null()));
        stalled.stdin.as_mut().unwrap().write_all(&bytes[..bytes.len() - 1]).unwrap();
        wait_until("the log is begun", || volume.join("log.recovering").exists().then_some(()));
        cluster.run(&restore).one_error(75);
        stalled.signal(signal);
        // Ctrl-C also ends the process that feeds the pipe, so close stdin together with SIGINT.
        drop(stalled.stdin.take_if(|_| signal == Signal::INT));
        assert_eq!(stalled.wait().signal(), Some(signal.as_raw()));
        assert_eq!(volume.join("log.recovering").exists(), signal == Signal::KILL);

        let agent = CommandOutput::run(&mut cluster.agent_command("n1", "127.0.0.1:0", &["--bootstrap"]));
        assert!(agent.code == 78 && agent.err.contains("restore that was interrupted"), "{}", agent.err);
        assert!(cluster.run(&["verify", "--data", path_str(&volume)]).one_error(78).contains("quorate restore"));
        let doctor = cluster.run(&["doctor", "--data", path_str(&volume)]).out;
        assert!(doctor.contains("repeat the restore") && !doctor.contains("start the agent"), "{doctor}");
    }

    CommandOutput::run_with_input(&mut cluster.command(&restore), &bytes).ok();
    assert!(volume.join("lost+found/#12").exists());
    cluster.restart("n1", &[]);
    assert_eq!(cluster.run_via("n1", &["append", "next"]).ok(), "8\n");
}

#[test]
fn restore_keeps_newest_gossiped_key_value_facts_and_disables_retention() {
    let mut cluster = Cluster::of(1);
    let (full, incremental, data) = (cluster.path("full"), cluster.path("more"), cluster.path("new"));
    let run =
        |cluster: &Cluster, line: &str| cluster.run_via("n1", &line.split(' ').collect::<Vec<_>>()).ok().to_owned();
    for line in ["append a --stream s", "append b --stream s", "facts set rate 1", "facts set gone 1"] {
        run(&cluster, line);
    }
    cluster.run_via("n1", &["backup", path_str(&full)]).ok();
    let limits = ["log keep --age 8d --bytes 20MiB --records 77", "stream keep s --records 1"];
    for line in ["facts set rate 2", "facts delete gone", limits[0], limits[1]] {
        run(&cluster, line);
    }
    cluster.run_via("n1", &["backup", path_str(&incremental), "--since", path_str(&full)]).ok();
    cluster.kill("n1");

    let output = cluster.run(&[
        "--format",
        "json",
        "restore",
        path_str(&full),
        path_str(&incremental),
        "--data",
        path_str(&data),
        "--without-retention",
    ]);
    let commands = limits.map(|limit| format!("quorate {limit}"));
    assert_eq!(
        (&output.json()["retention_commands"], &output.json()["facts"]),
        (&serde_json::json!(commands), &1.into())
    );
    assert!(commands.iter().all(|command| output.err.contains(command)), "{}", output.err);
    cluster.start_as("n1", "n1", &data, "127.0.0.1:0", &[]);
    assert_eq!(values(&cluster, "n1"), "a b ");
    assert_eq!(run(&cluster, "facts"), "rate  2  n1\n");
    assert!(run(&cluster, "log keep").contains("all records"));
    assert!(run(&cluster, "stream keep s").contains("all records"));
    limits.iter().for_each(|limit| drop(run(&cluster, limit)));
}

#[test]
fn backup_verification_accepts_and_rejects_same_files_as_restore() {
    let mut cluster = Cluster::of(1);
    let [full, incremental, bad, data] = ["full", "more", "bad", "new"].map(|name| cluster.path(name));
    cluster.run_via("n1", &["append", "a"]).ok();
    cluster.run_via("n1", &["facts", "set", "rate", "1"]).ok();
    let certs = cluster.client_certs("admin", Role::Admin);
    let mut backup = cluster.command_via("n1", &certs, &["--format", "json", "backup", path_str(&full)]);
    let made = CommandOutput::run(backup.env("QUORATE_VERIFY", "true")).json();
    cluster.run_via("n1", &["append", "b"]).ok();
    cluster.run_via("n1", &["backup", path_str(&incremental), "--since", path_str(&full)]).ok();
    cluster.kill("n1");

    let bytes = fs::read(&full).unwrap();
    let piped =
        CommandOutput::run_with_input(&mut cluster.command(&["--format", "json", "backup", "--verify", "-"]), &bytes)
            .json();
    assert_eq!((&piped["sha256"], &piped["records"], &piped["facts"]), (&made["sha256"], &1.into(), &1.into()));
    let both = cluster.run(&["backup", "--verify", path_str(&full), path_str(&incremental)]);
    assert_eq!((both.ok().lines().count(), both.err.as_str()), (2, ""));
    cluster.run(&["backup", "--verify", path_str(&incremental), "--since", path_str(&full)]).one_error(2);
    let alone = CommandOutput::run(
        cluster.command(&["backup", "--verify", path_str(&incremental)]).env("QUORATE_SINCE", &full),
    );
    assert!(alone.code == 0 && alone.err.contains("only after the backup that ends before offset 1"), "{}", alone.err);
    assert_eq!(cluster.run(&["backup", path_str(&bad), path_str(&incremental)]).code, 2);

    let assert_rejected = |files: &[&Path], reason: &str| {
        for command in [&["backup", "--verify"][..], &["restore", "--data", path_str(&data)]] {
            let output = CommandOutput::run(cluster.command(command).args(files));
            assert!(output.one_error(11).contains(reason), "{}", output.err);
        }
    };
    assert_rejected(&[&full, &incremental, &incremental], "the previous file ends at 2");
    fs::write(&bad, &bytes[..bytes.len() - 33]).unwrap();
    assert_rejected(&[&bad], "it is truncated");
    fs::write(&bad, b"\x1f\x8b\x08\0").unwrap();
    assert_rejected(&[&bad], "is compressed with gzip; unpack it: `gunzip <");
}

#[test]
fn backup_and_restore_refuse_to_use_terminal_for_data() {
    let cluster = Cluster::new();
    let terminal = || fs::File::options().read(true).write(true).open("/dev/ptmx").unwrap();
    let exit = |command: &mut Command| {
        let ended = Program::start(command.stderr(Stdio::piped())).wait_with_output();
        (ended.status.code(), String::from_utf8_lossy(&ended.stderr).contains("is a terminal"))
    };
    assert_eq!(exit(cluster.command(&["backup", "-"]).stdout(terminal())), (Some(2), true));
    let data = cluster.path("new");
    assert_eq!(exit(cluster.command(&["restore", "-", "--data", path_str(&data)]).stdin(terminal())), (Some(2), true));
    assert!(!data.exists());
}

#[cfg(target_os = "linux")]
#[test]
fn backup_succeeds_if_directory_fsync_is_unsupported() {
    const NO_DIRECTORY_SYNC: &str = r"
#include <errno.h>
#include <sys/stat.h>

int fsync(int fd) {
    struct stat found;
    if (fstat(fd, &found) == 0 && !S_ISDIR(found.st_mode)) return 0;
    errno = EINVAL;
    return -1;
}
";
    let cluster = Cluster::of(1);
    let Some(shim) = crate::support::shim::compile(&cluster, NO_DIRECTORY_SYNC) else { return };
    let (certs, file) = (cluster.client_certs("admin", Role::Admin), cluster.path("all"));
    CommandOutput::run(cluster.command_via("n1", &certs, &["backup", path_str(&file)]).env("LD_PRELOAD", shim)).ok();
    cluster.run(&["backup", "--verify", path_str(&file)]).ok();
}
