//! Tests that the command line, Rust and HTTP have the same rules for idempotency keys and for reads.

use crate::harness::api::{self, API, Api};
use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
use crate::topics::fixture::create_topic;
use quorate::client::{Client, ClientError, ReadLevel, TailFrom};
use quorate::record::Record;
use quorate_certs::Identity;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

const TOPIC: &str = "topic";
/// The timeout of the requests that cannot succeed.
const SHORT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Interface {
    CommandLine,
    Rust,
    Http,
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Stored,
    Repeated,
    Conflict,
    Unavailable,
}

/// One interface on one log. It has streams and idempotency keys of its own.
struct Row {
    interface: Interface,
    topic: Option<&'static str>,
    name: String,
}

struct Trial {
    cluster: OwnCluster,
    token: String,
    /// For each agent, a client with its certificate.
    clients: BTreeMap<&'static str, Client>,
    timeout: Duration,
}

impl Trial {
    fn command(&self, row: &Row, agent: &str, line: &str) -> CommandOutput {
        let topic = row.topic.map(|topic| format!(" --topic {topic}")).unwrap_or_default();
        let line = format!("--agent {agent} --format json --timeout {}s {line}{topic}", self.timeout.as_secs());
        self.cluster.run(&Vec::from_iter(line.split(' ')))
    }

    fn path(&self, row: &Row, query: &str) -> String {
        let topic = row.topic.map(|topic| format!("&topic={topic}")).unwrap_or_default();
        format!("/v1/records?timeout={}s&{query}{topic}", self.timeout.as_secs())
    }

    fn append(&self, row: &Row, agent: &str, [id, stream, key, value]: [&str; 4]) -> Outcome {
        let (id, stream) = (format!("{}-{id}", row.name), format!("{}-{stream}", row.name));
        let acknowledged = |is_repeated| if is_repeated { Outcome::Repeated } else { Outcome::Stored };
        match row.interface {
            Interface::CommandLine => {
                let output =
                    self.command(row, agent, &format!("append {value} --id {id} --stream {stream} --key {key}"));
                match output.code {
                    5 => Outcome::Conflict,
                    6 | 7 => Outcome::Unavailable,
                    _ => acknowledged(output.json()["deduped"] == true),
                }
            }
            Interface::Rust => {
                let client = self.clients[agent].with_timeout(self.timeout);
                let records = [Record { stream, key: key.into(), ..Record::of(value.to_owned()) }];
                let appended = self.cluster.block_on(async {
                    match row.topic {
                        Some(topic) => client.topic(topic).await?.of_key(key).append_once(&id, &records).await,
                        None => client.append_once(&id, &records).await,
                    }
                });
                match appended {
                    Ok(appended) => acknowledged(appended.deduped),
                    Err(ClientError::Conflict { .. }) => Outcome::Conflict,
                    Err(error) if error.is_temporary() || matches!(error, ClientError::Unknown { .. }) => {
                        Outcome::Unavailable
                    }
                    Err(error) => panic!("{}: {error:?}", row.name),
                }
            }
            Interface::Http => {
                let (api, path) = (Api::at(&self.cluster, agent, &self.token), format!("stream={stream}&key={key}"));
                let reply = api.send("POST", &self.path(row, &path), &[("Idempotency-Key", &id)], value.as_bytes());
                match reply.status {
                    422 => Outcome::Conflict,
                    503 | 504 => Outcome::Unavailable,
                    _ => acknowledged(reply.ok()["deduped"] == true),
                }
            }
        }
    }

    /// Returns the values of a stream at `n1`, or the text of the error. The level is the default unless `is_committed`.
    fn read(&self, row: &Row, stream: &str, is_committed: bool) -> Result<Vec<String>, String> {
        let stream = format!("{}-{stream}", row.name);
        let value = |record: &Value| record["value"].as_str().unwrap().to_owned();
        match row.interface {
            Interface::CommandLine => {
                let level = if is_committed { " --read committed" } else { "" };
                let [tail, export] = ["tail", "export -"].map(|command| {
                    let output = self.command(row, "n1", &format!("{command} --stream {stream}{level}"));
                    let values = output.out.lines().map(|line| value(&serde_json::from_str(line).unwrap()));
                    if output.code == 0 { Ok(values.collect()) } else { Err(output.err) }
                });
                assert_eq!(
                    tail.as_ref().map_err(|it| it.contains("--read committed")),
                    export.as_ref().map_err(|_| true)
                );
                export
            }
            Interface::Rust => {
                let client = self.clients["n1"].with_timeout(self.timeout);
                let read = if is_committed { ReadLevel::Committed } else { TailFrom::default().read };
                let from = TailFrom { stream: Some(stream), read, ..TailFrom::default() };
                let values = self.cluster.block_on(async {
                    let mut items = Vec::new();
                    if let Some(topic) = row.topic {
                        let mut tail = client.topic(topic).await?.tail(from)?;
                        while let Some(item) = tail.next().await {
                            items.push(item.map_err(|error| error.cause)?);
                        }
                    } else {
                        let mut tail = client.tail(from);
                        while let Some(item) = tail.next().await {
                            items.push(item?);
                        }
                    }
                    Ok(items.iter().map(|it| String::from_utf8_lossy(&it.stored.record.value).into_owned()).collect())
                });
                values.map_err(|error: ClientError| error.to_string())
            }
            Interface::Http => {
                let query = format!("stream={stream}{}", if is_committed { "&read=committed" } else { "" });
                let reply = Api::at(&self.cluster, "n1", &self.token).get(&self.path(row, &query));
                let values = || reply.json()["records"].as_array().unwrap().iter().map(value).collect();
                if reply.status == 200 { Ok(values()) } else { Err(reply.text()) }
            }
        }
    }
}

