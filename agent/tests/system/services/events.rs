//! Tests events, queries, event handlers and facts (gossiped key-value pairs) between real agents.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use quorate::client::{Client, ConnectOptions};
use quorate::events::Event;
use quorate_certs::{Identity, Role};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Arc;

fn lines(file: &Path) -> Vec<String> {
    fs::read_to_string(file).unwrap_or_default().lines().map(str::to_owned).collect()
}

/// A long-running command whose stdout is read line by line. It is killed on drop.
struct RunningCommand {
    child: Child,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl RunningCommand {
    fn start(cluster: &Cluster, at: &str, args: &[&str]) -> Self {
        let admin = cluster.client_certs("admin", Role::Admin);
        let mut command = cluster.command_via(at, &admin, args);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        if args[0] == "watch" {
            // `watch` prints a line to stderr once it has subscribed. No event after that is missed.
            let mut output = String::new();
            BufReader::new(child.stderr.take().unwrap()).read_line(&mut output).unwrap();
            assert!(output.starts_with("watching"), "{output}");
        }
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines }
    }

    #[track_caller]
    fn line(&mut self) -> String {
        self.lines.next().expect("it goes on").unwrap()
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// An event reaches every agent's handlers and every watcher exactly once and in order, even if a handler is slow.
/// Member failures and joins are reported too.
#[test]
fn event_runs_handlers_on_all_members_once_and_in_order() {
    let mut cluster = Cluster::new();
    let seen = |cluster: &Cluster, name: &str| cluster.path(&format!("seen-{name}"));
    let handler = |cluster: &Cluster, name: &str| {
        let file = seen(cluster, name);
        format!(
            "user:deploy=read it; echo \"$SERF_EVENT $SERF_SELF_NAME $QUORATE_USER_EVENT $it\" >> {}",
            file.display()
        )
    };
    cluster.start("n1", &["--bootstrap", "--event-handler", &handler(&cluster, "n1")]);
    let seed = cluster.addr("n1").to_string();
    for name in ["n2", "n3"] {
        cluster.start(name, &["--join", &seed, "--event-handler", &handler(&cluster, name)]);
    }
    for name in ["n1", "n2", "n3"] {
        cluster.wait_member(name, "all as alive", |all| all.len() == 3 && all.iter().all(|m| m.state == "alive"));
    }
    let mut watch = RunningCommand::start(&cluster, "n3", &["watch", "--type", "user:deploy,member"]);
    for n in 0..10 {
        let at = ["n1", "n2", "n3"][n % 3];
        cluster.run_via(at, &["event", "deploy", &format!("v{n}")]).ok();
        cluster.run_via(at, &["event", "other"]).ok();
    }
    for n in 0..10 {
        assert!(watch.line().ends_with(&format!("user  deploy  v{n}")));
    }
    for name in ["n1", "n2", "n3"] {
        let expected: Vec<String> = (0..10).map(|n| format!("user {name} deploy v{n}")).collect();
        wait_until("the handlers have run", || Some(()).filter(|()| lines(&seen(&cluster, name)).len() >= 10));
        assert_eq!(lines(&seen(&cluster, name)), expected);
    }
    cluster.kill("n2");
    let failed = watch.line();
    assert!(failed.contains("member-failed  n2"), "{failed}");
    cluster.restart("n2", &[]);
    assert!(watch.line().contains("member-join  n2"));
    // The restarted agent does not receive events from before its restart.
    cluster.wait_member("n2", "all as alive", |all| all.iter().all(|m| m.state == "alive"));
    cluster.run_via("n1", &["event", "deploy", "last"]).ok();
    assert!(watch.line().ends_with("user  deploy  last"));
    let sent = cluster.run_via("n1", &["event", "deploy", "--format", "json"]).json();
    assert!(sent["ltime"].as_u64().is_some_and(|ltime| ltime > 20), "{sent}");
}

/// Members respond to a query with their handler's output, and members without a handler are listed. Queries require
/// the admin role.
#[test]
fn query_returns_handler_output_of_matching_members() {
    let mut cluster = Cluster::new();
    let load = "query:load=read it; echo \"$it $SERF_SELF_NAME\"; echo \"to the log\" >&2";
    cluster.start("n1", &["--bootstrap", "--event-handler", load, "--tag", "role=web-1"]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed, "--event-handler", load, "--tag", "role=db"]);
    cluster.start("n3", &["--join", &seed]);
    cluster.wait_member("n1", "all as alive", |all| all.len() == 3 && all.iter().all(|m| m.state == "alive"));
    let output = cluster.run_via("n1", &["query", "load", "of", "--format", "json"]);
    let mut objects: Vec<Value> = output.ok().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let end = objects.pop().unwrap();
    assert_eq!(
        (&end["answered"], &end["silent"], &end["unhandled"]),
        (&2.into(), &Value::Array(vec![]), &vec!["n3"].into())
    );
    let mut responses: Vec<_> = objects.iter().map(|o| (o["from"].clone(), o["payload"].clone())).collect();
    responses.sort_by_key(|(from, _)| from.to_string());
    assert_eq!(responses, [("n1".into(), "of n1\n".into()), ("n2".into(), "of n2\n".into())]);
    wait_until("stderr is in the log", || Some(()).filter(|()| cluster.log("n2").contains("to the log")));

    assert_eq!(cluster.run_via("n3", &["query", "load", "x", "--match", "role=web.*"]).ok(), "n1  x n1\n");
    assert_eq!(cluster.run_via("n3", &["query", "load", "x", "--member", "n2"]).ok(), "n2  x n2\n");
    assert!(cluster.run_via("n3", &["query", "load", "--member", "nobody"]).one_error(8).contains("nobody"));
    assert!(cluster.run_via("n3", &["query", "load", "--match", "role=none"]).one_error(8).contains("--match"));
    let appender = cluster.client_certs("appender", Role::Append);
    for args in [&["event", "a", "--durable"][..], &["append", "x", "--stream", "quorate/events"]] {
        assert!(
            cluster.run_via_as("n1", &appender, args).one_error(4).contains("the role admin is needed"),
            "{args:?}"
        );
    }
    cluster.run_via_as("n1", &appender, &["append", "x", "--stream", "orders", "--timeout", "30s"]).ok();
    let large = "x".repeat(65_537);
    let reader = cluster.client_certs("reader", Role::Read);
    for args in [&["event", "a"][..], &["query", "a"], &["monitor"]] {
        assert!(cluster.run_via_as("n1", &reader, args).one_error(4).contains("the role admin is needed"), "{args:?}");
    }
    assert!(cluster.run_via("n1", &["event", "a", &large]).one_error(2).contains("at most 65536 bytes"));
    assert!(cluster.run_via("n1", &["event", ""]).one_error(2).contains("no name"));
}

/// The gossiped key-value facts reach every agent, need no quorum and survive a restart. Reading them needs the `read`
/// role, and writing them needs the `append` role.
#[test]
fn gossiped_facts_need_no_quorum_and_survive_restart() {
    let mut cluster = Cluster::of(3);
    cluster.run_via("n1", &["facts", "set", "limits/rate", "100"]).ok();
    let reader = cluster.client_certs("reader", Role::Read);
    for name in ["n1", "n2", "n3"] {
        let output = || cluster.run_via_as(name, &reader, &["facts"]).ok().to_owned();
        wait_until("all know it", || Some(()).filter(|()| output() == "limits/rate  100  n1\n"));
    }
    assert!(cluster.run_via_as("n1", &reader, &["facts", "set", "a", "b"]).one_error(4).contains("append"));
    assert!(cluster.run_via("n1", &["facts", "delete", "never-was"]).one_error(8).contains("never-was"));
    cluster.kill("n2");
    cluster.kill("n3");
    cluster.run_via("n1", &["facts", "set", "limits/rate", "50"]).ok();
    cluster.kill("n1");
    cluster.restart("n1", &[]);
    let output = wait_until("n1 answers", || {
        Some(cluster.run_via("n1", &["facts", "--format", "json"])).filter(|s| s.code == 0)
    });
    assert_eq!(
        output.json()["facts"],
        serde_json::json!([{ "key": "limits/rate", "values": ["50"], "writers": ["n1"], "conflict": false }])
    );
    cluster.restart("n3", &[]);
    wait_until("the others learn of it", || Some(()).filter(|()| cluster.run_via("n3", &["facts"]).out.contains("50")));
}

#[test]
fn write_of_a_fact_extends_a_large_file_and_replaces_a_missing_one() {
    let mut cluster = Cluster::of(1);
    let (client, path) = (cluster.client("n1"), cluster.data("n1").join("facts.json"));
    let write = |key: &str, value: &str| {
        cluster.block_on(client.write_fact(key, Some(value))).unwrap();
        fs::read(&path).unwrap()
    };
    write("large", &"x".repeat(20_000));
    wait_until("the feature level allows appending", || {
        let before = write("small", "1");
        write("small", "2").starts_with(&before).then_some(())
    });
    fs::remove_file(&path).unwrap();
    let replaced = write("small", "3");
    assert!(write("small", "4").starts_with(&replaced));
    cluster.kill("n1");
    cluster.restart("n1", &[]);
    let facts = wait_until("n1 answers", || cluster.block_on(cluster.client("n1").shared_facts()).ok());
    let values: Vec<_> = facts.iter().map(|(_, fact)| fact.value().unwrap()).collect();
    assert_eq!(values, [&"x".repeat(20_000), "4"]);
}

/// Sending a line to a monitor must not cause another one.
#[test]
fn monitor_at_level_trace_omits_the_packets_that_carry_its_lines() {
    let cluster = Cluster::of(1);
    let mut monitor = RunningCommand::start(&cluster, "n1", &["monitor", "--level", "trace"]);
    let reader = std::thread::spawn(move || {
        // The packet of the first marker would be traced before the second.
        let mut markers = 0;
        while markers < 2 {
            let line = monitor.line();
            assert!(!line.contains("TRACE quinn"), "{line}");
            markers += usize::from(line.contains("SIGHUP"));
        }
    });
    wait_until("the monitor has shown two reloads", || {
        cluster.signal("n1", "HUP");
        reader.is_finished().then_some(())
    });
    reader.join().unwrap();
}

/// `monitor` streams an agent's log lines, even those more verbose than the agent's own log level. `reachability` and
/// `rtt` measure the network paths between agents.
#[test]
fn monitor_command_streams_logs_and_reachability_command_probes_all_agent_pairs() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap", "--log", "error"]);
    let mut monitor = RunningCommand::start(&cluster, "n1", &["monitor", "--level", "info", "--format", "json"]);
    let seed = cluster.addr("n1").to_string();
    // `monitor` does not signal when it has subscribed, so add members until it reports one.
    let reader_thread = std::thread::spawn(move || {
        loop {
            let line: Value = serde_json::from_str(&monitor.line()).unwrap();
            if line["message"].as_str().is_some_and(|text| text.contains("is alive")) {
                return line;
            }
        }
    });
    let mut count = 1;
    while !reader_thread.is_finished() && count < 6 {
        count += 1;
        cluster.start(&format!("n{count}"), &["--join", &seed]);
        cluster.wait_member("n1", "all as alive", |all| all.len() == count && all.iter().all(|m| m.state == "alive"));
    }
    let line = reader_thread.join().unwrap();
    assert_eq!((&line["v"], &line["level"]), (&1.into(), &"INFO".into()));
    assert_eq!(cluster.log("n1"), "", "its own log is as it was");

