//! Tests the safeguards against a second cluster that `--init` creates by mistake.

use crate::access::commands::column;
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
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
fn same_init_command_on_several_machines_creates_no_cluster() {
    let mut cluster = OwnCluster(Cluster::new());
    let names = ["n1", "n2"];
    let addrs = names.map(|_| cluster.reserve_addr().to_string());
    for (name, addr) in names.iter().zip(&addrs) {
        let mut agent = cluster.command(&["agent", "--init", "--name", name, "--bind", addr]);
        agent.args(["--join", &addrs.join(",")]).arg("--data").arg(cluster.data(name));
        cluster.spawn_without_waiting(name, agent);
    }
    for name in names {
        assert_eq!(cluster.wait_exit(name), 78);
        assert!(cluster.log(name).contains("is starting with --init too"), "{}", cluster.log(name));
        assert!(!cluster.data(name).exists());
    }
}

#[test]
fn search_that_was_paused_finds_the_cluster_that_was_created_meanwhile() {
    let mut cluster = OwnCluster(Cluster::new());
    let addrs = [(); 2].map(|()| cluster.reserve_addr().to_string());
    for (name, addr) in ["n1", "n2"].into_iter().zip(&addrs) {
        let mut agent = cluster.command(&["agent", "--init", "--name", name, "--bind", addr]);
        agent.args(["--join", &addrs.join(",")]).arg("--data").arg(cluster.data(name));
        cluster.spawn_without_waiting(name, agent);
        cluster.wait_log(name, &[SEARCHING]);
        if name == "n1" {
            cluster.pause(name);
        }
    }
    cluster.wait_log("n2", &["listens on"]);
    cluster.signal("n1", "CONT");
    let outcome = cluster.wait_log("n1", &["second cluster"]);
    assert_eq!(cluster.wait_exit("n1"), 78, "{outcome}");
    assert!(!cluster.data("n1").exists());
}

#[test]
fn sole_member_is_unhealthy_while_its_join_address_is_another_cluster() {
    let other = OwnCluster::of(1);
    let mut cluster = OwnCluster::of(1);
    cluster.stop("n1");
    cluster.restart("n1", &["--join", &other.addrs()]);
    let check = |cluster: &OwnCluster| cluster.run(&["status", "--check", "--agent", "n1"]);
    let problem = format!("another cluster at {}", other.addrs());
    let failed = wait_until("the check names it", || Some(check(&cluster)).filter(|it| it.out.contains(&problem)));
    assert_eq!(failed.code, 9);
    cluster.add("n2", &[]);
    wait_until("a cluster of two is healthy", || (check(&cluster).code == 0).then_some(()));
}

#[test]
fn init_does_not_wait_for_its_own_address() {
    let mut cluster = OwnCluster(Cluster::new());
    let own = "127.0.0.1:9";
    cluster.launch("n1", |cluster| cluster.agent("n1", &["--init", "--advertise", own, "--join", own])).unwrap();
    assert!(!cluster.log("n1").contains("no other agent has answered"));
}

/// Restarts `n1` with `token`, and returns whether it reports the token as foreign.
fn is_foreign(cluster: &mut OwnCluster, token: &str) -> bool {
    cluster.restart_with("n1", |command| _ = command.env("QUORATE_TOKEN", token));
    let status =
        wait_until("n1 leads", || Some(cluster.retry_on("n1", &["status"])).filter(|status| status["leader"] == "n1"));
    let doctor = CommandOutput::run(&mut cluster.command(&["doctor", "--format", "json", "--timeout", "60s"]));
    let report: serde_json::Value = serde_json::from_str(&doctor.out).unwrap();
    let is_reported = column(&report["findings"], "code").contains(&"E0187");
    assert_eq!(status["problem_codes"].to_string().contains("E0187"), is_reported, "{status}");
    cluster.stop("n1");
    is_reported
}

#[test]
fn token_of_another_cluster_is_reported_and_an_own_token_never_is() {
    let foreign = OwnCluster::of(1).token(JoinTokenOptions::agent());
    let mut cluster = OwnCluster::of(1);
    let (own, log_id) = (cluster.token(JoinTokenOptions::agent()), cluster.status("n1").unwrap().log_id.unwrap());
    // The access table lists five authorities.
    for _ in 0..5 {
        cluster.retry_on("n1", &["ca", "rotate", "--yes"]);
    }
    let (backup, data) = (cluster.path("backup").display().to_string(), cluster.data("n1"));
    cluster.retry_on("n1", &["backup", &backup]);
    cluster.stop("n1");
    let check = |cluster: &mut OwnCluster| assert!(is_foreign(cluster, &foreign) && !is_foreign(cluster, &own));
    check(&mut cluster);

    fs::remove_file(data.join("ca.key")).unwrap();
    fs::remove_dir_all(cluster.identity_dir("n1")).unwrap();
    cluster.run(&["recover", "--data", data.to_str().unwrap(), "--confirm", &log_id]).ok();
    check(&mut cluster);

    fs::remove_dir_all(&data).unwrap();
    assert_eq!(cluster.restore(&backup, "n1", &[])["access"]["authority"], "new");
    check(&mut cluster);
}
