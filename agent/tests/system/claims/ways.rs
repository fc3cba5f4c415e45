//! The ways of asking an agent about the leader, the members and the services.

use super::subject::{REQUEST_TIMEOUT, Subject};
use crate::harness::cluster::wait_until;
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
use crate::harness::terminal::Session;
use crate::support::doctor_report::DOCTOR_TIMEOUT;
use quorate::client::{ClientError, Completeness, Listing, Member};
use serde_json::Value;
use std::sync::Mutex;

#[derive(Clone, Copy, Debug)]
pub(super) enum Question {
    Leader,
    Completeness,
    /// Like `Completeness`, for a way that does not distinguish incomplete from stale.
    IsComplete,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Leader(bool),
    List(Completeness),
    NotComplete,
    /// The agent was reported as unreachable.
    Nothing,
    /// Any other result, which is never right.
    Other(String),
}

pub(super) struct Way {
    pub(super) name: &'static str,
    pub(super) question: Question,
    /// Whether asking is cheap enough to be repeated until the agent has noticed a change.
    pub(super) is_polled: bool,
    pub(super) ask: Ask,
}

type Ask = fn(&OwnCluster, &Subject) -> Answer;

const fn polled(name: &'static str, question: Question, ask: Ask) -> Way {
    Way { name, question, is_polled: true, ask }
}

const fn once(name: &'static str, question: Question, ask: Ask) -> Way {
    Way { name, question, is_polled: false, ask }
}

pub(super) const WAYS: [Way; 24] = [
    polled("leader events", Question::Leader, |_, it| it.leader_events.borrow().clone()),
    polled("follow_services", Question::Completeness, |_, it| it.followed_services.borrow().clone()),
    once("Client::status", Question::Leader, |cluster, it| {
        of_result(cluster.block_on(it.client.status()), |status| Answer::Leader(status.leader.is_some()))
    }),
    once("Client::members", Question::Leader, |cluster, it| {
        let has_leader = |members: Vec<Member>| Answer::Leader(members.iter().any(|it| it.raft == "leader"));
        of_result(cluster.block_on(it.client.members()), has_leader)
    }),
    once("Client::member_listing", Question::Completeness, |cluster, it| {
        of_result(cluster.block_on(it.client.member_listing()), of_listing)
    }),
    once("Client::service_listing", Question::Completeness, |cluster, it| {
        of_result(cluster.block_on(it.client.service_listing(None)), of_listing)
    }),
    once("status", Question::Leader, |cluster, it| of_command(cluster, it, "status", |_, json| of_status(json))),
    once("doctor", Question::Leader, |cluster, it| {
        let report = json_of(&run(cluster, it, "doctor"));
        if report["agent"].is_null() { Answer::Nothing } else { Answer::Leader(!report["leader"].is_null()) }
    }),
    once("members --wait leader", Question::Leader, |cluster, it| {
        let output = run(cluster, it, "members --wait leader");
        match output.code {
            0 => Answer::Leader(true),
            124 if output.err.contains("leader is not true yet") => Answer::Leader(false),
            124 => Answer::Nothing,
            _ => Answer::Other(output.err),
        }
    }),
    once("members", Question::Completeness, |cluster, it| of_command(cluster, it, "members", of_printed_list)),
    once("members --wait left=0", Question::Completeness, |cluster, it| {
        let output = run(cluster, it, "members --wait left=0");
        if output.code == 124 { Answer::Nothing } else { of_printed_list(&output, &json_of(&output)) }
    }),
    once("services", Question::Completeness, |cluster, it| of_command(cluster, it, "services --all", of_printed_list)),
    once("services NAME", Question::Completeness, |cluster, it| match run(cluster, it, "services absent") {
        output if output.code == 8 => of_warnings(&output),
        output => of_failure(output),
    }),
    once("rtt NAME", Question::Completeness, |cluster, it| match run(cluster, it, "rtt absent") {
        output if output.code == 8 => of_warnings(&output),
        output => of_failure(output),
    }),
    once("top, leader", Question::Leader, |cluster, it| {
        of_top(cluster, it, |lines| Answer::Leader(!lines[0].contains("no leader")))
    }),
    once("top, lists", Question::Completeness, |cluster, it| {
        let mut words = ["incomplete", "stale"].into_iter();
        of_top(cluster, it, |lines| of_word(words.find(|word| lines.iter().any(|line| line.starts_with(word)))))
    }),
    once("GET /v1/status", Question::Leader, |_, it| of_route(it, "/v1/status", 200, of_status)),
    once("GET /v1/doctor", Question::Leader, |_, it| {
        of_route(it, "/v1/doctor", 200, |report| Answer::Leader(!report["leader"].is_null()))
    }),
    once("GET /v1/members", Question::Completeness, |_, it| of_route(it, "/v1/members", 200, of_list)),
    once("GET /v1/members?name=", Question::Completeness, |_, it| {
        of_route(it, "/v1/members?name=absent", 404, |problem| of_word(problem["completeness"].as_str()))
    }),
    once("GET /v1/services", Question::Completeness, |_, it| of_route(it, "/v1/services?all=true", 200, of_list)),
    once("GET /v1/services?name=", Question::Completeness, |_, it| {
        of_route(it, "/v1/services?name=absent", 404, |problem| of_word(problem["completeness"].as_str()))
    }),
    once("quorate_raft_has_leader", Question::Leader, |_, it| of_gauge(it, "quorate_raft_has_leader", Answer::Leader)),
    once("quorate_lists_complete", Question::IsComplete, |_, it| {
        let answer = |is_set| if is_set { Answer::List(Completeness::Complete) } else { Answer::NotComplete };
        of_gauge(it, "quorate_lists_complete", answer)
    }),
];