    let paths = || cluster.run_via("n1", &["reachability", "--format", "json"]).json()["paths"].clone();
    wait_until("all reach all", || {
        let paths = paths();
        let paths = paths.as_array().unwrap();
        let is_good = |path: &Value| path["datagrams"] == true && path["large"] == true && path["streams"] == true;
        Some(()).filter(|()| paths.len() == count * (count - 1) && paths.iter().all(is_good))
    });
    let rtt = cluster.run_via("n1", &["rtt", "n2", "n1", "--format", "json"]).json();
    assert!(rtt["rtt_ms"].as_f64().is_some_and(|ms| ms > 0.0) && rtt["measured"] == true, "{rtt}");
}

/// Durable events (those stored in the log) and stream records reach every agent's handlers in order, even on an agent
/// that was down when they were appended.
#[test]
fn durable_events_are_delivered_after_agent_restarts() {
    let mut cluster = Cluster::new();
    let seen = |cluster: &Cluster, name: &str| cluster.path(&format!("seen-{name}"));
    let handlers = |cluster: &Cluster, name: &str| {
        let file = seen(cluster, name);
        let line = format!(
            "read it; echo \"$QUORATE_EVENT $QUORATE_USER_EVENT$QUORATE_RECORD_KEY $it\" >> {}",
            file.display()
        );
        [format!("user={line}"), format!("record:orders={line}")]
    };
    for name in ["n1", "n2", "n3"] {
        let [user, record] = handlers(&cluster, name);
        let first = cluster.running().first().map(|first| cluster.addr(first).to_string());
        let join_args = first.as_ref().map_or(vec!["--bootstrap"], |seed| vec!["--join", seed]);
        cluster.start(name, &[&join_args[..], &["--event-handler", &user, "--event-handler", &record]].concat());
    }
    cluster.wait_group(3, 0);
    let mut expected = Vec::new();
    let mut send = |cluster: &Cluster, n: usize| {
        let offset = cluster
            .run_via("n1", &["event", "billed", &n.to_string(), "--durable", "--timeout", "30s"])
            .ok()
            .to_owned();
        assert!(offset.trim().parse::<u64>().is_ok(), "{offset}");
        cluster.run_via("n1", &["append", &n.to_string(), "--stream", "orders", "--key", "k", "--timeout", "30s"]).ok();
        cluster.run_via("n1", &["append", "of no interest", "--timeout", "30s"]).ok();
        expected.extend([format!("user billed {n}"), format!("record k {n}")]);
        expected.clone()
    };
    let all_have = |cluster: &Cluster, names: &[&str], expected: &[String]| {
        for name in names {
            wait_until("its handlers have run", || {
                Some(()).filter(|()| lines(&seen(cluster, name)).len() >= expected.len())
            });
            assert_eq!(lines(&seen(cluster, name)), expected, "{name}");
        }
    };
    (0..3).for_each(|n| drop(send(&cluster, n)));
    let before = send(&cluster, 3);
    all_have(&cluster, &["n1", "n2", "n3"], &before);
    cluster.stop("n3");
    let after = send(&cluster, 4);
    all_have(&cluster, &["n1", "n2"], &after);
    let [user, record] = handlers(&cluster, "n3");
    cluster.restart("n3", &["--event-handler", &user, "--event-handler", &record]);
    all_have(&cluster, &["n3"], &after);
}

