//! The load during a rolling upgrade: appends and tails through the command lines of both versions, and their outcomes.

use crate::harness::cluster::wait_until;
use crate::harness::output::CommandOutput;
use crate::museum::programs::Program;
use crate::museum::shape::lines;
use quorate::history::{self, Append, History, Kind, Outcome, Replica, Span, Verdict};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Interval between the lines written to `append -`.
const LINE_INTERVAL: Duration = Duration::from_millis(5);

/// The addresses that commands are sent to: all agents except the one being replaced.
#[derive(Clone, Default)]
pub(super) struct AgentAddrs(Arc<Mutex<Vec<String>>>);

impl AgentAddrs {
    pub(super) fn add(&self, addr: String) {
        self.0.lock().unwrap().push(addr);
    }

    pub(super) fn remove(&self, addr: &str) {
        self.0.lock().unwrap().retain(|other| other != addr);
    }

    fn nth(&self, n: usize) -> String {
        let endpoints = self.0.lock().unwrap();
        endpoints[n % endpoints.len()].clone()
    }
}

/// Each appended value, with the outcome that its client saw.
type Outcomes = Vec<(String, Outcome)>;

pub(super) struct Load {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Outcomes>>,
    followers: Vec<Follower>,
}

impl Load {
    /// Starts three clients per binary: one appends single values, one streams lines, and one follows the log.
    pub(super) fn by(programs: [&Program; 2], endpoints: &AgentAddrs) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut clients = Vec::new();
        for program in programs {
            for client in [single_values, streams_of_lines] {
                let (program, endpoints, stop) = (program.clone(), endpoints.clone(), Arc::clone(&stop));
                clients.push(thread::spawn(move || client(&program, &endpoints, &stop)));
            }
        }
        let followers: Vec<_> =
            programs.iter().enumerate().map(|(n, program)| Follower::of(program, &endpoints.nth(n))).collect();
        // A tail that has not begun fails if its agent restarts and has no leader yet.
        wait_until("both tails have begun", || {
            followers.iter().all(|it| it.next.load(Ordering::Relaxed) > 0).then_some(())
        });
        Self { stop, clients, followers }
    }

    /// Stops the load and asserts that the outcomes agree with `log`, which returns all records as `tail --format json`
    /// prints them.
    #[track_caller]
    pub(super) fn end(self, log: impl FnOnce() -> Vec<Value>) -> Verdict {
        self.stop.store(true, Ordering::Relaxed);
        let outcomes: Outcomes = self.clients.into_iter().flat_map(|client| client.join().unwrap()).collect();
        let log = log();
        for follower in self.followers {
            follower.end(log.len() as u64);
        }
        let verdict = check(&outcomes, &log);
        assert!(verdict.is_good(), "{verdict:#?}");
        verdict
    }
}

fn check(outcomes: &Outcomes, log: &[Value]) -> Verdict {
    // Commands report no times, so all appends count as concurrent.
    let span = Span { asked: Duration::ZERO, ended: Duration::ZERO };
    let append = |(value, outcome): &(String, Outcome)| Append { values: vec![value.clone()], span, outcome: *outcome };
    let history = History { appends: outcomes.iter().map(append).collect(), is_closed: false, ..History::default() };
    let appended: BTreeSet<&str> = outcomes.iter().map(|(value, _)| value.as_str()).collect();
    // The values of other writers may repeat, so their offsets represent them.
    let values = (0_u64..).zip(log).map(|(offset, record)| {
        assert_eq!(record["offset"], offset);
        let value = record["value"].as_str().filter(|value| appended.contains(value));
        value.map_or_else(|| offset.to_string(), str::to_owned)
    });
    history::check(&history, &[Replica { name: "the log".into(), values: values.collect(), digest: 0 }])
}

/// Returns the outcome that a line of `append --format json` reports.
fn acknowledged(line: &Value) -> Outcome {
    Outcome::Acked(line["first"].as_u64().unwrap())
}

/// Appends one value at a time, each with a separate process, as a shell script would.
fn single_values(program: &Program, endpoints: &AgentAddrs, stop: &AtomicBool) -> Outcomes {
    let mut outcomes = Vec::new();
    for n in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let value = format!("{} value {n}", program.label);
        let args = ["append", &value, "--stream", "values", "--format", "json", "--timeout", "30s"];
        let output = CommandOutput::run(&mut program.command(&endpoints.nth(n), &args));
        let outcome = match output.code {
            0 => acknowledged(&output.json()),
            7 => Outcome::Unknown,
            _ => Outcome::NotApplied,
        };
        if output.code != 0 {
            println!("{value}: exit code {}: {}", output.code, output.err.trim_end());
        }
        outcomes.push((value, outcome));
    }
    outcomes
}

