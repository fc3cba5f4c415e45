//! Light agents beside three servers: they store nothing, and their absence degrades nothing.

use crate::harness::cluster::{Cluster, wait_until, wait_within};
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
use crate::membership::bootstrap_expect::list;
use quorate::client::{JoinTokenOptions, Member};
use quorate_certs::Identity;
use serde_json::Value;
use std::fs;
use std::time::Duration;

const SERVERS: [&str; 3] = ["n1", "n2", "n3"];
/// Three servers need a while to probe dozens of agents that have died together.
const DETECTION_TIMEOUT: Duration = Duration::from_mins(3);

/// Asserts that the data directory of `name` has no entry of a log, no shard and no signing key.
#[track_caller]
fn assert_stores_nothing(cluster: &Cluster, name: &str) {
    let data = cluster.data(name);
    assert!(!data.join("ca.key").exists(), "{name} has the signing key");
    assert_eq!(fs::read_dir(data.join("shards")).into_iter().flatten().count(), 0, "{name} has a shard");
    // A light agent would refuse a directory that has ever joined a log.
    CommandOutput::run(cluster.command(&["agent", "--check", "--light", "--data"]).arg(data)).ok();
    assert!(!cluster.log(name).contains("joined log"), "{}", cluster.log(name));
}

fn count_light(members: &[Member], state: &str) -> usize {
    members.iter().filter(|member| member.is_light() && member.state == state).count()
}

