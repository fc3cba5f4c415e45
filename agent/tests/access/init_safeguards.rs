//! Tests the safeguards against a second cluster that `--init` creates by mistake.

use crate::cluster::{Cluster, wait_until};
use crate::own::OwnCluster;
use crate::said::CommandOutput;
use quorate::client::JoinTokenOptions;
use std::fs;
use std::net::UdpSocket;

const SEARCHING: &str = "looking for an existing cluster";

#[test]
fn init_is_refused_if_a_join_address_answers_and_the_advised_join_works() {
    let mut cluster = OwnCluster::of(1);
    let (outside, silent) = (Cluster::of(1), UdpSocket::bind("127.0.0.1:0").unwrap());
    let (addr, config) = (cluster.addrs(), cluster.path("config.toml"));
    fs::write(&config, format!("init = true\njoin = \"localhost:{}\"\n", cluster.addr("n1").port())).unwrap();
    let mut by_variables = cluster.agent("n2", &[]);
    by_variables.env("QUORATE_INIT", "true").env("QUORATE_JOIN", outside.addr("n1").to_string());
    let by_flags = cluster.agent("n2", &["--init", "--join", &format!("{},{addr}", silent.local_addr().unwrap())]);
    for command in [by_flags, by_variables, cluster.agent("n2", &["--config", config.to_str().unwrap()])] {
        assert_eq!(cluster.spawn("n2", command), Err(78));
        assert!(!cluster.data("n2").exists());
    }
    assert_eq!(cluster.log("n2").matches("would create a second cluster").count(), 3);
    cluster.wait_log("n2", &["remove --init", "token create agent", &format!("--join {addr}")]);
    assert!(cluster.status("n1").unwrap().healthy);
    cluster.add("n2", &[]);
    cluster.wait_group(1, 1);

    cluster.stop("n1");
    cluster.restart("n1", &["--init", "--join", &cluster.addr("n2").to_string()]);
    assert!(!cluster.log("n1").contains(SEARCHING));
}

#[test]
fn init_creates_the_cluster_after_silence_unless_it_is_interrupted() {
    let mut cluster = OwnCluster(Cluster::new());
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let args = ["--init", "--join", &silent.local_addr().unwrap().to_string()];
    let command = cluster.agent("n1", &args);
    cluster.spawn_without_waiting("n1", command);
    cluster.wait_log("n1", &[SEARCHING]);
    cluster.signal("n1", "INT");
    assert_eq!(cluster.wait_exit("n1"), 0);
    assert!(!cluster.data("n1").exists());

    cluster.launch("n1", |cluster| cluster.agent("n1", &args)).unwrap();
    cluster.wait_log("n1", &["no other agent has answered"]);
    cluster.log_in_admin();
}

#[test]
fn init_does_not_wait_for_its_own_address() {
    let mut cluster = OwnCluster(Cluster::new());
    let own = "127.0.0.1:9";
    cluster.launch("n1", |cluster| cluster.agent("n1", &["--init", "--advertise", own, "--join", own])).unwrap();
    assert!(!cluster.log("n1").contains("no other agent has answered"));
}