/// A burst of thousands of events reaches every agent exactly once and in order, and no member is falsely marked
/// failed.
#[test]
fn event_flood_loses_no_events_and_causes_no_false_failures() {
    const EVENTS: usize = 3_000;
    const AGENTS: usize = 5;
    let cluster = Cluster::of(AGENTS);
    let admin = Arc::new(Identity::load(&cluster.client_certs("admin", Role::Admin)).unwrap());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let names = cluster.running();
    runtime.block_on(async {
        let client = |name: &String| {
            let options = ConnectOptions::new([cluster.addr(name).to_string()], admin.clone()).pinned();
            Client::new(options.timeout(WAIT_TIMEOUT)).unwrap()
        };
        let mut watches = Vec::new();
        for name in &names {
            watches.push(client(name).watch(&["user", "member-failed"]).await.unwrap());
        }
        let sender = client(&names[0]);
        let sending = tokio::spawn(async move {
            for n in 0..EVENTS {
                sender.event(&n.to_string(), b"x", false).await.unwrap();
            }
        });
        for (name, watch) in names.iter().zip(&mut watches) {
            for n in 0..EVENTS {
                match tokio::time::timeout(WAIT_TIMEOUT, watch.next()).await {
                    Ok(Some(Ok(Event::User(event)))) => assert_eq!(event.name, n.to_string(), "{name}"),
                    other => panic!("{name} at event {n}: {other:?}"),
                }
            }
        }
        sending.await.unwrap();
    });
    for name in &names {
        assert!(!cluster.log(name).contains("has failed"), "{name}: {}", cluster.log(name));
    }
}
