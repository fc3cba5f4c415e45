//! A rolling upgrade and a rollback of a cluster with cluster tokens, light agents, services and a topic.

use super::keyed_load::KeyedLoad;
use super::load::{AgentAddrs, Load};
use super::{CAPPED, RELEASED_LEVEL, level, wait_for_raise};
use crate::harness::api::{self, Api};
use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
use crate::museum::programs::{Program, current_build, released};
use crate::museum::shape::lines;
use quorate::client::{Client, ConnectOptions};
use quorate_certs::Identity;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

const SERVERS: [&str; 3] = ["n1", "n2", "n3"];
/// All agents, in the order of an upgrade. Servers and light agents alternate, so that both kinds meet both versions.
const AGENTS: [&str; 5] = ["n1", "web1", "n2", "n3", "web2"];

/// The agents, each with a Consul port and one instance of the service `shop`.
struct Deployment {
    cluster: OwnCluster,
    addrs: BTreeMap<&'static str, SocketAddr>,
    api_token: String,
    /// The label of each agent's instance. It changes whenever the agent is replaced.
    labels: BTreeMap<String, String>,
    changes: u32,
}

impl Deployment {
    fn found(cluster: Cluster, old: &Program) -> Self {
        let generate = |args: &[&str]| CommandOutput::run(old.bare_command(&["token", "generate"]).args(args)).out;
        let light_token = generate(&["--light"]);
        fs::write(cluster.path("servers.token"), generate(&[]) + &light_token).unwrap();
        fs::write(cluster.path("light.token"), light_token).unwrap();
        let addrs = AGENTS.into_iter().zip(cluster.reserve_addrs(AGENTS.len())).collect();
        let mut this =
            Self { cluster: OwnCluster(cluster), addrs, api_token: String::new(), labels: BTreeMap::new(), changes: 0 };
        SERVERS.into_iter().for_each(|name| this.start(name, old, &[]));
        this.log_in_admin(old);
        this.cluster.wait_group(3, 0);
        this.api_token = api::token(&this.cluster, "reader", &["--role", "read"]);
        AGENTS.into_iter().filter(|name| !SERVERS.contains(name)).for_each(|name| this.start(name, old, &[]));
        AGENTS.into_iter().for_each(|name| this.register(name, old));
        this
    }

    /// Replaces the certificate that [`Program`] uses with one from the cluster's own authority.
    fn log_in_admin(&mut self, old: &Program) {
        let certs = self.cluster.path("pki").join("admin");
        fs::remove_dir_all(&certs).unwrap();
        let create = ["--agent", "n1", "token", "create", "client", "admin", "--role", "admin"];
        wait_until("an admin logs in", || {
            let token = CommandOutput::run(&mut old.bare_command(&create));
            (token.code == 0 && self.cluster.login_with(token.out.trim(), &certs).code == 0).then_some(())
        });
        self.cluster.set_admin(Identity::load(&certs).unwrap());
    }

    fn start(&mut self, name: &str, program: &Program, args: &[&str]) {
        let servers = SERVERS.map(|server| self.addrs[server].to_string()).join(",");
        let mut agent = program.bare_command(&["agent", "--name", name, "--join", &servers, "--consul", "0"]);
        agent.args(["--bind", &self.addrs[name].to_string()]).arg("--data").arg(self.cluster.data(name)).args(args);
        if SERVERS.contains(&name) {
            agent.args(["--expect", "3", "--token-file"]).arg(self.cluster.path("servers.token"));
        } else {
            agent.arg("--token-file").arg(self.cluster.path("light.token"));
        }
        self.cluster.spawn(name, agent).unwrap();
    }

    /// Registers the instance of the agent `name` with a new label.
    fn register(&mut self, name: &str, program: &Program) {
        self.changes += 1;
        let label = format!("change-{}", self.changes);
        let add = ["service", "add", "shop", ":8080", "--no-check", "--label", &label, "--timeout", "30s"];
        wait_until("the agent accepts the service", || {
            (program.run(&self.cluster, name, &add).code == 0).then_some(())
        });
        self.labels.insert(name.to_owned(), label);
    }

    /// Restarts an agent with `program`. Every Consul port must then list the stored instances, and a changed one.
    fn replace(&mut self, name: &str, program: &Program, args: &[&str]) {
        self.cluster.stop(name);
        self.start(name, program, args);
        self.wait_for_labels(name);
        self.register(name, program);
        AGENTS.into_iter().for_each(|name| self.wait_for_labels(name));
    }

