//! Tests the output that operators and their tools read: the JSON log, `monitor`, `doctor` right after a failure, and
//! the Kubernetes probes.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use crate::support::doctor_report::{DOCTOR_TIMEOUT, finding, json};
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use quorate_certs::Role;
use serde_json::Value;
use std::fs::{self, File};
use std::net::UdpSocket;
use std::time::Duration;

/// Characters that terminals interpret or hide: a zero-width joiner, a byte-order mark, a soft hyphen, DEL, CSI, and a
/// tag character above U+FFFF.
const HIDDEN: &str = "\u{200d}\u{feff}\u{ad}\u{7f}\u{9b}\u{e0041}";

/// Parses each line as JSON, and asserts that none contains an unescaped character from `HIDDEN`.
#[track_caller]
fn objects(log: &str) -> Vec<Value> {
    assert!(!log.contains(|c| HIDDEN.contains(c)), "{log:?}");
    log.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))).collect()
}

#[test]
fn every_line_of_json_log_is_valid_json() {
    let mut cluster = Cluster::new();
    let data = cluster.path(&format!("data{HIDDEN}"));
    let mut command = cluster.command(&["agent", "--dev", "--name", "d", "--bind", "127.0.0.1:0"]);
    command.args(["--log-format", "json", "--event-handler", "user=cat >&2", "--data"]).arg(&data);
    cluster.spawn("d", command).unwrap();
    cluster.run(&["event", "note", &format!("from {HIDDEN} to the end")]).ok();
    cluster.wait_log("d", &["to the end"]);
    cluster.stop("d");
    let lines = objects(&cluster.log("d"));
    assert!(lines.iter().any(|line| line["message"].as_str().unwrap().contains("to the end")), "{lines:?}");

    let last_line = |args: &[&str], code: i32| {
        let output = CommandOutput::run(cluster.command(&["agent"]).args(args));
        let last = objects(&output.err).pop().unwrap();
        assert!(output.code == code && last["exit"] == code && last["level"] == "ERROR", "{last}");
        last
    };
    let missing = cluster.path(&format!("missing{HIDDEN}"));
    last_line(&["--log-format", "json", "--config", missing.to_str().unwrap()], 78);
    let config = cluster.path("config.toml");
    fs::write(&config, "log_format = \"json\"\n").unwrap();
    last_line(&["--config", config.to_str().unwrap(), "--bootstrap", "--expect", "3"], 2);
    last_line(&["--config", config.to_str().unwrap(), "--bnid"], 2);
    last_line(&["--bind", HIDDEN, "--log-format=JSON"], 2);
    let other = CommandOutput::run(cluster.command(&["certs", "issue", "agent"]).env("QUORATE_LOG_FORMAT", "json"));
    assert!(other.code == 2 && other.err.starts_with("error: "), "{}", other.err);
}

#[test]
fn monitor_command_prints_same_lines_as_agent_log_and_omits_dns_queries() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap", "--dns", "127.0.0.1:0", "--event-handler", "user=cat >&2"]);
    let announced = cluster.wait_log("n1", &["DNS", "127.0.0.1:"]);
    let port: String = announced.split("127.0.0.1:").nth(1).unwrap().chars().take_while(char::is_ascii_digit).collect();
    let output = cluster.path("monitor");
    let mut command = cluster.command_via("n1", &cluster.client_certs("admin", Role::Admin), &["monitor"]);
    let _monitor = Program::start(command.stdout(File::create(&output).unwrap()));
    // `monitor` does not signal when it has subscribed, so repeat the event until it appears.
    let shown_until = |marker: &str| {
        wait_until("the monitor shows the output of the handler", || {
            cluster.run_via("n1", &["event", "note", marker]).ok();
            fs::read_to_string(&output).ok().filter(|shown| shown.contains(marker) && shown.ends_with('\n'))
        })
    };
    shown_until("before the query");

    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii("web.service.quorate.").unwrap(), RecordType::A));
    // The DNS server logs a query only after responding. Send two, so that any log line for the first has been written
    // when the second response arrives.
    for _ in 0..2 {
        wait_until("DNS answers", || {
            socket.send_to(&query.to_vec().unwrap(), format!("127.0.0.1:{port}")).unwrap();
            socket.recv(&mut [0; 512]).ok()
        });
    }
    for line in shown_until("after the query").lines() {
        let (_time, text) = line.split_once(' ').unwrap();
        cluster.wait_log("n1", &[text]);
    }
}

/// The first `doctor` run after a voter is killed must already report that voter, even before gossip or the connection
/// has detected the failure.
#[test]
fn doctor_reports_voter_immediately_after_it_is_killed() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let victim = cluster.other_than(&leader);
    cluster.kill(&victim);
    let output = cluster.run_via(&leader, &["doctor", "--format", "json", "--timeout", DOCTOR_TIMEOUT]);
    let report = json(&output);
    assert!(output.code != 0 && !report["state"][1].as_str().unwrap().ends_with("reaches 3"), "{report}");
    // On a loaded machine, the other follower may also be reported as unresponsive.
    let about_victim = |finding: &Value| finding["evidence"].as_str().unwrap().contains(&format!("{victim} at "));
    assert!(report["findings"].as_array().unwrap().iter().any(about_victim), "{report}");
    assert!(finding(&report, "E0131").or(finding(&report, "E0130")).is_some(), "{report}");
}

#[test]
fn manual_matches_probes_in_kubernetes_manifest() {
    let (manifest, page) =
        (include_str!("../../../../examples/kubernetes.yaml"), include_str!("../../../../docs/deploy.md"));
    for probe in ["startup", "liveness", "readiness"] {
        let (_, rest) = manifest.split_once(&format!("{probe}Probe:")).unwrap();
        let command = rest.split(['[', ']']).nth(1).unwrap().replace(',', "").replace('=', " ");
        assert!(page.contains(&format!("| {probe} | `{command}` |")), "{probe}: {command}");
    }
}
