//! Tests the settings that are the same on every machine: interfaces, subnets, SRV records and default names.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::support::network::Network;
use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;

/// Builds the command of an agent on `machine` that is called `Web_0N`, and whose name server is machine 1.
fn agent(network: &Network, cluster: &Cluster, machine: u32, args: &[&str]) -> Command {
    let resolv_conf = cluster.path("resolv.conf");
    fs::write(&resolv_conf, "nameserver 10.73.0.1\nsearch service.quorate\n").unwrap();
    let setup = format!("hostname Web_0{machine} 2>/dev/null || printf Web_0{machine} >/proc/sys/kernel/hostname");
    let script = format!("({setup}) && mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"");
    let template = cluster.command(&["agent", "--bind", "10.73.0.0/24", "--data"]);
    let mut command = Command::new("unshare");
    command.args(["--uts", "sh", "-c", &script]).arg(resolv_conf).arg(template.get_program()).args(template.get_args());
    command.arg(cluster.data(&format!("n{machine}"))).args(args);
    for (key, value) in template.get_envs() {
        match value {
            Some(value) => command.env(key, value),
            None => command.env_remove(key),
        };
    }
    network.on(machine, &command)
}

/// The first agent is also the name server, and lists itself as the service `seeds`.
#[test]
fn agents_enrol_and_join_through_srv_records_and_the_default_port() {
    let Some(network) = Network::new() else { return };
    let mut cluster = Cluster::new();
    let file = cluster.path("q.toml");
    fs::write(
        &file,
        "init = true\ndns = '10.73.0.1:53'\nservice = [{ name = 'seeds', address = ':7373', checks = [] }]",
    )
    .unwrap();
    cluster.spawn("n1", agent(&network, &cluster, 1, &["--config", file.to_str().unwrap()])).unwrap();
    let run = |cluster: &Cluster, args: &[&str]| {
        CommandOutput::run(&mut network.on(1, cluster.command(args).args(["--agent", "web-01", "--timeout", "50s"])))
    };
    let token = wait_until("a token is created", || {
        Some(run(&cluster, &["token", "create", "agent", "--uses", "2"])).filter(|output| output.code == 0)
    });

    let second_init = CommandOutput::run(&mut agent(&network, &cluster, 2, &["--init", "--join", "srv:_seeds._tcp"]));
    assert!(
        second_init.code == 78 && second_init.err.contains("an agent answers at 10.73.0.1:7373"),
        "{}",
        second_init.err
    );
    for (machine, join) in [(2, "srv:_seeds._tcp"), (3, "10.73.0.1")] {
        let mut command = agent(&network, &cluster, machine, &[]);
        command.env("QUORATE_JOIN", join).env("QUORATE_TOKEN", token.out.trim());
        cluster.spawn(&format!("n{machine}"), command).unwrap();
    }
    let members = run(&cluster, &["members", "--wait", "voters=3"]);
    for machine in 1..=3 {
        assert!(members.ok().contains(&format!("web-0{machine}  10.73.0.{machine}:7373")), "{}", members.out);
    }
}

/// The name server is an agent of another cluster, which lists the three machines.
#[test]
fn one_command_with_a_cluster_token_and_srv_records_founds_a_cluster() {
    let Some(network) = Network::new() else { return };
    let (mut cluster, mut dns) = (Cluster::new(), Cluster::new());
    let (zone, token) = (dns.path("q.toml"), cluster.path("token"));
    let service = |machine| format!("[[service]]\nname = 'seeds'\naddress = '10.73.0.{machine}:7373'\nchecks = []\n");
    fs::write(&zone, [1, 2, 3].map(service).concat()).unwrap();
    let args = ["--bootstrap", "--dns", "10.73.0.1:53", "--config", zone.to_str().unwrap()];
    network.start_at(&mut dns, 1, "10.73.0.1:7000", &args);
    fs::write(&token, cluster.run(&["token", "generate"]).ok()).unwrap();
    for machine in 1..=3 {
        let args = ["--token-file", token.to_str().unwrap(), "--join", "srv:seeds", "--expect", "3"];
        cluster.spawn_without_waiting(&format!("n{machine}"), agent(&network, &cluster, machine, &args));
    }
    wait_until("the cluster accepts a record", || {
        let append = cluster.command(&["append", "x", "--agent", "web-01"]);
        (CommandOutput::run(&mut network.on(1, &append)).code == 0).then_some(())
    });
}

#[test]
fn subnet_selects_an_interface_that_is_up() {
    let Some(network) = Network::new() else { return };
    let mut cluster = Cluster::new();
    let script = "ip link add down0 type veth peer name down1 && ip addr add 10.99.0.5/24 dev down0 && \
        ip link add up0 type veth peer name up1 && ip addr add 10.99.1.5/24 dev up0 && ip link set up0 up && ip link set up1 up";
    CommandOutput::run(&mut network.on(1, Command::new("sh").args(["-c", script]))).ok();
    let command = network.on(1, &cluster.agent_command("n1", "10.99.0.0/16", &["--bootstrap"]));
    cluster.spawn_without_waiting("n1", command);
    cluster.wait_log("n1", &["listens on 10.99.1.5:7373"]);
}

#[test]
fn agent_waits_for_its_interface_and_advertises_each_new_address() {
    let Some(network) = Network::on_one_link() else { return };
    let mut cluster = Cluster::new();
    let command = |more: &[&str]| {
        network.on(1, cluster.agent_command("n1", "0.0.0.0:7000", &["--bootstrap", "--advertise", "eth0"]).args(more))
    };
    let (mut check, start) = (command(&["--check"]), command(&[]));
    assert!(CommandOutput::run(&mut check).one_error(1).contains("--advertise eth0 has no address"));
    cluster.spawn_without_waiting("n1", start);
    cluster.wait_log("n1", &["the agent is waiting", "--advertise eth0 has no address"]);
    for last in [1, 2] {
        network.set_address(1, Ipv4Addr::new(10, 73, 0, last));
        wait_until("the agent advertises the address", || {
            let members = CommandOutput::run(&mut network.on(1, &cluster.command(&["members"])));
            members.out.contains(&format!("10.73.0.{last}:7000")).then_some(())
        });
    }
    CommandOutput::run(&mut check).ok();
}