    /// Waits until the Consul port of the agent `name` lists every instance as passing, with its latest label.
    #[track_caller]
    fn wait_for_labels(&self, name: &str) {
        wait_until(&format!("the Consul port of {name} lists {:?}", self.labels), || {
            let log = self.cluster.log(name);
            let (_, rest) = log.rsplit_once(") listens on ")?.1.split_once("the Consul port is served at http://")?;
            let port = Api::new(rest.split_whitespace().next()?.parse().ok()?, Some(&self.api_token));
            let instances: Vec<Value> =
                serde_json::from_slice(&port.get("/v1/health/service/shop?passing").body).ok()?;
            let label =
                |it: &Value| Some((it["Node"]["Node"].as_str()?.into(), it["Service"]["Tags"][0].as_str()?.into()));
            (instances.iter().filter_map(label).collect::<BTreeMap<String, String>>() == self.labels).then_some(())
        });
    }
}

#[test]
fn cluster_with_light_agents_services_and_topics_is_rolled_back_and_upgraded_under_load() {
    let cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let new = current_build(&cluster);
    let mut deployment = Deployment::found(cluster, &old);
    let cluster = &deployment.cluster;
    old.run(cluster, "n1", &["topic", "create", "busy", "--shards", "3", "--timeout", "60s"]).ok();
    let endpoints = AgentAddrs::default();
    deployment.addrs.values().for_each(|addr| endpoints.add(addr.to_string()));
    let load = Load::by([&old, &new], &endpoints);
    let identity = Identity::load(&cluster.path("pki").join("admin")).unwrap();
    let options = ConnectOptions::new(SERVERS.map(|name| cluster.addr(name).to_string()), identity);
    let keyed_load = cluster.block_on(async {
        let client = Client::new(options.timeout(2 * WAIT_TIMEOUT)).unwrap();
        KeyedLoad::start(client.topic("busy").await.unwrap(), Duration::from_millis(200))
    });
    let replace = |deployment: &mut Deployment, name: &str, program: &Program, args: &[&str]| {
        let addr = deployment.addrs[name].to_string();
        endpoints.remove(&addr);
        deployment.replace(name, program, args);
        endpoints.add(addr);
        let acked = keyed_load.acked();
        wait_until("the load on the topic continues", || (keyed_load.acked() > acked).then_some(()));
    };

    // As in the manual, only the first agent has the cap, and it is the last to return to the release.
    for name in AGENTS {
        replace(&mut deployment, name, &new, if name == "n1" { &CAPPED } else { &[] });
    }
    assert_eq!(level(&deployment.cluster), RELEASED_LEVEL);
    for name in AGENTS.into_iter().rev() {
        replace(&mut deployment, name, &old, &[]);
    }
    for name in AGENTS {
        replace(&mut deployment, name, &new, &[]);
    }
    let cluster = &deployment.cluster;
    wait_for_raise(cluster);

    let all = ["tail", "--read", "linear", "--format", "json", "--timeout", "60s"];
    let appends = load.end(|| lines(new.run(cluster, "n1", &all).ok()));
    let verdict = cluster.block_on(keyed_load.finish()).unwrap_or_else(|error| panic!("{error}"));
    assert!(appends.acked > 100 && verdict.is_clean(), "{appends:?} {verdict:?}");
    println!(
        "figure: three servers and two light agents were upgraded, rolled back and upgraded: {appends:?}, {verdict:?}"
    );
}

/// After a start, 0.1.5 serves its Consul port only once each peer has answered its offers.
#[test]
fn released_agent_that_restarts_among_upgraded_ones_serves_its_consul_port() {
    for remaining in ["n3", "web2"] {
        let cluster = Cluster::new();
        let Some(old) = released(&cluster) else { return };
        let new = current_build(&cluster);
        let mut deployment = Deployment::found(cluster, &old);
        for name in AGENTS.into_iter().filter(|name| *name != remaining) {
            // The level would not wait for a light agent that is down.
            deployment.replace(name, &new, &CAPPED);
        }
        deployment.replace(remaining, &old, &[]);
    }
    println!("figure: a released server and a released light agent serve their Consul ports among upgraded agents");
}
