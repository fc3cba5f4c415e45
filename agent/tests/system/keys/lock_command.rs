//! Tests `quorate lock` and `quorate locks` with real commands, signals and a terminal.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use crate::harness::terminal::Session;
use crate::keys::kv_commands::{run, run_with_input};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::process::{Command, Stdio};

/// A time to live that no test outlasts, so that a lock can only become free by a release.
const LONG: &str = "--ttl 1h";

/// Builds `quorate lock FLAGS -- sh -c SCRIPT`, to be run in the cluster's directory.
fn lock(cluster: &Cluster, flags: &str, script: &str) -> Command {
    let args: Vec<&str> = ["lock"].into_iter().chain(flags.split(' ')).chain(["--", "sh", "-c", script]).collect();
    let mut command = cluster.command(&args);
    command.current_dir(cluster.path("")).stderr(Stdio::piped());
    command
}

/// Waits until a script has written a line to `file`, and returns it.
#[track_caller]
pub(crate) fn line_in(cluster: &Cluster, file: &str) -> String {
    wait_until(&format!("{file} has a line"), || {
        fs::read_to_string(cluster.path(file)).ok()?.strip_suffix('\n').map(str::to_owned)
    })
}

/// Returns the state letter of a process, or `None` if it has ended.
pub(crate) fn state(pid: &str) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next().filter(|state| *state != 'Z')
}

/// Returns the JSON of the lock `name`, or null if it is free.
fn info(cluster: &Cluster, name: &str) -> Value {
    run(cluster, &format!("locks {name} --format json")).json()["locks"][0].clone()
}

#[test]
fn lock_runs_command_exclusively_and_passes_on_its_result() {
    let cluster = Cluster::of(1);
    exit_code_and_streams_are_passed_on(&cluster);
    command_may_use_transparent_huge_pages(&cluster);
    token_fences_writes_and_waiters_queue(&cluster);
    lock_outlives_the_process_group(&cluster);
    signal_ends_processes_that_left_the_group(&cluster);
    command_dies_with_the_lock_process(&cluster);
    lost_lock_terminates_the_process_group(&cluster);
}

fn exit_code_and_streams_are_passed_on(cluster: &Cluster) {
    let flags = format!("code {LONG} --no-wait");
    let output = CommandOutput::run_with_input(&mut lock(cluster, &flags, "cat; echo err >&2; exit 42"), b"in");
    assert_eq!((output.code, output.out.as_str(), output.err.as_str()), (42, "in", "err\n"));
    assert_eq!(CommandOutput::run(&mut lock(cluster, &flags, "kill -KILL $$")).code, 137);
    assert!(run(cluster, &format!("lock {flags} -- no-such-program")).one_error(127).contains("no-such-program"));
    run(cluster, &format!("lock {flags} -- /dev/null")).one_error(126);
    assert_eq!(info(cluster, "code"), Value::Null);
}

fn command_may_use_transparent_huge_pages(cluster: &Cluster) {
    let is_disabled = |status: &str| status.lines().any(|line| line.split_whitespace().eq(["THP_enabled:", "0"]));
    let own = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let command = CommandOutput::run(&mut lock(cluster, &format!("pages {LONG}"), "cat /proc/self/status")).out;
    assert!(is_disabled(&own) || !is_disabled(&command), "{command}");
}

fn token_fences_writes_and_waiters_queue(cluster: &Cluster) {
    let script = "trap 'exit 9' TERM; echo $QUORATE_FENCE > token; while :; do sleep 0.05; done";
    let holder = Program::start(&mut lock(cluster, &format!("a:b {LONG} --value here"), script));
    let token: u64 = line_in(cluster, "token").parse().unwrap();
    assert_eq!(
        info(cluster, "a:b"),
        json!({"name": "a:b", "holder": "n1", "token": token, "value": "here", "waiters": 0})
    );
    let table = run(cluster, "locks").ok().split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(table, format!("NAME HOLDER TOKEN VALUE WAITERS a:b n1 {token} here 0"));
    assert!(run(cluster, "lock a:b --no-wait -- true").one_error(5).contains("is held by n1"));
    assert!(run(cluster, "lock a:b --wait-max 100ms -- true").one_error(5).contains("is held by n1"));
    run(cluster, "lock a:b --no-wait --store other -- true").ok();
    let fenced = json!({"when": [{"lock": "a:b", "token": token.to_string()}], "then": [{"put": "k", "value": "v"}]});
    let fenced_codes = || {
        let append = run(cluster, &format!("append x --expect-held a:b:{token}"));
        [append.code, run_with_input(cluster, "kv txn", fenced.to_string()).code]
    };
    assert_eq!(fenced_codes(), [0, 0]);

    let start_waiter = |script| {
        let waiter = Program::start(&mut lock(cluster, &format!("a:b {LONG}"), script));
        wait_until("the waiter is in the queue", || (info(cluster, "a:b")["waiters"] == 1).then_some(()));
        waiter
    };
    let interrupted = start_waiter("touch never");
    interrupted.signal(Signal::INT);
    assert_eq!(interrupted.wait().code(), Some(130));
    wait_until("the waiter has left the queue", || (info(cluster, "a:b")["waiters"] == 0).then_some(()));

    let successor = start_waiter("echo $QUORATE_FENCE > next-token");
    holder.signal(Signal::TERM);
    assert_eq!((holder.wait().code(), successor.wait().code()), (Some(9), Some(0)));
    assert!(line_in(cluster, "next-token").parse::<u64>().unwrap() > token && !cluster.path("never").exists());
    assert_eq!(fenced_codes(), [5, 5]);
}