/// Streams lines into `append -`. If the process exits early, a new one continues with new lines.
fn streams_of_lines(program: &Program, endpoints: &AgentAddrs, stop: &AtomicBool) -> Outcomes {
    let mut outcomes = Vec::new();
    for session in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let args = ["append", "-", "--stream", "lines", "--format", "json", "--timeout", "30s"];
        let mut child = program.command(&endpoints.nth(session), &args);
        let mut child = child.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        let (out, err) = (text_of(child.stdout.take()), text_of(child.stderr.take()));
        let mut written = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let line = format!("{} line {session}/{}", program.label, written.len());
            if writeln!(stdin, "{line}").is_err() {
                break;
            }
            written.push(line);
            thread::sleep(LINE_INTERVAL);
        }
        drop(stdin);
        let code = child.wait().unwrap().code();
        let (out, err) = (out.join().unwrap(), err.join().unwrap());
        if code != Some(0) {
            println!("{} lines {session}: exit code {code:?}: {}", program.label, err.trim_end());
        }
        // Acknowledgements are printed in line order, and stop at the first unacknowledged line.
        let acks = lines(&out);
        assert!(code != Some(0) || acks.len() == written.len(), "exit code 0: every line is acknowledged");
        let outcome = |n: usize| acks.get(n).map_or(Outcome::Unknown, acknowledged);
        outcomes.extend(written.into_iter().enumerate().map(|(n, line)| (line, outcome(n))));
    }
    outcomes
}

fn text_of(stream: Option<impl Read + Send + 'static>) -> JoinHandle<String> {
    let mut stream = stream.unwrap();
    thread::spawn(move || {
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        text
    })
}

/// Runs `tail -f` from the start of the log, and checks that it sees every offset exactly once while agents restart.
struct Follower {
    label: &'static str,
    child: Child,
    next: Arc<AtomicU64>,
    reader: JoinHandle<()>,
}

impl Follower {
    fn of(program: &Program, addr: &str) -> Self {
        let mut command = program.command(addr, &["tail", "-f", "--format", "json"]);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let out = BufReader::new(child.stdout.take().unwrap());
        let next = Arc::new(AtomicU64::new(0));
        let (seen, label) = (Arc::clone(&next), program.label);
        let reader = thread::spawn(move || {
            for line in out.lines() {
                // The last line may be truncated when the process is killed.
                let Ok(record) = serde_json::from_str::<Value>(&line.unwrap()) else { break };
                assert_eq!(
                    record["offset"],
                    seen.load(Ordering::Relaxed),
                    "{label} tail: neither a gap nor a repetition"
                );
                seen.fetch_add(1, Ordering::Relaxed);
            }
        });
        Self { label, child, next, reader }
    }

    /// Waits until the tail has seen every offset before `end`, then stops it.
    #[track_caller]
    fn end(mut self, end: u64) {
        wait_until(&format!("the {} tail has seen {end} records", self.label), || {
            assert!(!self.reader.is_finished(), "the {} tail ended: {:?}", self.label, self.child.try_wait());
            (self.next.load(Ordering::Relaxed) >= end).then_some(())
        });
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        self.reader.join().unwrap();
    }
}

/// Tests the check of the load: it must report values that are lost, misplaced, duplicated, or in the log despite a
/// refusal.
#[test]
fn upgrade_load_stats_count_lost_and_duplicated_values() {
    let log: Vec<Value> =
        ["a", "b", "b", "c"].iter().zip(0..).map(|(v, n)| serde_json::json!({"offset": n, "value": v})).collect();
    let of = |value: &str, outcome| Vec::from_iter(check(&vec![(value.to_owned(), outcome)], &log).by_kind);
    assert_eq!(of("a", Outcome::Acked(0)), []);
    assert_eq!(of("a", Outcome::Acked(3)), [(Kind::Moved, 1)]);
    assert_eq!(of("d", Outcome::Acked(4)), [(Kind::Lost, 1)]);
    assert_eq!(of("b", Outcome::Unknown), [(Kind::Doubled, 1)]);
    assert_eq!(of("c", Outcome::NotApplied), [(Kind::FailedButThere, 1)]);
    assert_eq!(of("d", Outcome::NotApplied), []);
}
