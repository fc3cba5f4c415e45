//! Runs the table against one event, and compares what each row has reported with the state after healing.

use crate::harness::api::Api;
use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::machines;
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
use crate::harness::program::Program;
use crate::outcomes::proxy::{Event, Gate, Phase, Proxy, handshakes_only};
use crate::outcomes::row::{Granted, Row, route};
use crate::outcomes::rows::WAVES;
use crate::outcomes::state::{self, State};
use quorate::access::{Owner, OwnerRole};
use quorate::client::JoinTokenOptions;
use quorate::record::Record;
use quorate_certs::Identity;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

pub(crate) const VOTERS: [&str; 3] = ["n1", "n2", "n3"];
/// The long election timeout keeps the leader while many commands start at once.
pub(crate) const SETTINGS: &str =
    "voters_target = 3\nheartbeat_ms = 300\nelection_timeout_ms_min = 1000\nelection_timeout_ms_max = 1500\n";
/// How often a row is tried. On a loaded machine, the fault can miss its write.
const TRIES: u32 = 4;

/// What a row has reported.
struct Report {
    /// The exit code or the status, and the outcome.
    summary: String,
    message: String,
    says_unchanged: bool,
}

impl Report {
    fn new(is_success: bool, code: impl std::fmt::Display, error: &Value) -> Self {
        let outcome = error["outcome"].as_str().unwrap_or("");
        let says_unchanged = !is_success && outcome != "unknown";
        Self { summary: format!("{code} {outcome}"), message: error.to_string(), says_unchanged }
    }
}

type Call = Box<dyn FnOnce() -> Report + Send>;

pub(crate) fn run(event: Event) {
    let (mut cluster, mut wrong) = (start_cluster(), Vec::new());
    for wave in WAVES {
        let mut rows: Vec<(Row, String)> = prepare(&cluster, wave);
        let initial = read_state(&cluster);
        for tries in 1..=TRIES {
            if !rows.is_empty() {
                rows = run_wave(&mut cluster, event, (&rows, &initial), tries, &mut wrong);
            }
        }
        wrong.extend(rows.iter().map(|(row, _)| format!("{}: the fault has missed its write", row.call)));
    }
    assert!(wrong.is_empty(), "{event:?}:\n{}", wrong.join("\n"));
}

/// Starts three voters and four learners, of which `n6` and `n7` have failed. The log has records, pins and state machines.
fn start_cluster() -> OwnCluster {
    let mut cluster = OwnCluster(Cluster::new());
    let settings = cluster_settings(&cluster);
    std::fs::write(&settings, SETTINGS).unwrap();
    let settings = ["--config", settings.to_str().unwrap()];
    cluster.launch("n1", |cluster| cluster.agent("n1", &[&["--init"], &settings[..]].concat())).unwrap();
    cluster.log_in_admin();
    (2..=3).for_each(|n| cluster.add(&format!("n{n}"), &settings));
    cluster.wait_group(3, 0);
    (4..=7).for_each(|n| cluster.add(&format!("n{n}"), &settings));
    cluster.wait_group(3, 4);
    ["n6", "n7"].into_iter().for_each(|name| cluster.kill(name));
    let client = cluster.pinned_with_timeout("n1", WAIT_TIMEOUT);
    cluster.block_on(async {
        // The faults must not make the voters unfit for topics.
        client.autopilot_config(vec![("flaps_max".into(), "16".into())]).await.unwrap();
        client.append_once("first", &vec![Record::of("1"); 20]).await.unwrap();
        client.pin("kept", 5).await.unwrap();
        client.pin("removed", 6).await.unwrap();
    });
    ["snapshot", "accepted", "dropped"].into_iter().for_each(|name| drop(machines::open(&cluster, &client, name)));
    cluster.wait_member(&leader(&cluster), "n6 as failed", |all| {
        all.iter().any(|it| it.name == "n6" && it.state == "failed")
    });
    cluster
}

/// Waits for a leader that all voters follow.
pub(crate) fn leader(cluster: &OwnCluster) -> String {
    wait_until("the voters agree on a leader", || {
        let [first, rest @ ..] = VOTERS.map(|name| cluster.status(name).ok()?.leader);
        first.clone().filter(|_| rest.iter().all(|other| *other == first))
    })
}

fn read_state(cluster: &OwnCluster) -> State {
    wait_until("the state is read", || {
        let leader = cluster.pinned_with_timeout(&leader(cluster), Duration::from_secs(10));
        cluster.block_on(state::read(&leader)).inspect_err(|error| eprintln!("{error}")).ok()
    })
}

fn cluster_settings(cluster: &OwnCluster) -> PathBuf {
    cluster.path("settings.toml")
}

