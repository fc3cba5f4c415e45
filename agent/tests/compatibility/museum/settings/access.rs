//! Checks the configuration keys and environment variables for tokens, the HTTP API, stores and HTTPS checks.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use quorate::config::Config;
use std::fs;
use std::net::TcpListener;
use std::time::Duration;

#[test]
fn config_keys_and_env_vars_take_effect() {
    let mut cluster = Cluster::new();
    fs::copy(cluster.certs("other").join("ca.pem"), cluster.path("ca.pem")).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let text = include_str!("access.toml").replace("DIR/", cluster.path("").to_str().unwrap());
    let text = text.replace("SILENT", &listener.local_addr().unwrap().to_string());
    let config = Config::parse(&text, "full.toml").unwrap();
    assert_eq!((config.cert_ttl, config.shard_replicas_max), (Some(Duration::from_hours(3 * 24)), 1));
    assert!(config.handler[0].parallel);
    let others =
        Config::parse("token_file = \"token\"\napi = \"127.0.0.1:0\"\napi_certs = \"api\"", "other.toml").unwrap();
    assert!(others.token_file.is_some() && others.api_certs.is_some());

    fs::write(cluster.path("full.toml"), text).unwrap();
    let mut agent = cluster.command(&["agent", "--bind", "127.0.0.1:0", "--config"]);
    agent.arg(cluster.path("full.toml")).arg("--data").arg(cluster.data("n1"));
    cluster.spawn("n1", agent).unwrap();
    let run = |args: &str, variables: &[(&str, &str)]| {
        let mut command = cluster.command(&args.split(' ').collect::<Vec<_>>());
        CommandOutput::run(command.env("QUORATE_TIMEOUT", "60s").envs(variables.iter().copied()))
    };
    let token = wait_until("the cluster creates tokens", || {
        Some(run("token create client app --role append", &[])).filter(|created| created.code == 0)
    });
    let (addr, certs) = (cluster.addr("n1").to_string(), cluster.path("app"));
    let login = format!("login --addr {addr} --certs {}", certs.display());
    run(&login, &[("QUORATE_TOKEN", token.out.trim())]).ok();

    run("kv put colour blau", &[("QUORATE_STORE", "other")]).ok();
    assert_eq!(run("kv get colour --store other", &[]).ok(), "blau");
    run("service renew worker", &[]).ok();
    assert!(run("services --all", &[]).ok().contains("shop"));

    let preflight = ureq::options(crate::museum::http::url(&cluster, "n1", "API") + "/v1/status");
    let preflight =
        preflight.header("origin", "https://app.example.com").header("access-control-request-method", "GET");
    assert_eq!(preflight.call().unwrap().headers()["access-control-allow-origin"], "https://app.example.com");
}