fn of_result<T>(result: Result<T, ClientError>, answer: impl FnOnce(T) -> Answer) -> Answer {
    result.map_or(Answer::Nothing, answer)
}

fn of_listing<T>(listing: Listing<T>) -> Answer {
    Answer::List(listing.completeness)
}

fn of_word(word: Option<&str>) -> Answer {
    match word {
        None => Answer::List(Completeness::Complete),
        Some("incomplete") => Answer::List(Completeness::Incomplete),
        Some("stale") => Answer::List(Completeness::Stale),
        Some(other) => Answer::Other(other.into()),
    }
}

fn of_status(status: &Value) -> Answer {
    let works = ["healthy", "degraded"].iter().any(|state| status["state"] == *state);
    match status["leader"].is_string() {
        true if works => Answer::Leader(true),
        false if !works && status["healthy"] == false && status["tolerates"] == 0 => Answer::Leader(false),
        _ => Answer::Other(status.to_string()),
    }
}

/// Reads the field of a list. A list that is not incomplete must have all its rows.
fn of_list(list: &Value) -> Answer {
    let rows = |name: &str| list[name].as_array().map(Vec::len);
    let has_all = rows("members") == Some(super::AGENTS) || rows("services") == Some(1);
    match of_word(list["completeness"].as_str()) {
        _ if list["warnings"][0]["code"] != list["completeness"] => Answer::Other(list.to_string()),
        Answer::List(Completeness::Complete | Completeness::Stale) if !has_all => {
            Answer::Other("rows are missing, and the list is not marked as incomplete".into())
        }
        answer => answer,
    }
}

fn of_warnings(output: &CommandOutput) -> Answer {
    let lines: Vec<Value> = output.err.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    of_word(lines.iter().filter_map(|line| line["warning"]["code"].as_str()).find(|code| *code != "unreachable"))
}

fn of_printed_list(output: &CommandOutput, list: &Value) -> Answer {
    match of_list(list) {
        answer @ Answer::List(_) if answer != of_warnings(output) => Answer::Other(format!("{list} {}", output.err)),
        answer => answer,
    }
}

fn run(cluster: &OwnCluster, subject: &Subject, line: &str) -> CommandOutput {
    let timeout = if line == "doctor" { DOCTOR_TIMEOUT.into() } else { format!("{}s", REQUEST_TIMEOUT.as_secs()) };
    let line = format!("{line} --format json --timeout {timeout}");
    cluster.run_via(&subject.name, &line.split(' ').collect::<Vec<_>>())
}

fn json_of(output: &CommandOutput) -> Value {
    serde_json::from_str(&output.out).unwrap_or_default()
}

fn of_failure(output: CommandOutput) -> Answer {
    if output.code == 3 && output.out.is_empty() { Answer::Nothing } else { Answer::Other(output.err) }
}

fn of_command(
    cluster: &OwnCluster,
    subject: &Subject,
    line: &str,
    answer: fn(&CommandOutput, &Value) -> Answer,
) -> Answer {
    let output = run(cluster, subject, line);
    if output.code == 0 { answer(&output, &output.json()) } else { of_failure(output) }
}

fn of_route(subject: &Subject, path: &str, status: u16, answer: fn(&Value) -> Answer) -> Answer {
    match subject.api.try_send("GET", path, &[], b"") {
        Ok(reply) if reply.status == status => answer(&reply.json()),
        Ok(reply) => Answer::Other(reply.text()),
        Err(_) => Answer::Nothing,
    }
}

fn of_gauge(subject: &Subject, name: &str, answer: fn(bool) -> Answer) -> Answer {
    let Ok(page) = subject.monitoring.try_send("GET", "/metrics", &[], b"") else { return Answer::Nothing };
    let value = page.text().lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok());
    value.map_or_else(|| Answer::Other("no such metric".into()), |value| answer(value > 0.0))
}

/// Reads the first screen of `top`.
fn of_top(cluster: &OwnCluster, subject: &Subject, answer: impl FnOnce(&[&str]) -> Answer) -> Answer {
    // The sessions of a cluster share one directory.
    static TERMINAL: Mutex<()> = Mutex::new(());
    let _terminal = TERMINAL.lock().unwrap();
    let mut session = Session::start(cluster);
    let program = cluster.command(&[]).get_program().display().to_string();
    let timeout = REQUEST_TIMEOUT.as_secs();
    let is_running = cluster.running().contains(&subject.name);
    let timeout = if is_running { format!("{timeout}s") } else { "100ms".into() };
    session.send(&format!("'{program}' top --agent {} --timeout {timeout}\n", subject.name));
    wait_until("top has drawn its screen or failed", || {
        let output = session.read("screen");
        (output.contains("EVENTS") || output.contains("exit=3;")).then_some(())
    });
    let screen = session.screen();
    session.send("q");
    if screen.contains("EVENTS") { answer(&screen.lines().collect::<Vec<_>>()) } else { Answer::Nothing }
}
