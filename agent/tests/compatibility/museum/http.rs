//! Checks that the HTTP API, the metrics and the Kafka port still have everything that the latest release had.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::museum::commands::{fixture_path, recording_path};
use crate::museum::kafka::{KAFKA, served_versions};
use crate::museum::programs::{Program, current_build, released};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;

/// Returns the URL that the agent has logged in a line with `words`.
pub(crate) fn url(cluster: &Cluster, name: &str, words: &str) -> String {
    let line = cluster.wait_log(name, &[words, "http://127.0.0.1:"]);
    let port = line.split_once("http://127.0.0.1:").unwrap().1.split(|c: char| !c.is_ascii_digit()).next().unwrap();
    format!("http://127.0.0.1:{port}")
}

/// Asserts that `surface` returns all lines of the fixture `file`, or records that fixture.
#[track_caller]
fn assert_nothing_removed(file: &str, surface: fn(&mut Cluster, &Program) -> BTreeSet<String>) {
    let mut cluster = Cluster::new();
    if let Some(path) = recording_path(file) {
        let program = released(&cluster).unwrap();
        let text: String = surface(&mut cluster, &program).into_iter().map(|line| line + "\n").collect();
        return fs::write(path, text).unwrap();
    }
    let program = current_build(&cluster);
    let current = surface(&mut cluster, &program);
    let released = fs::read_to_string(fixture_path(file)).unwrap();
    let removed: Vec<_> = released.lines().filter(|line| !current.contains(*line)).collect();
    assert_eq!(removed, [""; 0]);
    assert!(released.lines().count() > 50, "{released}");
}

/// Returns a line for each parameter and status of each route, and for each field and value of each schema.
fn routes(_: &mut Cluster, program: &Program) -> BTreeSet<String> {
    let output = CommandOutput::run(&mut program.bare_command(&["generate", "openapi"]));
    let document: Value = serde_json::from_str(output.ok()).unwrap();
    let mut all = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, route) in methods.as_object().unwrap() {
            let parameters = route["parameters"].as_array().into_iter().flatten();
            all.extend(parameters.map(|it| format!("{method} {path} {} {}", it["in"], it["name"]).replace('"', "")));
            let statuses = route["responses"].as_object().unwrap().keys();
            all.extend(statuses.map(|status| format!("{method} {path} {status}")));
        }
    }
    let schemas = &document["components"]["schemas"];
    for (name, schema) in schemas.as_object().unwrap() {
        collect_fields(name, schema, &mut all);
        // A variant may have a schema of its own.
        let variants = schema["oneOf"].as_array().into_iter().flatten().filter_map(|variant| variant["$ref"].as_str());
        variants.for_each(|path| collect_fields(name, &schemas[path.rsplit('/').next().unwrap()], &mut all));
    }
    all
}

fn collect_fields(at: &str, schema: &Value, all: &mut BTreeSet<String>) {
    let list = |key: &str| schema[key].as_array().into_iter().flatten();
    all.extend(list("enum").map(|value| format!("{at} ={value}")));
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        all.insert(format!("{at}.{name} {}", field["type"]));
        collect_fields(&format!("{at}.{name}"), field, all);
    }
    for part in list("allOf").chain(list("oneOf")).chain(schema.get("items")) {
        collect_fields(at, part, all);
    }
}

/// Returns the type and the label names of each metric of a leader that has a peer, keys, a consumer, a service and a
/// topic.
fn metrics(cluster: &mut Cluster, program: &Program) -> BTreeSet<String> {
    program.start(cluster, "n1", "127.0.0.1:0", &["--bootstrap", "--http", "127.0.0.1:0"]).unwrap();
    program.start(cluster, "n2", "127.0.0.1:0", &["--join", &cluster.addr("n1").to_string()]).unwrap();
    cluster.wait_group(1, 1);
    for command in [
        "kv put a b",
        "append x",
        "consume reader -o start -n 1",
        "append y",
        "service add web :9001 --ttl 1h",
        "topic create t --shards 1",
        "append x --topic t",
    ] {
        program.run(cluster, "n1", &command.split(' ').chain(["--timeout", "60s"]).collect::<Vec<_>>()).ok();
    }
    let url = url(cluster, "n1", "metrics") + "/metrics";
    let late = [
        "shard_bytes{",
        "kv_keys ",
        "services{",
        "peer_rtt_seconds{",
        "peer_lag_entries{",
        "consumer_lag_records{",
        "notices{",
    ];
    let text = wait_until("the periodic metrics are reported", || {
        let text = ureq::get(&url).call().unwrap().body_mut().read_to_string().unwrap();
        late.iter().all(|name| text.contains(&format!("\nquorate_{name}"))).then_some(text)
    });
    let mut all = BTreeSet::new();
    for line in text.lines() {
        all.extend(line.strip_prefix("# TYPE ").map(str::to_owned));
        if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            let labels = labels.split(',').filter_map(|label| label.split_once('='));
            all.extend(labels.map(|(label, _)| format!("{name}{{{label}}}")));
        }
    }
    // Only the leader of the shard reports the first, and only an agent with a problem the others.
    let transient = ["quorate_shard_tolerates", "quorate_problems", "quorate_shard_unavailable", "quorate_shard_move_"];
    all.retain(|line| !transient.iter().any(|name| line.starts_with(name)));
    all
}

#[test]
fn no_released_http_route_parameter_or_field_was_removed() {
    assert_nothing_removed("routes.txt", routes);
}

#[test]
fn no_released_metric_or_label_was_removed() {
    assert_nothing_removed("metrics.txt", metrics);
}

#[test]
fn no_released_version_of_a_kafka_request_was_removed() {
    assert_nothing_removed("kafka.txt", |cluster, program| {
        program.start(cluster, "n1", "127.0.0.1:0", &[&KAFKA[..], &["--bootstrap"]].concat()).unwrap();
        served_versions(cluster, "n1")
    });
}
