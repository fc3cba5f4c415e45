//! Emulated machines: one network namespace for each, joined by a bridge, inside private namespaces of the benchmark.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};
use std::{env, fs};

/// The tmpfs that holds all files. `ip netns` needs a private `/run` anyway.
const SCRATCH: &str = "/run";
/// The variable in which the outer process passes the identity of its namespaces.
const OUTER_NAMESPACES: &str = "QUORATE_SCALE_OUTER_NAMESPACES";

fn namespaces() -> Option<[String; 2]> {
    let id = |kind| Some(fs::read_link(format!("/proc/self/ns/{kind}")).ok()?.display().to_string());
    Some([id("net")?, id("mnt")?])
}

/// Returns whether this process was started by [`run_isolated`], and shares neither namespace with its parent.
pub(crate) fn is_isolated() -> bool {
    let (Ok(outer), Some(own)) = (env::var(OUTER_NAMESPACES), namespaces()) else { return false };
    outer.contains("net:") && own.iter().all(|id| !outer.contains(id))
}

/// Runs this program again in new network and mount namespaces, and returns its exit code.
pub(crate) fn run_isolated() -> Result<i32, String> {
    let outer = namespaces().ok_or("this benchmark needs the namespaces of Linux")?;
    for (tool, package) in [("ip", "iproute2"), ("tc", "iproute2"), ("unshare", "util-linux"), ("mount", "mount")] {
        find(tool).ok_or_else(|| format!("the program `{tool}` is missing; install the package {package}"))?;
    }
    let attempts = ["--net --mount", "--user --map-root-user --net --mount"];
    let flags = attempts.into_iter().find(|flags| try_run(&format!("unshare {flags} true")).is_ok());
    let flags = flags.ok_or("cannot create network namespaces; run as root, or allow unprivileged user namespaces")?;
    let mut command = tool("unshare");
    command.args(flags.split(' ')).arg(env::current_exe().unwrap()).args(env::args_os().skip(1));
    command.env("TMPDIR", SCRATCH);
    let status = command.env(OUTER_NAMESPACES, outer.join(" ")).status().map_err(|error| error.to_string())?;
    Ok(status.code().unwrap_or(1))
}

/// Mounts [`SCRATCH`], and checks that the kernel can emulate links.
pub(crate) fn prepare() -> Result<(), String> {
    try_run(&format!("mount -t tmpfs none {SCRATCH}"))?;
    try_run("ip link set lo up")?;
    let probe = Network::try_new(1, Some("1mbit"));
    probe.map(drop).map_err(|error| format!("{error}; the kernel needs the modules bridge, veth and sch_tbf"))
}

/// Finds a program, also in the directories that only root has in its path.
fn find(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let dirs = env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    dirs.map(|dir| dir.join(name)).find(|file| file.is_file())
}

fn tool(name: &str) -> Command {
    Command::new(find(name).unwrap_or_else(|| name.into()))
}

fn try_run(line: &str) -> Result<(), String> {
    let mut words = line.split(' ');
    let output = tool(words.next().unwrap()).args(words).output().map_err(|error| format!("`{line}`: {error}"))?;
    let why = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("`{line}` failed ({})", why.trim())) }
}

/// A bridge with machines. The benchmark and its clients are attached to the bridge, outside the rate limits.
pub(crate) struct Network {
    /// Distinguishes the names and the subnet from those of earlier networks, which the kernel removes asynchronously.
    id: u8,
    machines: usize,
}

impl Network {
    /// Creates `machines` machines. `rate`, such as `3mbit`, limits each link in both directions.
    pub(crate) fn try_new(machines: usize, rate: Option<&str>) -> Result<Self, String> {
        static NEXT_ID: AtomicU8 = AtomicU8::new(0);
        let network = Self { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), machines };
        let bridge = network.bridge();
        try_run(&format!("ip link add {bridge} type bridge"))?;
        try_run(&format!("ip addr add 10.9.{}.254/24 dev {bridge}", network.id))?;
        try_run(&format!("ip link set {bridge} up"))?;
        for machine in 0..machines {
            let name = network.namespace(machine);
            try_run(&format!("ip netns add {name}"))?;
            try_run(&format!("ip link add {name} type veth peer name eth0 netns {name}"))?;
            try_run(&format!("ip link set {name} master {bridge} up"))?;
            try_run(&format!("ip -n {name} addr add {}/24 dev eth0", network.ip(machine)))?;
            try_run(&format!("ip -n {name} link set eth0 up"))?;
            try_run(&format!("ip -n {name} link set lo up"))?;
            if let Some(rate) = rate {
                let limit = format!("root tbf rate {rate} burst 64kb latency 20ms");
                try_run(&format!("tc qdisc add dev {name} {limit}"))?;
                try_run(&format!("tc -n {name} qdisc add dev eth0 {limit}"))?;
            }
        }
        Ok(network)
    }

    pub(crate) fn ip(&self, machine: usize) -> String {
        format!("10.9.{}.{}", self.id, machine + 1)
    }

    /// Returns a command that runs `program` on `machine`, in the same process.
    pub(crate) fn enter(&self, machine: usize, program: &OsStr) -> Command {
        let mut command = tool("ip");
        command.args(["netns", "exec", &self.namespace(machine)]).arg(program);
        command
    }

    fn bridge(&self) -> String {
        format!("bridge{}", self.id)
    }

    fn namespace(&self, machine: usize) -> String {
        format!("m{}-{machine}", self.id)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for machine in 0..self.machines {
            let _ = try_run(&format!("ip netns delete {}", self.namespace(machine)));
        }
        let _ = try_run(&format!("ip link delete {}", self.bridge()));
    }
}
