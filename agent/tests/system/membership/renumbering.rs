//! Tests agents whose machines or host names get other addresses while they run.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, wait_until, wait_within};
use crate::support::network::Network;
use quorate_certs::ApiCertificate;
use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

const MACHINES: [u32; 3] = [1, 2, 3];

/// Machines on one link, whose agents listen on all addresses. Machine N has the host name `mN.example`.
struct Lan {
    cluster: Cluster,
    network: Network,
    hosts: PathBuf,
}

impl Lan {
    /// Gives machine N the address 10.73.0.N.
    fn new() -> Option<Self> {
        let network = Network::on_one_link()?;
        let cluster = Cluster::new();
        let lan = Self { hosts: cluster.path("hosts"), cluster, network };
        for machine in MACHINES {
            lan.network.set_address(machine, Ipv4Addr::new(10, 73, 0, machine as u8));
        }
        lan.set_names(["10.73.0.1", "10.73.0.2", "10.73.0.3"]);
        Some(lan)
    }

    fn set_names(&self, ips: [&str; 3]) {
        let lines = (1..).zip(ips).map(|(machine, ip)| format!("{ip} m{machine}.example\n"));
        fs::write(&self.hosts, lines.collect::<String>()).unwrap();
    }

    /// Forms a cluster that `n1` leads, and in which each agent offers a service.
    fn form(&mut self, advertises_names: bool) {
        for machine in MACHINES {
            let mut args = if machine == 1 { vec!["--bootstrap"] } else { vec!["--join", "m1.example:7373"] };
            let name = format!("m{machine}.example:7373");
            if advertises_names {
                args.extend(["--advertise", &name]);
            }
            let agent = self.cluster.agent_command(&format!("n{machine}"), "[::]:7373", &args);
            self.network.spawn_with_hosts(&mut self.cluster, machine, &self.hosts, &agent);
        }
        for machine in MACHINES {
            self.run(machine, &["members", "--wait", "voters=3", "--timeout", "50s"]);
            self.run(machine, &["service", "add", "web", ":80", "--ttl", "1h"]);
            self.run(machine, &["service", "renew", "web"]);
        }
    }

    #[track_caller]
    fn run(&self, machine: u32, args: &[&str]) -> String {
        self.network.run_on(&self.cluster, machine, args).ok().to_owned()
    }

    /// Waits until every agent lists the members and their services at `ips`.
    #[track_caller]
    fn wait_listed_at(&self, ips: [&str; 3]) {
        for machine in MACHINES {
            for (list, port) in [(&["members"][..], 7373), (&["services", "web"], 80)] {
                wait_until(&format!("{list:?} of n{machine} has {ips:?}"), || {
                    let listed = self.network.run_on(&self.cluster, machine, list).out;
                    ips.iter().all(|ip| listed.contains(&format!("{ip}:{port}"))).then_some(())
                });
            }
        }
    }

    /// Asserts that the agent forwards an append as soon as it is ready.
    #[track_caller]
    fn assert_serves_when_ready(&self, machine: u32) {
        self.run(machine, &["status", "--ready", "--timeout", "50s"]);
        self.run(machine, &["append", "after", "--timeout", "8s"]);
    }
}

#[test]
fn renumbered_network_is_listed_at_its_new_addresses() {
    let Some(mut lan) = Lan::new() else { return };
    lan.form(false);
    for machine in MACHINES {
        lan.network.set_address(machine, Ipv4Addr::new(10, 75, 0, machine as u8));
    }
    let ips = ["10.75.0.1", "10.75.0.2", "10.75.0.3"];
    lan.set_names(ips);
    lan.wait_listed_at(ips);
}

#[test]
fn renumbered_follower_forwards_appends_once_it_is_ready() {
    let Some(mut lan) = Lan::new() else { return };
    lan.form(false);
    lan.run(3, &["append", "before"]);
    lan.network.set_address(3, Ipv4Addr::new(10, 73, 0, 13));
    lan.cluster.wait_log("n3", &["advertising 10.73.0.13:7373"]);
    lan.run(3, &["members", "--wait", "leader", "--timeout", "50s"]);
    lan.run(3, &["status", "--ready", "--timeout", "50s"]);
    // The stall check of the old bulk connection would take longer.
    lan.run(3, &["append", "after", "--timeout", "5s"]);
}