#[test]
fn idempotency_keys_and_reads_follow_one_rule_in_each_interface() {
    let cluster = api::cluster_of(3);
    create_topic(&cluster, TOPIC, 2);
    let topic = cluster.block_on(cluster.client("n1").topic(TOPIC)).unwrap();
    // Each shard has its own idempotency keys.
    let is_beside = |key: &String| topic.of_key(key).shard_number() == topic.of_key("ann").shard_number();
    let other_key = (0..).map(|n| format!("key{n}")).find(is_beside).unwrap();
    let borrowing = |agent| (agent, cluster.client_as(agent, Identity::load(&cluster.identity_dir(agent)).unwrap()));
    let (clients, token) = (["n1", "n2"].map(borrowing).into(), api::token(&cluster, "app", &["--role", "append"]));
    let mut trial = Trial { cluster, token, clients, timeout: WAIT_TIMEOUT };
    let rows = [Interface::CommandLine, Interface::Rust, Interface::Http].map(|interface| {
        [None, Some(TOPIC)].map(|topic| Row {
            interface,
            topic,
            name: format!("{interface:?}-{}", topic.unwrap_or("main")),
        })
    });
    let rows = rows.as_flattened();

    for row in rows {
        // A token is one client, whichever agent it uses.
        let other_value = if row.interface == Interface::Http { Outcome::Repeated } else { Outcome::Conflict };
        for (agent, append, expected) in [
            ("n1", ["1", "orders", "ann", "first"], Outcome::Stored),
            ("n1", ["1", "orders", "ann", "first"], Outcome::Repeated),
            ("n1", ["1", "orders", "ann", "changed"], Outcome::Repeated),
            ("n1", ["1", "invoices", "ann", "first"], Outcome::Conflict),
            ("n1", ["1", "orders", &other_key, "first"], Outcome::Conflict),
            ("n2", ["1", "orders", "ann", "first"], Outcome::Repeated),
            ("n2", ["1", "orders", "ann", "changed"], other_value),
            ("n2", ["1", "invoices", "ann", "first"], Outcome::Conflict),
            ("n2", ["2", "orders", "ann", "second"], Outcome::Stored),
        ] {
            assert_eq!(trial.append(row, agent, append), expected, "{}: {append:?} at {agent}", row.name);
        }
        assert_eq!(trial.read(row, "orders", false).unwrap(), ["first", "second"], "{}", row.name);
        assert_eq!(trial.read(row, "invoices", false), Ok(Vec::new()), "{}", row.name);
    }

    ["n2", "n3"].iter().for_each(|agent| trial.cluster.kill(agent));
    trial.timeout = SHORT;
    for row in rows {
        assert_eq!(trial.append(row, "n1", ["3", "orders", "ann", "third"]), Outcome::Unavailable, "{}", row.name);
        let error = trial.read(row, "orders", false).expect_err(&row.name);
        assert!(error.to_lowercase().contains("committed"), "{}: {error}", row.name);
        let stale = wait_until("the agent serves what it has", || trial.read(row, "orders", true).ok());
        assert_eq!(stale, ["first", "second"], "{}", row.name);
    }

    ["n2", "n3"].iter().for_each(|agent| trial.cluster.restart(agent, &API));
    trial.cluster.wait_group(3, 0);
    trial.timeout = WAIT_TIMEOUT;
    for row in rows {
        let retried = trial.append(row, "n2", ["3", "orders", "ann", "third"]);
        assert!([Outcome::Stored, Outcome::Repeated].contains(&retried), "{}: {retried:?}", row.name);
        assert_eq!(trial.read(row, "orders", false).unwrap(), ["first", "second", "third"], "{}", row.name);
    }
}

#[test]
fn keys_and_imports_from_before_the_shared_scope_are_recognised() {
    let mut cluster = Cluster::of_with(1, &["--feature-level-max", "13"]);
    let file = cluster.path("input");
    std::fs::write(&file, "{\"value\":1}\n{\"value\":2}\n").unwrap();
    let write_all = |cluster: &Cluster| {
        cluster.run(&["append", "order", "--id", "order-1"]).ok();
        cluster.run(&["kv", "put", "key", "value", "--id", "put-1"]).ok();
        cluster.run(&["import", file.to_str().unwrap()]).ok();
        CommandOutput::run_with_input(&mut cluster.command(&["append", "-", "--id", "lines"]), b"a\nb\n").ok();
        cluster.block_on(cluster.pinned("n1").barrier()).unwrap()
    };
    assert_eq!(write_all(&cluster), 6);
    cluster.stop("n1");
    cluster.restart("n1", &[]);
    wait_until("the level has risen", || {
        cluster.block_on(cluster.pinned("n1").autopilot_state()).ok().filter(|state| state.level >= 14)
    });
    assert_eq!(write_all(&cluster), 6);
}