pub(crate) fn admin_certs(cluster: &OwnCluster) -> PathBuf {
    cluster.path("pki").join("admin")
}

fn command(cluster: &OwnCluster, addr: SocketAddr, call: &str) -> Command {
    let mut command = cluster.command(&["--format", "json", "--addr", &addr.to_string(), "--certs"]);
    command.arg(admin_certs(cluster)).args(call.split(' ')).env("QUORATE_TIMEOUT", "60s");
    command
}

/// Returns the agent that `call` concerns, if it concerns only one.
fn own_agent(cluster: &OwnCluster, call: &str) -> Option<SocketAddr> {
    match call.split(' ').next() {
        Some("leave") => Some(cluster.addr("n5")),
        Some("service") => Some(cluster.addr("n4")),
        _ => None,
    }
}

/// Starts `quorate console`, which serves the routes of the HTTP API through the agent at `addr`.
fn gateway(cluster: &OwnCluster, addr: SocketAddr) -> (Program, Api) {
    let mut console = Program::start(command(cluster, addr, "console --port 0").stdout(Stdio::piped()));
    let line = BufReader::new(console.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    let printed: Value = serde_json::from_str(&line).unwrap();
    let url = printed["url"].as_str().unwrap().trim_start_matches("http://");
    let (addr, token) = url.split_once("/console#token=").unwrap();
    (console, Api::new(addr.parse().unwrap(), Some(token)))
}

/// Runs the setup of `rows`, and returns each with the value of `{granted}`, or for `login` with its token.
fn prepare(cluster: &OwnCluster, rows: &[Row]) -> Vec<(Row, String)> {
    let addr = cluster.addr(&leader(cluster));
    let (_console, api) = gateway(cluster, addr);
    let prepare = |row: &Row| {
        let mut granted = Granted::default();
        for call in row.setup {
            let call = &call.replace('~', "").replace("{granted}", &granted.parameters);
            let Some((_, path)) = route(call) else {
                // The leader refuses a new topic while gossip still suspects a voter.
                let addr = own_agent(cluster, call).unwrap_or(addr);
                let run = || Some(CommandOutput::run(&mut command(cluster, addr, call))).filter(|it| it.code != 10);
                wait_until("the setup is not refused", run).ok();
                continue;
            };
            granted.update(&api.post(&format!("{path}&timeout=60s"), "").ok());
        }
        if row.call == "login" {
            granted.parameters = cluster.token(JoinTokenOptions::client(Owner::new("joined", OwnerRole::Read)));
        }
        (*row, granted.parameters)
    };
    rows.iter().map(prepare).collect()
}

/// Builds the call of a row through `addr`.
fn build(cluster: &OwnCluster, (row, granted): &(Row, String), addr: SocketAddr, tries: u32, follower: &str) -> Call {
    let (file, input) = (cluster.path("input"), row.input.replace('~', "").into_bytes());
    if row.call.contains("{file}") {
        std::fs::write(&file, &input).unwrap();
    }
    let call = row.call.replace("{granted}", granted).replace("{follower}", follower);
    let call = call.replace('~', "").replace("{wait}", "8s");
    if let Some((method, path)) = route(&call) {
        let (console, api) = gateway(cluster, addr);
        let (method, path) =
            (method.to_owned(), format!("{path}{}timeout=60s", if path.contains('?') { '&' } else { '?' }));
        return Box::new(move || {
            let (reply, _console) = (api.send(&method, &path, &[], &input), console);
            Report::new(reply.status == 200, reply.status, &reply.json())
        });
    }
    let mut command = command(cluster, addr, &call.replace("{file}", file.to_str().unwrap()));
    if call == "login" {
        // No proxy ends its retries.
        let timeout = &format!("{}s", 5 * tries);
        command = cluster.command(&["login", "--format", "json", "--timeout", timeout, "--addr", &addr.to_string()]);
        command.arg("--certs").arg(cluster.path("joined")).env("QUORATE_TOKEN", granted);
    }
    Box::new(move || {
        let output = CommandOutput::run_with_input(&mut command, &input);
        let last: Value =
            output.err.lines().last().and_then(|line| serde_json::from_str(line).ok()).unwrap_or_default();
        Report::new(output.code == 0, output.code, &last["error"])
    })
}

/// Runs `rows` against the event, adds the untrue reports to `wrong`, and returns the rows that the fault has missed.
fn run_wave(
    cluster: &mut OwnCluster,
    event: Event,
    (rows, initial): (&[(Row, String)], &State),
    tries: u32,
    wrong: &mut Vec<String>,
) -> Vec<(Row, String)> {
    let before = if tries == 1 { initial.clone() } else { read_state(cluster) };
    let leader = leader(cluster);
    let followers: Vec<&str> = VOTERS.into_iter().filter(|name| *name != leader).collect();
    let (admin, identity) =
        (Identity::load(&admin_certs(cluster)).unwrap(), Identity::load(&cluster.identity_dir("n1")));
    let gate = Arc::new(cluster.block_on(async { Gate::new(event, cluster.addr(&leader), &admin) }));
    let identity = Arc::new(identity.unwrap());
    let (mut proxies, mut calls) = (Vec::new(), Vec::new());
    for row in rows {
        let own = own_agent(cluster, row.0.call);
        let proxy = cluster.block_on(Proxy::start(gate.clone(), identity.clone(), row.0.write, own));
        let addr = match (row.0.call, event) {
            ("login", Event::ResponseLost) => cluster.block_on(handshakes_only(cluster.addr(&leader))),
            ("login", _) => cluster.addr(&leader),
            _ => proxy.addr,
        };
        calls.push(build(cluster, row, addr, tries, followers[0]));
        *proxy.phase.lock().unwrap() = if row.0.call == "login" { Phase::Arrived } else { Phase::Expected };
        proxies.push(proxy);
    }
    let start = |((row, _), call): (&(Row, String), Call)| {
        let (gate, waits) = (gate.clone(), row.call == "login");
        thread::spawn(move || {
            if waits {
                wait_until("the fault has begun", || gate.is_open().then_some(()));
            }
            call()
        })
    };
    let running: Vec<JoinHandle<Report>> = rows.iter().zip(calls).map(start).collect();
    if event.is_in_cluster() {
        let connection = cluster.block_on(gate.connect(None)).unwrap();
        let is_ready =
            |(proxy, row): (&Arc<Proxy>, &JoinHandle<Report>)| proxy.phase() >= Phase::Arrived || row.is_finished();
        wait_until("all writes have arrived", || proxies.iter().zip(&running).all(is_ready).then_some(()));
        followers.iter().for_each(|name| cluster.pause(name));
        cluster.block_on(gate.open(connection));
    }
    if event == Event::QuorumLost {
        cluster.wait_status(&leader, "it has stepped down", |status| status.leader.is_none());
        // A deposed leader holds appends until their deadline.
        proxies.iter().for_each(|proxy| cluster.block_on(proxy.disconnect()));
    }
    if event == Event::LeaderKilled {
        cluster.kill(&leader);
        *gate.agent.lock().unwrap() = cluster.addr(followers[0]);
        followers.iter().for_each(|name| cluster.signal(name, "CONT"));
        proxies.iter().for_each(|proxy| cluster.block_on(proxy.disconnect()));
    }
    let reports: Vec<Report> = running.into_iter().map(|row| row.join().unwrap()).collect();
    proxies.iter().cloned().for_each(|proxy| drop(cluster.spawn_task(async move { proxy.close().await })));
    match event {
        Event::QuorumLost => followers.iter().for_each(|name| cluster.signal(name, "CONT")),
        Event::LeaderKilled => {
            let settings = cluster_settings(cluster);
            cluster.restart(&leader, &["--config", settings.to_str().unwrap()]);
        }
        Event::ResponseLost | Event::LaterReadLost => {}
    }
    let (after, mut missed) = (read_state(cluster), Vec::new());
    for (((row, granted), report), proxy) in rows.iter().zip(reports).zip(proxies) {
        let phase = proxy.phase();
        let differs_from =
            |state: &State| row.changes.map_or(phase == Phase::Acknowledged, |it| state.get(it) != after.get(it));
        let has_changed = differs_from(&before);
        let acts_twice =
            ["event ", "POST /v1/events", "remove ", "transfer "].iter().any(|it| row.call.starts_with(it));
        if acts_twice && ["that is safe", "same Idempotency-Key"].iter().any(|it| report.message.contains(it)) {
            wrong.push(format!("{}: a repetition is not safe, but it reports {}", row.call, report.message));
        }
        // A consumer resumes from its position, so a failed read says nothing about its earlier writes.
        let resumes =
            row.call.starts_with("consume ") && event == Event::LaterReadLost && report.summary.ends_with("none");
        let is_untrue = has_changed && report.says_unchanged && !resumes;
        let result = if is_untrue {
            "UNTRUE"
        } else if has_changed {
            "changed"
        } else {
            "unchanged"
        };
        println!("| {event:?} | {} | {} | {result} |", row.call, report.summary);
        if is_untrue {
            wrong.push(format!(
                "{}: it has changed the state, but reports {} {}",
                row.call, report.summary, report.message
            ));
        } else if !differs_from(initial) && (phase == Phase::Expected || !event.is_in_cluster()) {
            // With a healthy cluster every row must show its change, or its check could not fail.
            println!("missed in {phase:?}: {}", report.message);
            missed.push((*row, granted.clone()));
        }
    }
    missed
}
