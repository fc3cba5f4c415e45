//! A simulated network: one network namespace per machine and one veth pair per pair of machines, so that a single
//! link's MTU can be changed.
//!
//! Everything lives in private namespaces that disappear with the [`Network`]. This requires `ip`, and root or user
//! namespaces. Without them, the constructors call [`skip`] and return `None`.
#![cfg(target_os = "linux")]

use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use crate::harness::skip::skip;
use quorate_certs::Role;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// The default MTU of an interface.
const DEFAULT_MTU: u32 = 1_500;

/// Script that creates three machines. Machine N has the address 10.73.0.N and reaches machine M through the interface
/// `vNM`.
const MESH_SCRIPT: &str = r#"
set -e
mount -t tmpfs none /run
mkdir -p /run/netns
for n in 1 2 3; do
    ip netns add m$n
    ip -n m$n link set lo up
    ip -n m$n addr add 10.73.0.$n/32 dev lo
done
for pair in 1:2 1:3 2:3; do
    a=${pair%:*} b=${pair#*:}
    ip link add v$a$b netns m$a type veth peer name v$b$a netns m$b
    ip -n m$a link set v$a$b up
    ip -n m$b link set v$b$a up
    ip -n m$a addr add 10.74.$a$b.1/24 dev v$a$b
    ip -n m$b addr add 10.74.$a$b.2/24 dev v$b$a
    ip -n m$a route add 10.73.0.$b via 10.74.$a$b.2 src 10.73.0.$a
    ip -n m$b route add 10.73.0.$a via 10.74.$a$b.1 src 10.73.0.$b
done
echo made
exec sleep 86400
"#;

/// Script that creates five machines on one link. Machine N has only the address fe80::N, on the interface `eth0`.
const SHARED_LINK_SCRIPT: &str = r#"
set -e
mount -t tmpfs none /run
mkdir -p /run/netns
ip link add br0 type bridge
ip link set br0 up
for n in 1 2 3 4 5; do
    ip netns add m$n
    ip -n m$n link set lo up
    ip link add v$n type veth peer name eth0 netns m$n
    ip -n m$n link set eth0 addrgenmode none
    ip link set v$n master br0 up
    ip -n m$n link set eth0 up
    ip -n m$n addr add fe80::$n/64 dev eth0 nodad
done
echo made
exec sleep 86400
"#;

/// Simulated machines, each in its own network namespace.
pub(crate) struct Network {
    holder: Child,
    as_root: bool,
}

impl Network {
    /// Creates three machines with a link between each pair. Returns `None` if the system does not allow it.
    pub(crate) fn new() -> Option<Self> {
        Self::create(MESH_SCRIPT)
    }

    /// Creates five machines on one shared link, with link-local addresses only. Returns `None` if the system does not
    /// allow it.
    pub(crate) fn on_one_link() -> Option<Self> {
        if !Path::new("/proc/net/if_inet6").exists() {
            skip("IPv6");
            return None;
        }
        Self::create(SHARED_LINK_SCRIPT)
    }

    fn create(script: &str) -> Option<Self> {
        let network = [true, false].into_iter().find_map(|as_root| Self::from_script(script, as_root));
        if network.is_none() {
            skip("ip and network namespaces");
        }
        network
    }

    fn from_script(script: &str, as_root: bool) -> Option<Self> {
        let mut command = Command::new("unshare");
        if !as_root {
            command.args(["--user", "--map-root-user"]);
        }
        command.args(["--net", "--mount", "sh", "-c", script]);
        let mut holder = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
        let mut line = String::new();
        let _ = BufReader::new(holder.stdout.take()?).read_line(&mut line);
        let network = Self { holder, as_root };
        (line == "made\n").then_some(network)
    }

    /// Returns an `nsenter` command that enters the namespaces that contain the machines. The program that it runs
    /// keeps its PID.
    fn inside(&self) -> Command {
        let mut inside = Command::new("nsenter");
        inside.arg("--target").arg(self.holder.id().to_string()).args(["--mount", "--net"]);
        if !self.as_root {
            inside.args(["--user", "--preserve-credentials"]);
        }
        inside.arg("--").stdin(Stdio::null());
        inside
    }

    /// Wraps `command` so that it runs on `machine`.
    pub(crate) fn on(&self, machine: u32, command: &Command) -> Command {
        let mut on = self.inside();
        on.args(["ip", "netns", "exec", &format!("m{machine}")]).arg(command.get_program()).args(command.get_args());
        for (key, value) in command.get_envs() {
            match value {
                Some(value) => on.env(key, value),
                None => on.env_remove(key),
            };
        }
        on
    }

    /// Starts the agent `nN` on machine N.
    #[track_caller]
    pub(crate) fn start(&self, cluster: &mut Cluster, machine: u32, args: &[&str]) {
        self.start_at(cluster, machine, &format!("10.73.0.{machine}:7373"), args);
    }

    /// Starts the agent `nN` on machine N, listening on `bind`.
    #[track_caller]
    pub(crate) fn start_at(&self, cluster: &mut Cluster, machine: u32, bind: &str, args: &[&str]) {
        let name = format!("n{machine}");
        let command = cluster.agent_command(&name, bind, args);
        cluster
            .spawn(&name, self.on(machine, &command))
            .unwrap_or_else(|code| panic!("agent {name} ended with {code}"));
    }

    /// Starts the agent `nN` on machine N, with the file `hosts` mounted as `/etc/hosts`.
    #[track_caller]
    pub(crate) fn start_with_hosts(&self, cluster: &mut Cluster, machine: u32, hosts: &Path, args: &[&str]) {
        let agent = cluster.agent_command(&format!("n{machine}"), &format!("10.73.0.{machine}:7373"), args);
        self.spawn_with_hosts(cluster, machine, hosts, &agent);
    }

    /// Runs the command `agent` as the agent `nN` on machine N, with the file `hosts` mounted as `/etc/hosts`.
    #[track_caller]
    pub(crate) fn spawn_with_hosts(&self, cluster: &mut Cluster, machine: u32, hosts: &Path, agent: &Command) {
        let name = format!("n{machine}");
        let mut command = Command::new("sh");
        command.args(["-c", "mount --bind \"$0\" /etc/hosts && exec \"$@\""]).arg(hosts);
        command.arg(agent.get_program()).args(agent.get_args());
        for (key, value) in agent.get_envs() {
            match value {
                Some(value) => command.env(key, value),
                None => command.env_remove(key),
            };
        }
        cluster
            .spawn(&name, self.on(machine, &command))
            .unwrap_or_else(|code| panic!("agent {name} ended with {code}"));
    }

    /// Replaces the IPv4 addresses of `machine` on the shared link with `addr`.
    pub(crate) fn set_address(&self, machine: u32, addr: Ipv4Addr) {
        let script = format!("ip -n m{machine} -4 addr flush dev eth0; ip -n m{machine} addr add {addr}/24 dev eth0");
        assert!(self.inside().args(["sh", "-c", &script]).status().unwrap().success(), "{addr}");
    }

    /// Runs a shell script on `machine`, and returns its output.
    #[track_caller]
    pub(crate) fn shell(&self, machine: u32, script: &str) -> String {
        CommandOutput::run(&mut self.on(machine, Command::new("sh").args(["-ec", script]))).ok().to_owned()
    }

    /// Runs a command on `machine` against its local agent, with the admin role.
    #[track_caller]
    pub(crate) fn run_on(&self, cluster: &Cluster, machine: u32, args: &[&str]) -> CommandOutput {
        let command = cluster.command_via(&format!("n{machine}"), &cluster.client_certs("admin", Role::Admin), args);
        CommandOutput::run(&mut self.on(machine, &command))
    }

    /// Sets the MTU of the link between machines `a` and `b`. Larger packets are dropped silently.
    pub(crate) fn set_mtu(&self, a: u32, b: u32, mtu: u32) {
        for (at, to) in [(a, b), (b, a)] {
            let mut ip = self.inside();
            ip.args(["ip", "-n", &format!("m{at}"), "link", "set", &format!("v{at}{to}"), "mtu", &mtu.to_string()]);
            assert!(ip.status().unwrap().success(), "the MTU between {a} and {b}");
        }
    }

    /// Sets whether the packets from machine `from` to machine `to` are dropped silently.
    pub(crate) fn set_cut(&self, from: u32, to: u32, is_cut: bool) {
        let next_hop = format!("10.74.{}{}.{} dev v{from}{to}", from.min(to), from.max(to), 1 + u32::from(to > from));
        let script = match is_cut {
            true => format!("ip -n m{from} neigh replace {next_hop} lladdr 02:00:00:00:00:01 nud permanent"),
            false => format!("ip -n m{from} neigh del {next_hop}"),
        };
        assert!(self.inside().args(["sh", "-c", &script]).status().unwrap().success(), "{script}");
    }

    /// Restores the default MTU of the link between machines `a` and `b`.
    pub(crate) fn reset_mtu(&self, a: u32, b: u32) {
        self.set_mtu(a, b, DEFAULT_MTU);
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
