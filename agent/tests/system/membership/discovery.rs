//! Tests agents that discover each other through one shared DNS name, or through link-local addresses only.
#![cfg(target_os = "linux")]

use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use crate::support::network::Network;
use quorate_certs::Role;
use std::fs;

/// Returns the hosts file of `machine`. In that file, `all.example` resolves first to the address of `machine` and then
/// to the addresses of `others`.
fn hosts(machine: u32, others: &[u32]) -> String {
    let all = std::iter::once(machine).chain(others.iter().copied().filter(|other| *other != machine));
    all.map(|n| format!("10.73.0.{n} all.example\n")).collect()
}

/// Forms a cluster from three machines that all join one DNS name, as with a Kubernetes headless service. If
/// `resolves_late`, the name includes the other machines only after startup.
fn form_cluster_by_dns_name(flags: impl Fn(u32) -> &'static [&'static str], resolves_late: bool) {
    let Some(network) = Network::new() else { return };
    let mut cluster = Cluster::new();
    let file = |machine: u32| cluster.path(&format!("hosts{machine}"));
    for machine in 1..=3 {
        let others: &[u32] = if resolves_late { &[] } else { &[1, 2, 3] };
        fs::write(file(machine), hosts(machine, others)).unwrap();
    }
    let files = [1, 2, 3].map(file);
    for (machine, file) in (1..).zip(&files) {
        let args = [&["--join", "all.example:7373"], flags(machine)].concat();
        network.start_with_hosts(&mut cluster, machine, file, &args);
    }
    if resolves_late {
        for name in ["n2", "n3"] {
            cluster.wait_log(name, &["no log yet", "all.example:7373"]);
        }
        for (machine, file) in (1..).zip(&files) {
            fs::write(file, hosts(machine, &[1, 2, 3])).unwrap();
        }
    }
    let output = network.run_on(&cluster, 1, &["members", "--wait", "voters=3", "--timeout", "50s"]);
    assert_eq!(output.code, 0, "{}", output.err);
}

#[test]
fn shared_dns_name_bootstraps_one_cluster() {
    form_cluster_by_dns_name(|_| &["--expect", "3"], false);
}

#[test]
fn shared_dns_name_populated_after_startup_bootstraps_one_cluster() {
    form_cluster_by_dns_name(|_| &["--expect", "3"], true);
}

#[test]
fn agents_find_bootstrap_agent_through_shared_dns_name() {
    form_cluster_by_dns_name(|machine| if machine == 1 { &["--bootstrap"] } else { &[] }, false);
}

#[test]
fn agents_find_bootstrap_agent_added_to_dns_name_after_startup() {
    form_cluster_by_dns_name(|machine| if machine == 1 { &["--bootstrap"] } else { &[] }, true);
}

/// The machines have only link-local addresses. The join address names the interface, and addresses learned through
/// gossip are reached over that same interface.
#[test]
fn cluster_forms_over_ipv6_link_local_addresses() {
    let Some(network) = Network::on_one_link() else { return };
    let mut cluster = Cluster::new();
    network.start_at(&mut cluster, 1, "[::]:7373", &["--bootstrap"]);
    for machine in 2..=3 {
        network.start_at(&mut cluster, machine, "[::]:7373", &["--join", "[fe80::1%eth0]:7373"]);
    }
    let output = network.run_on(&cluster, 1, &["members", "--wait", "voters=3", "--timeout", "50s"]);
    assert_eq!(output.code, 0, "{}", output.err);
    // `n2` and `n3` were given only the address of `n1`, but keep working together after it is killed.
    cluster.kill("n1");
    assert_eq!(network.run_on(&cluster, 2, &["members", "--wait", "n1=failed", "--timeout", "50s"]).code, 0);
    assert_eq!(network.run_on(&cluster, 2, &["append", "x", "--timeout", "50s"]).ok(), "0\n");
    // Commands can use a link-local address too, and an agent can bind to one exclusively.
    let admin = cluster.client_certs("admin", Role::Admin);
    let admin = admin.to_str().unwrap();
    let status = cluster.command(&["status", "--addr", "[fe80::2%eth0]:7373", "--certs", admin]);
    assert_eq!(CommandOutput::run(&mut network.on(3, &status)).code, 0);
    network.start_at(&mut cluster, 1, "[fe80::1%eth0]:7373", &[]);
    let output = network.run_on(&cluster, 2, &["members", "--wait", "n1=voter", "--timeout", "50s"]);
    assert_eq!(output.code, 0, "{}", output.err);
}
