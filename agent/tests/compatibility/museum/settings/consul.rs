//! Checks the configuration keys and environment variables for the Consul port, DNS and the details of services.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use quorate::config::Config;
use serde_json::Value;
use std::fs;
use std::net::TcpListener;

#[test]
fn config_keys_and_env_vars_take_effect() {
    let mut cluster = Cluster::new();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let [file, token_file] = ["full.toml", "token"].map(|name| cluster.path(name));
    let text = include_str!("consul.toml").replace("SILENT", &silent.local_addr().unwrap().to_string());
    let text = text.replace("TOKEN_FILE", token_file.to_str().unwrap());
    let config = Config::parse(&text, "full.toml").unwrap();
    assert_eq!((config.dns_domain.as_deref(), config.consul_token_file), (Some("consul"), Some(token_file)));
    fs::write(&file, text).unwrap();
    cluster.start("n1", &["--bootstrap", "--config", file.to_str().unwrap()]);
    cluster.wait_log("n1", &["the Consul port is served"]);

    let ask = |[command, argument]: [&str; 2]| {
        let output = cluster.run_via("n1", &[command, argument, "--format", "json"]);
        serde_json::from_str::<Value>(&output.out).ok()
    };
    wait_until("Kafka's setting applies", || ask(["kafka", "config"]).filter(|it| it.to_string().contains("\"own\"")));
    let service = wait_until("the service is listed", || ask(["services", "--all"])?["services"].get(0).cloned());
    assert_eq!([&service["id"], &service["labels"][0], &service["meta"]["version"]], ["orders-1", "primary", "17"]);
    let check = &service["checks"][0];
    assert_eq!([&check["name"], &check["notes"], &check["state"]], ["Backup", "nightly", "passing"]);

    let validation = || {
        let mut agent = cluster.command(&["agent", "--check", "--init", "--name", "n2", "--data"]);
        // A token file is refused unless this address is on loopback.
        agent.arg(cluster.data("n2")).env("QUORATE_CONSUL", "0.0.0.0:0");
        agent
    };
    CommandOutput::run(&mut validation()).ok();
    for variable in ["QUORATE_DNS_DOMAIN", "QUORATE_KAFKA_TOPICS", "QUORATE_CONSUL", "QUORATE_CONSUL_TOKEN_FILE"] {
        assert_ne!(CommandOutput::run(validation().env(variable, "not valid")).code, 0, "the agent reads {variable}");
    }
}
