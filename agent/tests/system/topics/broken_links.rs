//! A topic beside a broken link, on three machines in network namespaces.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::support::network::Network;
use serde_json::Value;
use std::process::Command;

const SHARDS: usize = 3;

struct Machines {
    cluster: Cluster,
    network: Network,
}

impl Machines {
    fn run(&self, machine: u32, args: &[&str]) -> CommandOutput {
        self.network.run_on(&self.cluster, machine, args)
    }

    /// Repeats a command until it succeeds, and returns its JSON.
    fn json(&self, machine: u32, args: &[&str]) -> Value {
        let args = [args, &["--format", "json"]].concat();
        wait_until(&args.join(" "), || Some(self.run(machine, &args)).filter(|output| output.code == 0)).json()
    }

    fn shards(&self, machine: u32) -> Vec<Value> {
        self.json(machine, &["topic", "show", "t"])["shards"].as_array().unwrap().clone()
    }

    /// Returns the body of a successful response of the HTTP API on `machine`.
    fn http(&self, machine: u32, token: &str, query: &str, args: &[&str]) -> Option<String> {
        let mut curl = Command::new("curl");
        curl.args(["-qsf", "--noproxy", "*", "-m", "30", "-H", &format!("Authorization: Bearer {token}")]);
        curl.args(args).arg(format!("http://127.0.0.1:7374/v1/records?topic=t&{query}"));
        let output = CommandOutput::run(&mut self.network.on(machine, &curl));
        (output.code == 0).then_some(output.out)
    }
}

/// The link leads to the leader of the main log, and fails in one direction. Each of its ends leads a shard.
#[test]
fn topic_is_served_at_both_ends_of_a_broken_link() {
    let Some(network) = Network::new() else { return };
    let mut cluster = Cluster::new();
    network.start(&mut cluster, 1, &["--bootstrap", "--api", "127.0.0.1:7374"]);
    for machine in [2, 3] {
        network.start(&mut cluster, machine, &["--join", "10.73.0.1:7373", "--api", "127.0.0.1:7374"]);
    }
    let machines = Machines { cluster, network };
    wait_until("three vote", || (machines.run(1, &["members", "--wait", "voters=3"]).code == 0).then_some(()));
    machines.json(1, &["autopilot", "config", "--set", "stabilization=1s"]);
    let token = machines.json(1, &["token", "create", "api", "app", "--role", "append"])["token"].clone();
    let token = token.as_str().unwrap();
    machines.json(1, &["topic", "create", "t", "--shards", &SHARDS.to_string()]);
    let is_settled = |shard: &Value| shard["leader"] == shard["target"][0] && shard["state"] == "ready";
    wait_until("the preferred agents lead", || machines.shards(3).iter().all(is_settled).then_some(()));
    for machine in [1, 2] {
        wait_until("the agent knows the token", || machines.http(machine, token, "read=linear", &[]));
    }
    machines.json(1, &["transfer", "n1"]);

    machines.network.set_cut(2, 1, true);
    wait_until("n3 leads all shards", || machines.shards(3).iter().all(|shard| shard["leader"] == "n3").then_some(()));
    for machine in [1, 2] {
        for shard in 1..=SHARDS {
            let value = format!("from-n{machine}-to-{shard}");
            let appended = machines.http(machine, token, &format!("shard={shard}"), &["-d", &value]);
            assert!(appended.is_some(), "{value}");
        }
    }
    for machine in [1, 2] {
        let records = machines.http(machine, token, "read=linear", &[]).unwrap();
        assert_eq!(records.matches("from-n").count(), 2 * SHARDS, "{records}");
        let lines = machines.run(machine, &["tail", "--topic", "t"]);
        assert_eq!(lines.ok().matches("from-n").count(), 2 * SHARDS, "{}", lines.out);
    }
    for machine in 1..=3 {
        let warnings = machines.run(machine, &["reachability", "--timeout", "4s"]).err;
        assert!(warnings.contains("warning: there is no connection between n1 and n2:"), "{warnings}");
    }
    assert!(machines.shards(3).iter().all(|shard| shard["leader"] == "n3"));

    machines.network.set_cut(2, 1, false);
    wait_until("the preferred agents lead again", || machines.shards(3).iter().all(is_settled).then_some(()));
    wait_until("no pair is named", || (!machines.run(3, &["reachability"]).err.contains("warning")).then_some(()));
}