fn signal_ends_processes_that_left_the_group(cluster: &Cluster) {
    let script = "timeout 1h sh -c 'echo $$ > outside; exec sleep 3600'; echo done";
    let holder = Program::start(&mut lock(cluster, &format!("outside {LONG}"), script));
    let pid = line_in(cluster, "outside");
    holder.signal(Signal::TERM);
    assert_eq!((holder.wait().code(), state(&pid)), (Some(143), None));
}

fn lock_outlives_the_process_group(cluster: &Cluster) {
    let script = "(until [ -e go ]; do sleep 0.05; done) & echo $$ > leader; exit 3";
    let holder = Program::start(&mut lock(cluster, &format!("group {LONG}"), script));
    let leader = line_in(cluster, "leader");
    wait_until("the shell has ended", || state(&leader).is_none().then_some(()));
    run(cluster, "lock group --no-wait -- true").one_error(5);
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!((holder.wait().code(), info(cluster, "group")), (Some(3), Value::Null));

    // The background process ignores SIGINT.
    let holder = Program::start(&mut lock(cluster, &format!("group {LONG}"), "sleep 300 & echo $! > sleeper; wait"));
    let sleeper = line_in(cluster, "sleeper");
    holder.signal(Signal::INT);
    assert_eq!((holder.wait().code(), state(&sleeper), info(cluster, "group")), (Some(130), None, Value::Null));
}

fn command_dies_with_the_lock_process(cluster: &Cluster) {
    // The script gets SIGUSR1 only from a `quorate lock` that has finished starting it.
    let script = "trap '' TERM HUP USR1; sleep 300 & a=$!; setsid sleep 300 & trap \"echo $$ $a $! > pids\" USR1; \
        echo > started; while :; do wait; done";
    let holder = Program::start(&mut lock(cluster, "killed", script));
    line_in(cluster, "started");
    holder.signal(Signal::USR1);
    let pids = line_in(cluster, "pids");
    holder.signal(Signal::KILL);
    wait_until("the command's processes have ended", || pids.split(' ').all(|pid| state(pid).is_none()).then_some(()));
}

fn lost_lock_terminates_the_process_group(cluster: &Cluster) {
    let script = "trap '' TERM; sleep 300 & trap 'echo > terminated' TERM; echo $! > stubborn; while :; do wait; done";
    let holder = Program::start(&mut lock(cluster, "lost --ttl 5s --timeout 3s --format json", script));
    let stubborn = line_in(cluster, "stubborn");
    cluster.pause("n1");
    wait_until("the command has ended", || state(&stubborn).is_none().then_some(()));
    cluster.signal("n1", "CONT");
    let output = holder.wait_with_output();
    let error: Value = serde_json::from_slice(&output.stderr).unwrap();
    assert_eq!((output.status.code(), &error["error"]["code"]), (Some(5), &json!("lock_lost")));
    assert!(cluster.path("terminated").exists(), "SIGTERM precedes SIGKILL");
}

#[test]
fn lock_supports_job_control_on_a_terminal() {
    if !Session::is_available() {
        return;
    }
    let cluster = Cluster::of(1);
    let mut session = Session::start(&cluster);
    let reader = r#"echo $$ > pid; echo "ready"=1; while read line && [ $line != end ]; do echo "got=$line"; done"#;
    fs::write(cluster.path("session/reader"), reader).unwrap();
    let locked = format!("\"$PROGRAM\" lock tty {LONG} -- sh reader");
    let start = |session: &mut Session, line: &str| {
        session.send(&format!("{line}\n"));
        session.expect("ready=1");
        session.send("first\n");
        session.expect("got=first");
    };

    // The command gets the terminal at once, or in a pipeline when it reads. A calling script gets it back.
    for line in [locked.clone(), format!("{locked} | cat")] {
        start(&mut session, &format!("sh -c '{line}; read line; echo after=$line'"));
        session.send("\x1a");
        session.expect("exit=");
        wait_until("the command is stopped", || (state(&session.read("pid")) == Some('T')).then_some(()));
        session.send("fg\nsecond\n");
        session.expect("got=second");
        session.send("end\nthird\n");
        session.expect("after=third");
        session.expect("exit=0;");
    }

    // Ctrl-C releases the lock, and also stops a calling script.
    start(&mut session, &format!("sh -c '{locked}; touch continued'"));
    session.send("\x03");
    session.expect("exit=130;");
    assert!(info(&cluster, "tty").is_null() && !cluster.path("session/continued").exists());

    // A command that was suspended until its lock expired does not run again.
    start(&mut session, "\"$PROGRAM\" lock tty --ttl 3s -- sh reader");
    session.send("\x1a");
    session.expect("exit=");
    wait_until("the lock has expired", || info(&cluster, "tty").is_null().then_some(()));
    session.send("fg\n");
    session.expect("is lost");
    session.expect("exit=5;");
    assert_eq!(state(&session.read("pid")), None);
}
