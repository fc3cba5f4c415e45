//! Tests that start and terminate real shells.

use super::*;
use std::assert_matches;
use std::path::Path;
use std::process::Stdio;
use tokio::time::sleep;

const LONG: Duration = Duration::from_mins(10);

fn spawn(dir: &Path, line: &str, group: Group) -> Child {
    let mut command = shell(line);
    command.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Child::spawn(&mut command, group).unwrap()
}

async fn until(condition: impl Fn() -> bool) {
    let polling = async {
        while !condition() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), polling).await.expect("the condition holds in time");
}

async fn read_line(file: &Path) -> String {
    let text = || std::fs::read_to_string(file).unwrap_or_default();
    until(|| text().ends_with('\n')).await;
    text().trim().to_owned()
}

fn is_running(pid: &str) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

#[tokio::test]
async fn terminated_command_runs_its_sigterm_trap() {
    for group in [Group::Own, Group::Shared] {
        let dir = tempfile::tempdir().unwrap();
        let line = "trap 'sleep 0.1; touch cleaned; exit' TERM; echo > ready; while :; do sleep 0.05; done";
        let mut child = spawn(dir.path(), line, group);
        read_line(&dir.path().join("ready")).await;
        child.terminate(LONG).await;
        assert!(dir.path().join("cleaned").exists(), "{group:?}");
    }
}

#[tokio::test]
async fn detached_descendant_that_ignores_sigterm_is_killed_after_grace_period() {
    for group in [Group::Own, Group::Shared] {
        let dir = tempfile::tempdir().unwrap();
        let mut child = spawn(dir.path(), "setsid sh -c 'trap \"\" TERM; echo $$ > pid; exec sleep 600' & wait", group);
        let pid = read_line(&dir.path().join("pid")).await;
        child.terminate(Duration::from_millis(50)).await;
        until(|| !is_running(&pid)).await;
    }
}

#[tokio::test]
async fn background_process_outlives_command_and_can_write_output() {
    let dir = tempfile::tempdir().unwrap();
    let line = "(until [ -e go ]; do sleep 0.01; done; seq 100000 && seq 100000 >&2 && echo > alive) & echo started";
    let mut output = OutputPrefix::new(5);
    let limits = Limits { timeout: LONG, grace: LONG, linger: Duration::from_millis(50) };
    let sinks = (|bytes: &[u8]| output.push(bytes), |_: &[u8]| {});
    let exit = spawn(dir.path(), line, Group::Own).capture(b"", sinks, limits, std::future::pending()).await;
    assert_matches!(exit, Ok(Exit::Status(status)) if status.success());
    assert_eq!((&output.bytes[..], output.is_truncated), (&b"start"[..], true));
    std::fs::write(dir.path().join("go"), "").unwrap();
    read_line(&dir.path().join("alive")).await;
}

#[tokio::test]
async fn job_includes_its_orphans_but_no_daemon() {
    for group in [Group::Own, Group::Shared] {
        let dir = tempfile::tempdir().unwrap();
        let line = "(sleep 600 & echo $! > orphan); setsid sh -c 'echo $$ > daemon; exec sleep 600' &";
        let mut job = Child::spawn_job(shell(line).current_dir(dir.path()), group).unwrap();
        assert!(job.feed_and_wait(b"").await.unwrap().success());
        let orphan = read_line(&dir.path().join("orphan")).await;
        let daemon = read_line(&dir.path().join("daemon")).await;
        assert!(tokio::time::timeout(Duration::from_millis(50), job.wait_for_job()).await.is_err(), "{group:?}");
        job.terminate(Duration::from_millis(50)).await;
        until(|| !is_running(&orphan)).await;
        assert!(is_running(&daemon), "{group:?}");
        processes::Processes::of(daemon.parse().unwrap(), true).kill();
    }
}
