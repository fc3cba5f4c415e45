//! Checks the configuration keys and environment variables for handlers, services, idempotent appends and consumers.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::museum::shape::lines;
use quorate::config::Config;
use quorate_certs::Role;
use serde_json::json;
use std::fs;
use std::net::TcpListener;

#[test]
fn config_keys_and_env_vars_take_effect() {
    let mut cluster = Cluster::new();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let text = include_str!("handlers.toml").replace("DIR/", cluster.path("").to_str().unwrap());
    let text = text.replace("SILENT", &listener.local_addr().unwrap().to_string());
    let config = Config::parse(&text, "full.toml").unwrap();
    assert!(config.http.is_some() && config.dns.is_some());
    let (handler, service) = (&config.handler[0], &config.service[0]);
    assert_eq!([handler.timeout, service.every, service.timeout].map(|span| span.as_millis()), [30_000, 1_000, 900]);
    assert_eq!(service.failures, 3);
    let file = cluster.path("full.toml");
    fs::write(&file, text).unwrap();
    cluster.start("n1", &["--config", file.to_str().unwrap()]);

    let admin = cluster.client_certs("admin", Role::Admin);
    let run = |args: &[&str], variables: &[(&str, &str)]| {
        let mut command = cluster.command_via("n1", &admin, args);
        command.env("QUORATE_FORMAT", "json").env("QUORATE_TIMEOUT", "60s");
        CommandOutput::run(command.envs(variables.iter().copied()))
    };
    assert_eq!(run(&["status"], &[]).json()["feature_level_supported"], 13);
    wait_until("both services are listed, and the command of one has succeeded", || {
        let listed = run(&["services"], &[("QUORATE_ALL", "true")]).json();
        let [_, web] = listed["services"].as_array()?.as_slice() else { return None };
        (web["state"] == "healthy" && web["tags"] == json!({"role": "main"})).then_some(())
    });

    for deduped in [false, true] {
        assert_eq!(run(&["append", "one"], &[("QUORATE_ID", "order-1")]).json()["deduped"], deduped);
    }
    for condition in ["QUORATE_EXPECT_NEXT", "QUORATE_EXPECT_STREAM_NEXT"] {
        run(&["append", "late"], &[(condition, "7")]).json_error(5);
    }
    let consume = [("QUORATE_OFFSET", "start"), ("QUORATE_UNTIL_END", "true"), ("QUORATE_HOLD_BACK", "true")];
    assert_eq!(lines(run(&["consume", "mailer"], &consume).ok()).len(), 1);
    assert_eq!(run(&["consumer", "list"], &[]).json()["consumers"][0]["holds_back"], true);
    assert_eq!(run(&["log", "remember"], &[("QUORATE_IDS", "1h")]).json()["ids_s"], 3600);
    run(&["log", "keep", "--yes"], &[("QUORATE_RECORDS", "1000")]).ok();
    assert_eq!(run(&["log", "keep"], &[]).json()["records"], 1000);

    assert_eq!(run(&["event", "deploy", "v42"], &[("QUORATE_DURABLE", "true")]).json()["offset"], 1);
    wait_until("the handler gets the event as JSON", || {
        fs::read_to_string(cluster.path("handled")).ok().filter(|event| event.contains(r#""payload":"v42""#))
    });
}
