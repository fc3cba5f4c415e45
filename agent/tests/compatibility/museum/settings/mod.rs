//! Checks that configuration files and environment variables written for the latest release still work.

mod access;
mod consul;
mod handlers;
mod kafka;
mod light;

use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use crate::museum::shape::lines;
use crate::museum::silent::UnresponsiveAddr;
use quorate::config::{Config, GossipProfile, LogFormat};
use quorate_certs::Role;
use serde_json::json;

/// The sample configuration of 0.1.5 has its settings as comments. Those that are not examples show the defaults.
#[test]
fn settings_in_comments_of_released_sample_config_are_the_defaults() {
    let sample = include_str!("config.toml");
    assert_eq!(Config::parse(sample, "config.toml"), Ok(Config::default()));
    let settings = sample.lines().filter_map(|line| line.strip_prefix('#'));
    let is_default = |line: &&str| line.starts_with(char::is_alphabetic) && !line.ends_with("# example");
    let defaults: Vec<&str> = settings.filter(is_default).collect();
    assert!(defaults.len() > 10, "{defaults:?}");
    assert_eq!(Config::parse(&defaults.join("\n"), "config.toml"), Ok(Config::default()));
}

/// Starts an agent with a file that sets the keys for addresses, Raft, the disk and logging.
#[test]
fn basic_config_keys_take_effect() {
    let mut cluster = Cluster::new();
    cluster.certs("n1");
    let silent = UnresponsiveAddr::new();
    let text = include_str!("full.toml").replace("DIR", cluster.path("").to_str().unwrap().trim_end_matches('/'));
    let text = text.replace("SILENT", &silent.addr());
    let config = Config::parse(&text, "full.toml").unwrap();
    let numbers = [config.heartbeat_ms, config.election_timeout_ms_min, config.election_timeout_ms_max];
    assert_eq!((numbers, config.voters_target, config.scrub_mib_per_second), ([60, 300, 700], 3, 16));
    assert_eq!((config.disk_reserve_bytes, config.profile), (1 << 20, GossipProfile::Local));
    assert_eq!((config.log_format, config.join.as_slice()), (LogFormat::Json, &[silent.addr()][..]));

    let file = cluster.path("full.toml");
    std::fs::write(&file, text).unwrap();
    let command = cluster.command(&["agent", "--config", file.to_str().unwrap()]);
    cluster.spawn("n1", command).unwrap();
    let status = cluster.wait_status("n1", "it leads", |status| status.leader.is_some());
    assert_eq!(status.record_bytes_max, 2048);
    let member = cluster.run_via("n1", &["members", "n1", "--format", "json"]).json()["members"][0].clone();
    assert_eq!((&member["name"], &member["tags"]), (&json!("n1"), &json!({"rack": "r1", "room": "7"})));
    assert!(cluster.log("n1").lines().all(|line| line.starts_with('{')), "{}", cluster.log("n1"));
}

/// Configures an agent and its clients only through environment variables, as containers and systemd units do.
#[test]
fn basic_environment_variables_take_effect() {
    let mut cluster = Cluster::new();
    let path = |name: &str| cluster.path(name).to_str().unwrap().to_owned();
    std::fs::write(path("empty.toml"), "").unwrap();
    let silent = UnresponsiveAddr::new();
    let certs = cluster.certs("n1").to_str().unwrap().to_owned();
    let mut agent = cluster.command(&["agent"]);
    agent.envs([
        ("QUORATE_CONFIG", path("empty.toml")),
        ("QUORATE_NAME", "n1".into()),
        ("QUORATE_DATA", cluster.data("n1").to_str().unwrap().to_owned()),
        ("QUORATE_CERTS", certs),
        ("QUORATE_BIND", "127.0.0.1:0".into()),
        ("QUORATE_ADVERTISE", silent.addr()),
        ("QUORATE_JOIN", silent.addr()),
        ("QUORATE_BOOTSTRAP", "true".into()),
        ("QUORATE_EXPECT", String::new()),
        ("QUORATE_TAG", "rack=r1".into()),
        ("QUORATE_DEV", "false".into()),
        ("QUORATE_LOG", "info".into()),
        ("QUORATE_LOG_FORMAT", "json".into()),
        ("QUORATE_PROFILE", "local".into()),
    ]);
    cluster.spawn("n1", agent).unwrap();
    cluster.wait_status("n1", "it leads", |status| status.leader.is_some());
    assert!(cluster.log("n1").lines().all(|line| line.starts_with('{')), "{}", cluster.log("n1"));

    let admin = cluster.client_certs("admin", Role::Admin).to_str().unwrap().to_owned();
    let addr = cluster.addr("n1").to_string();
    let run = |args: &[&str], variables: &[(&str, &str)]| {
        let mut command = cluster.command(args);
        command.env("QUORATE_ADDR", &addr).env("QUORATE_CERTS", &admin);
        command.env("QUORATE_FORMAT", "json").env("QUORATE_TIMEOUT", "30s").env("QUORATE_LOG", "error");
        CommandOutput::run(command.envs(variables.iter().copied()))
    };
    let variables = [
        ("QUORATE_STREAM", "orders"),
        ("QUORATE_KEY", "alice"),
        ("QUORATE_TYPE", "created"),
        ("QUORATE_HEADER", "a=1"),
        ("QUORATE_CORRELATION", "c-1"),
        ("QUORATE_BATCH", "1"),
    ];
    run(&["append", "first"], &variables).ok();
    run(&["append", "second"], &variables).ok();
    run(&["append", "elsewhere"], &[]).ok();
    let read = [
        ("QUORATE_OFFSET", "0"),
        ("QUORATE_NUMBER", "1"),
        ("QUORATE_STREAM", "orders"),
        ("QUORATE_KEY", "alice"),
        ("QUORATE_READ", "linear"),
        ("QUORATE_FOLLOW", "true"),
    ];
    let records = lines(run(&["tail"], &read).ok());
    assert_eq!(records.len(), 1);
    let record = &records[0];
    assert_eq!(
        [&record["value"], &record["stream"], &record["key"], &record["type"]],
        ["first", "orders", "alice", "created"]
    );
    assert_eq!((&record["headers"], &record["correlation_id"]), (&json!({"a": "1"}), &json!("c-1")));
    let members =
        run(&["members"], &[("QUORATE_STATE", "alive"), ("QUORATE_TAG", "rack=r1"), ("QUORATE_WAIT", "leader")]);
    assert_eq!(members.json()["members"][0]["name"], "n1");
    run(&["status"], &[("QUORATE_CHECK", "true")]).ok();
    let tags = run(&["tags"], &[("QUORATE_SET", "room=7")]).json();
    assert_eq!(tags["tags"], json!({"rack": "r1", "room": "7"}));
    assert_eq!(run(&["tags"], &[("QUORATE_DELETE", "room")]).json()["tags"], json!({"rack": "r1"}));
}
