//! Checks the configuration keys and environment variables for the Kafka port, leases and spread reads.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::museum::kafka::advertised_addr;
use quorate_certs::Role;
use std::fs;
use std::net::TcpListener;

#[test]
fn config_keys_and_env_vars_take_effect() {
    let mut cluster = Cluster::new();
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [in_file, in_variable] = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
    let file = cluster.path("full.toml");
    fs::write(&file, include_str!("kafka.toml").replace("SILENT", &in_file.to_string())).unwrap();
    cluster.start("n1", &["--bootstrap", "--config", file.to_str().unwrap()]);
    let mut agent = cluster.agent_command("n2", "127.0.0.1:0", &["--join", &cluster.addr("n1").to_string()]);
    agent.env("QUORATE_KAFKA", "0").env("QUORATE_KAFKA_ADVERTISE", in_variable.to_string());
    cluster.spawn("n2", agent).unwrap();
    for (name, addr) in [("n1", in_file), ("n2", in_variable)] {
        assert_eq!(wait_until("the agent advertises its Kafka port", || advertised_addr(&cluster, name)), addr);
    }

    let admin = cluster.client_certs("admin", Role::Admin);
    for (line, variable, valid) in [
        ("consume reader -o start --until-end", "QUORATE_LEASE", "1h"),
        ("tail", "QUORATE_SPREAD", "true"),
        ("status", "QUORATE_READY", "true"),
    ] {
        let args: Vec<_> = line.split(' ').chain(["--timeout", "60s"]).collect();
        let run = |value| CommandOutput::run(cluster.command_via("n1", &admin, &args).env(variable, value));
        wait_until(&format!("`{line}` accepts {variable}"), || (run(valid).code == 0).then_some(()));
        assert_eq!(run("nonsense").code, 2, "`{line}` reads {variable}");
    }
}
