//! Two counters that processes increment through the command line, while leaders are killed and lock holders are paused.
//!
//! `QUORATE_INCREMENTS` sets the number of increments of each worker.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::{MAX_LIFETIME, spawn_in_own_group};
use crate::harness::tested;
use quorate::client::Kv;
use quorate_certs::Role;
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsString;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// The number of workers for each counter. Each runs one command at a time.
const WORKERS: u64 = 10;
const INCREMENTS_PER_KILL: u64 = 8;
/// No worker begins its last increment before this many leaders were killed.
const KILLS_MIN: u64 = 2;

/// Runs under the lock. It prints its token after it has read the counter, and waits for a line before it writes. The
/// key `$1` records the increment, because `quorate lock` may end the script before it knows the result.
const UNDER_LOCK: &str = r#"
value=$("$0" kv get locked) || exit
echo "$QUORATE_FENCE"
read -r _
"$0" kv txn >/dev/null <<END
{"when": [{"lock": "counter", "token": $QUORATE_FENCE}],
 "then": [{"put": "locked", "value": "$((value + 1))"}, {"put": "$1", "value": "done"}]}
END
echo "$?"
"#;

/// Like [`wait_until`], with a timeout that allows for the turns of all other workers on a loaded machine.
#[track_caller]
fn wait_long<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(started.elapsed() < MAX_LIFETIME, "timed out waiting for: {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

/// What the workers share.
struct Workers {
    environment: Vec<(OsString, Option<OsString>)>,
    kv: Kv,
    runtime: Runtime,
    increments_each: u64,
    increments: AtomicU64,
    conflicts: AtomicU64,
    kills: AtomicU64,
    fenced_off: AtomicU64,
}

/// A `quorate lock` process that is killed on drop, also while it is paused.
struct Holder(Child);

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Workers {
    fn new(cluster: &Cluster, increments_each: u64) -> Self {
        let addrs: Vec<_> = cluster.running().iter().map(|name| cluster.addr(name).to_string()).collect();
        let mut template = cluster.command(&[]);
        template.env("QUORATE_ADDR", addrs.join(",")).env("QUORATE_TIMEOUT", "60s");
        template.env("QUORATE_CERTS", cluster.client_certs("worker", Role::Append));
        Self {
            environment: template.get_envs().map(|(key, value)| (key.into(), value.map(Into::into))).collect(),
            kv: cluster.client("n1").kv("default"),
            runtime: tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap(),
            increments_each,
            increments: 0.into(),
            conflicts: 0.into(),
            kills: 0.into(),
            fenced_off: 0.into(),
        }
    }

    fn command(&self, args: &[&str]) -> Command {
        // At equal priority, twenty workers on a small machine can starve the agents until they keep no leader.
        let mut command = Command::new("nice");
        command.args(["-n", "19", tested::program()]);
        for (key, value) in &self.environment {
            match value {
                Some(value) => command.env(key, value),
                None => command.env_remove(key),
            };
        }
        command.args(args);
        command
    }

    fn run(&self, args: &[&str]) -> CommandOutput {
        CommandOutput::run(&mut self.command(args))
    }

    /// Calls `increment` with each number below `increments_each`.
    fn work(&self, increment: impl Fn(u64)) {
        for n in 0..self.increments_each {
            if n + 1 == self.increments_each {
                wait_long("leaders were killed", || (self.kills.load(SeqCst) >= KILLS_MIN).then_some(()));
            }
            increment(n);
            self.increments.fetch_add(1, SeqCst);
        }
    }

    /// Retries only after a conflict. The total is too high if a put that was applied reports a conflict.
    fn increment_by_swap(&self) {
        loop {
            let found = self.run(&["kv", "get", "swapped", "--format", "json"]).json();
            let next = (found["value"].as_u64().unwrap() + 1).to_string();
            let put = self.run(&["kv", "put", "swapped", &next, "--cas", &found["revision"].to_string()]);
            if put.code != 5 {
                put.ok();
                return;
            }
            self.conflicts.fetch_add(1, SeqCst);
        }
    }

    /// Increments once. If `pauses` is set, one holder is first paused until its lock has expired.
    fn increment_under_lock(&self, marker: &str, pauses: bool) {
        if pauses {
            let code = wait_long("a paused holder has written", || self.hold(marker, true));
            assert_eq!(code, "5", "the transaction of a holder whose lock has expired must be refused");
            self.fenced_off.fetch_add(1, SeqCst);
        }
        wait_long("a holder has incremented the counter", || {
            let code = self.hold(marker, false);
            // The script was ended, or its lock has expired. Its transaction can commit until the lock has a new holder.
            if code.is_none_or(|code| code != "0") {
                wait_long("the lock is granted again", || {
                    (self.run(&["lock", "counter", "--", "true"]).code == 0).then_some(())
                });
            }
            wait_until("the marker is read", || self.runtime.block_on(self.kv.get(marker)).ok())
        });
    }

    /// Runs [`UNDER_LOCK`] once. Returns the exit code of its transaction, unless the script was ended before.
    fn hold(&self, marker: &str, pauses: bool) -> Option<String> {
        let mut command =
            self.command(&["lock", "counter", "--ttl", "5s", "--", "sh", "-c", UNDER_LOCK, tested::program(), marker]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut holder = Holder(spawn_in_own_group(&mut command));
        let (pid, mut stdin) = (Pid::from_child(&holder.0), holder.0.stdin.take().unwrap());
        let mut lines = BufReader::new(holder.0.stdout.take().unwrap()).lines().map(Result::unwrap);
        let token: u64 = lines.next()?.parse().unwrap();
        let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", pid.as_raw_nonzero()));
        let is_guard =
            |child: &&str| std::fs::read(format!("/proc/{child}/comm")).is_ok_and(|it| it == b"lease-guard\n");
        let guard = children
            .unwrap_or_default()
            .split_whitespace()
            .find(is_guard)
            .and_then(|it| Pid::from_raw(it.parse().ok()?));
        let signal_supervisor = |signal| guard.into_iter().chain([pid]).for_each(|pid| _ = kill_process(pid, signal));
        if pauses {
            // After a pause of the whole machine, the script may run before the guard does, with the value that it has read.
            signal_supervisor(Signal::STOP);
            wait_until("the lock of the paused holder has expired", || {
                let current = self.runtime.block_on(self.kv.holder("counter")).ok()?;
                current.is_none_or(|current| current.token > token).then_some(())
            });
        }
        let code = writeln!(stdin).ok().and_then(|()| lines.next());
        signal_supervisor(Signal::CONT);
        let status = holder.0.wait().unwrap();
        assert!(!(pauses && status.success()), "`quorate lock` must report that it has lost the lock");
        code
    }
}

#[test]
fn counters_are_exact_while_leaders_are_killed_and_holders_are_paused() {
    let increments_each = std::env::var("QUORATE_INCREMENTS").map_or(2, |n| n.parse().unwrap());
    assert!(increments_each >= 2, "QUORATE_INCREMENTS must be at least 2");
    let mut cluster = Cluster::of(3);
    let workers = &Workers::new(&cluster, increments_each);
    for counter in ["swapped", "locked"] {
        wait_until("the counter is created", || (workers.run(&["kv", "put", counter, "0"]).code == 0).then_some(()));
    }

    thread::scope(|scope| {
        let mut threads = Vec::new();
        for worker in 0..WORKERS {
            let under_lock = move |n: u64| {
                workers.increment_under_lock(&format!("done/{worker}/{n}"), (worker + n).is_multiple_of(WORKERS));
            };
            threads.push(scope.spawn(|| workers.work(|_| workers.increment_by_swap())));
            threads.push(scope.spawn(move || workers.work(under_lock)));
        }
        let mut due = INCREMENTS_PER_KILL;
        loop {
            let is_finished = wait_long("the counters advance", || {
                let is_finished = threads.iter().all(|thread| thread.is_finished());
                (is_finished || workers.increments.load(SeqCst) >= due).then_some(is_finished)
            });
            if is_finished {
                break;
            }
            let leader = cluster.leader();
            cluster.kill(&leader);
            workers.kills.fetch_add(1, SeqCst);
            cluster.leader_other_than(&leader);
            cluster.restart(&leader, &[]);
            cluster.wait_group(3, 0);
            // Workers may be waiting for the first kills, so those are due at fixed counts.
            let is_awaited = workers.kills.load(SeqCst) < KILLS_MIN;
            due = INCREMENTS_PER_KILL + if is_awaited { due } else { workers.increments.load(SeqCst) };
        }
    });

    let total = WORKERS * increments_each;
    for counter in ["swapped", "locked"] {
        assert_eq!(workers.run(&["kv", "get", counter]).ok().trim(), total.to_string(), "{counter}");
    }
    let [kills, fenced_off, conflicts] =
        [&workers.kills, &workers.fenced_off, &workers.conflicts].map(|n| n.load(SeqCst));
    println!(
        "figure: two counters at {total}; {kills} leaders killed, {fenced_off} holders fenced off, {conflicts} conflicts"
    );
    assert!(kills >= KILLS_MIN && fenced_off == increments_each && conflicts > 0);
}