#[test]
fn sole_agent_follows_its_machine() {
    let Some(mut lan) = Lan::new() else { return };
    lan.network.start_at(&mut lan.cluster, 1, "[::]:7373", &["--bootstrap"]);
    assert!(lan.run(1, &["members", "--wait", "leader"]).contains("10.73.0.1:7373"));
    lan.network.set_address(1, Ipv4Addr::new(10, 75, 0, 1));
    wait_until("it lists its new address", || lan.run(1, &["members"]).contains("10.75.0.1:7373").then_some(()));
}

#[test]
fn agent_warns_when_its_bind_address_vanishes() {
    let Some(mut lan) = Lan::new() else { return };
    lan.network.start(&mut lan.cluster, 1, &["--bootstrap"]);
    lan.run(1, &["members", "--wait", "leader"]);
    lan.network.set_address(1, Ipv4Addr::new(10, 75, 0, 1));
    lan.cluster.wait_log("n1", &["has lost 10.73.0.1, the address of --bind"]);
}

#[test]
fn advertised_name_is_followed_and_its_failure_changes_nothing() {
    let Some(mut lan) = Lan::new() else { return };
    lan.form(true);
    fs::write(&lan.hosts, "").unwrap();
    lan.cluster.wait_log("n3", &["--advertise m3.example:7373 does not resolve"]);
    lan.wait_listed_at(["10.73.0.1", "10.73.0.2", "10.73.0.3"]);
    // The old address stays, so no connection breaks.
    lan.network.shell(3, "ip addr add 10.73.0.13/24 dev eth0");
    let ips = ["10.73.0.1", "10.73.0.2", "10.73.0.13"];
    lan.set_names(ips);
    lan.wait_listed_at(ips);
    lan.assert_serves_when_ready(3);
}

#[test]
fn issued_api_certificate_follows_the_advertised_name() {
    let Some(mut lan) = Lan::new() else { return };
    let data = lan.cluster.data("n1");
    let mut agent = lan.cluster.command(&["agent", "--init", "--name", "n1", "--api", "0.0.0.0:7374"]);
    agent.args(["--advertise", "m1.example:7373", "--data"]).arg(&data);
    lan.network.spawn_with_hosts(&mut lan.cluster, 1, &lan.hosts, &agent);
    // As behind NAT, the machine does not have this address.
    lan.set_names(["10.75.0.1", "10.73.0.2", "10.73.0.3"]);
    let path = data.join("api.pem");
    wait_within(Duration::from_secs(90), "the certificate has the new address", || {
        ApiCertificate::from_pem(&path, &fs::read(&path).ok()?).unwrap().covers("10.75.0.1").then_some(())
    });
}

#[test]
fn stable_ipv6_address_is_preferred_to_a_temporary_one() {
    let Some(mut lan) = Lan::new() else { return };
    for machine in MACHINES {
        let script = format!(
            "ip -4 addr flush dev eth0
            echo 0 >/proc/sys/net/ipv6/conf/eth0/accept_dad
            echo 2 >/proc/sys/net/ipv6/conf/eth0/use_tempaddr
            ip addr add fd73::{machine}/64 dev eth0 mngtmpaddr nodad"
        );
        lan.network.shell(machine, &script);
        wait_until("the machine has a temporary address", || {
            lan.network.shell(machine, "ip addr show dev eth0 -tentative").contains("temporary").then_some(())
        });
    }
    lan.network.start_at(&mut lan.cluster, 1, "[::]:7373", &["--bootstrap"]);
    assert!(lan.run(1, &["members", "--wait", "leader"]).contains("[fd73::1]:7373"));
    lan.cluster.stop("n1");
    lan.set_names(["fd73::1", "fd73::2", "fd73::3"]);
    lan.form(false);
    lan.wait_listed_at(["[fd73::1]", "[fd73::2]", "[fd73::3]"]);
}