/// Founds a cluster of three servers in one zone. The file `light` has the token for all other machines.
fn start_servers() -> OwnCluster {
    let mut cluster = OwnCluster(Cluster::new());
    let [server, light] = [&[][..], &["--light"]].map(|flag| cluster.run(&[&["token", "generate"], flag].concat()).out);
    fs::write(cluster.path("servers"), server + &light).unwrap();
    fs::write(cluster.path("light"), light).unwrap();
    for file in ["servers", "light"] {
        fs::set_permissions(cluster.path(file), std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    }
    fs::create_dir_all(cluster.path("data")).unwrap();
    let addrs = cluster.reserve_addrs(SERVERS.len());
    for (name, addr) in SERVERS.into_iter().zip(&addrs) {
        let mut command = cluster.command(&["agent", "--name", name, "--expect", "3", "--tag", "zone=servers"]);
        command.args(["--bind", &addr.to_string(), "--join", &list(&addrs)]);
        command.arg("--data").arg(cluster.data(name)).arg("--token-file").arg(cluster.path("servers"));
        cluster.spawn(name, command).unwrap();
    }
    let certs = cluster.path("pki").join("admin");
    wait_until("an admin logs in", || {
        let token = cluster.run(&["--agent", "n1", "token", "create", "client", "admin", "--role", "admin"]);
        (token.code == 0 && cluster.login_with(token.out.trim(), &certs).code == 0).then_some(())
    });
    cluster.set_admin(Identity::load(&certs).unwrap());
    cluster.wait_group(3, 0);
    cluster
}

/// Every other light agent has the light token, and the rest have `--light` and an ordinary join token.
fn three_servers_and_light_agents(count: usize) {
    let mut cluster = start_servers();
    cluster.retry_on("n1", &["autopilot", "config", "--set", "replace_after=5s", "--set", "stabilization=1s"]);
    let light: Vec<String> = (1..=count).map(|number| format!("web{number}")).collect();
    let (servers, token) = (cluster.addrs(), cluster.token(JoinTokenOptions::agent().uses(count as u32)));
    for (at, name) in light.iter().enumerate() {
        let mut command = cluster.agent(name, &["--join", &servers, "--tag", &format!("zone={name}")]);
        if at.is_multiple_of(2) {
            command.arg("--token-file").arg(cluster.path("light"));
        } else {
            command.arg("--light").env("QUORATE_TOKEN", &token);
        }
        cluster.spawn(name, command).unwrap();
    }
    for name in ["n1", "web1"] {
        cluster.wait_member(name, "all light agents", |members| count_light(members, "alive") == count);
    }
    let table = cluster.run_via("n1", &["members", "web1", "--wait", "web1=light"]);
    assert!(table.ok().split_whitespace().any(|cell| cell == "light"), "{}", table.out);
    assert_eq!(cluster.run_via("web2", &["members", "web1", "--format", "json"]).json()["members"][0]["light"], true);
    cluster.retry_on("web1", &["topic", "create", "orders", "--shards", "4"]);
    wait_until("a light agent is healthy", || {
        (cluster.run_via("web1", &["status", "--check"]).code == 0).then_some(())
    });
    cluster.run_via("web1", &["doctor"]).ok();
    let refusal = cluster.run_via("web1", &["tags", "web1", "--delete", Member::LIGHT_TAG]);
    assert!(refusal.code != 0 && refusal.err.contains("set by light agents themselves"), "{}", refusal.err);

    let leader = cluster.leader();
    let dead = SERVERS.into_iter().find(|name| *name != leader).unwrap();
    cluster.kill(dead);
    wait_until("the leader wants to replace the dead server", || {
        let explained = cluster.run_via(&leader, &["autopilot", "explain", dead]);
        explained.out.contains("it is dead, and no learner can replace it").then_some(())
    });
    cluster.retry_on("web1", &["append", "without a server", "--id", "1"]);
    let status = cluster.status(&leader).unwrap();
    assert_eq!((status.voters, status.learners), (SERVERS.map(String::from).into(), Vec::new()));
    cluster.restart(dead, &["--tag", "zone=servers"]);
    for server in SERVERS {
        // The restarted server takes its shards back, and each of them has no leader for a moment.
        wait_until("the preferred agents lead", || {
            let topic = cluster.retry_on(server, &["topic", "show", "orders"]);
            let is_settled = |shard: &Value| shard["leader"] == shard["target"][0] && shard["state"] == "ready";
            topic["shards"].as_array().unwrap().iter().all(is_settled).then_some(())
        });
        cluster.wait_status(server, "that it is healthy", |status| status.healthy);
    }

    light.iter().for_each(|name| cluster.kill(name));
    let mut appends = 0;
    wait_within(DETECTION_TIMEOUT, "all light agents are listed as failed", || {
        let server = SERVERS[appends % SERVERS.len()];
        appends += 1;
        cluster.run_via(server, &["append", "without light agents"]).ok();
        cluster.run_via(server, &["status", "--check"]).ok();
        SERVERS.iter().all(|name| count_light(&cluster.members(name).unwrap(), "failed") == count).then_some(())
    });
    for server in SERVERS {
        cluster.run_via(server, &["status", "--check"]).ok();
        cluster.run_via(server, &["doctor"]).ok();
    }
    wait_until("a revocation does not wait for absent light agents", || {
        (cluster.run_via("n1", &["revoke", "web1"]).code == 0).then_some(())
    });
    light.iter().for_each(|name| assert_stores_nothing(&cluster, name));
}

#[test]
fn light_agents_store_nothing_and_are_not_missed() {
    three_servers_and_light_agents(3);
}

#[test]
#[ignore = "starts 43 agents; run by .ci/release-check"]
fn forty_light_agents_store_nothing_and_are_not_missed() {
    three_servers_and_light_agents(40);
}

#[test]
fn agent_with_a_log_refuses_to_be_light_until_it_has_left() {
    let mut cluster = Cluster::of(2);
    cluster.stop("n2");
    let join = cluster.addr("n1").to_string();
    let flags = ["--light", "--join", &join];
    for check in [&["--check"][..], &[]] {
        let refused = CommandOutput::run(cluster.agent_command("n2", "127.0.0.1:0", &flags).args(check));
        assert_eq!(refused.code, 78, "{}", refused.err);
        assert!(refused.err.contains("has a copy of the log") && refused.err.contains("`quorate leave`"));
    }
    cluster.restart("n2", &[]);
    cluster.wait_group(1, 1);
    cluster.run_via("n2", &["leave"]).ok();
    assert_eq!(cluster.wait_exit("n2"), 0);
    cluster.start("n2", &flags);
    cluster.wait_member("n1", "the light agent", |members| count_light(members, "alive") == 1);
    let status = cluster.wait_status("n2", "that it is healthy", |status| status.healthy);
    assert_eq!((status.raft.as_str(), status.learners.len()), ("none", 0));
}
