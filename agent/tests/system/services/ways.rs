//! Every way of finding a service gives the same answer, for each kind of instance and after each change.
#![cfg(target_os = "linux")]

use super::consul;
use super::dns::{dns_address, exchange, logged_address, query};
use crate::harness::api::{self, Api};
use crate::harness::cluster::wait_until;
use crate::harness::own::OwnCluster;
use crate::harness::program::Program;
use crate::harness::terminal::Session;
use hickory_proto::rr::{RData, RecordType};
use quorate::services::{CheckState, ServiceState};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::time::{Duration, Instant};

/// How long the ways may take to agree. The test then goes on, so that it reports all wrong cells.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A service, and how the agent `n2` defines it.
struct Kind {
    name: &'static str,
    /// `None` for an instance that has no port.
    host: Option<&'static str>,
    /// The ids of its instances, which share an address. Without any, it has one that released agents can represent.
    ids: &'static [&'static str],
}

const KINDS: [Kind; 6] = [
    Kind { name: "web", host: Some(""), ids: &[] },
    Kind { name: "orders_db", host: Some(""), ids: &[] },
    Kind { name: "OrdersApi", host: Some("127.0.0.2"), ids: &["api"] },
    Kind { name: "shop.cart", host: Some(""), ids: &["cart"] },
    Kind { name: "pair", host: Some(""), ids: &["pair-a", "pair-b"] },
    Kind { name: "portless", host: None, ids: &["job"] },
];

impl Kind {
    fn address(&self, port: u16) -> String {
        self.host.map_or_else(|| "127.0.0.3".into(), |host| format!("{host}:{port}"))
    }

    fn instance_ids(&self, port: u16) -> Vec<String> {
        match self.ids {
            [] => vec![format!("{}@{}", self.name, self.address(port))],
            ids => ids.iter().map(ToString::to_string).collect(),
        }
    }
}

/// What a way says about a healthy instance: its name, its port or 0, and whether it warns.
type Row = (String, u16, bool);

/// A way of asking the agent `n1`.
struct Way {
    name: &'static str,
    read: fn(&World) -> Vec<Row>,
    /// The documented limits of this way.
    traits: &'static [Trait],
}

#[derive(PartialEq)]
enum Trait {
    NeedsPort,
    MergesAddresses,
    HidesWarnings,
    HidesPorts,
    KeepsLostInstances,
}
use Trait::*;

const EVENTS: &[Trait] = &[NeedsPort, MergesAddresses, HidesWarnings];
const WAYS: [Way; 10] = [
    Way { name: "services", read: from_table, traits: &[] },
    Way {
        name: "services JSON",
        read: |it| from_json(&it.cluster.run_via("n1", &["services", "--format", "json"]).json()),
        traits: &[],
    },
    Way { name: "Rust", read: from_rust, traits: &[] },
    Way { name: "HTTP", read: |it| from_json(&it.api.get("/v1/services").ok()), traits: &[] },
    Way { name: "handler", read: |it| from_events(it, "handled"), traits: EVENTS },
    Way { name: "watch", read: |it| from_events(it, "watched"), traits: EVENTS },
    Way { name: "top", read: from_top, traits: &[HidesPorts] },
    Way { name: "metrics", read: from_metrics, traits: &[HidesPorts, HidesWarnings] },
    Way { name: "DNS", read: from_dns, traits: &[MergesAddresses, HidesWarnings, KeepsLostInstances] },
    Way { name: "Consul", read: from_consul, traits: &[KeepsLostInstances] },
];

impl Way {
    /// Returns what this way must say about `kind`, whose instances are healthy at `port`.
    fn expected(&self, kind: &Kind, port: u16, warns: bool) -> Vec<Row> {
        let has = |it| self.traits.contains(&it);
        let count = match kind.host {
            None if has(NeedsPort) => 0,
            _ if has(MergesAddresses) => 1,
            _ => kind.ids.len().max(1),
        };
        let port = if has(HidesPorts) || kind.host.is_none() { 0 } else { port };
        vec![(kind.name.into(), port, warns && !has(HidesWarnings)); count]
    }
}

fn port_of(address: &str) -> u16 {
    address.rsplit_once(':').map_or(0, |(_, port)| port.parse().unwrap())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn from_table(world: &World) -> Vec<Row> {
    let table = world.cluster.run_via("n1", &["services"]);
    let rows = table.ok().lines().skip(1).map(|line| Vec::from_iter(line.split_whitespace()));
    rows.map(|cells| (cells[0].into(), port_of(cells[1]), cells[3] == "warning")).collect()
}

fn from_json(listed: &Value) -> Vec<Row> {
    let row = |it: &Value| {
        assert_eq!(it["state"], "healthy");
        let warns = items(&it["checks"]).any(|check| check["state"] == "warning");
        (it["name"].as_str().unwrap().into(), port_of(it["address"].as_str().unwrap()), warns)
    };
    items(&listed["services"]).map(row).collect()
}

fn from_rust(world: &World) -> Vec<Row> {
    let all = world.cluster.block_on(world.client.services(None)).unwrap();
    let healthy = all.into_iter().filter(|it| it.state == ServiceState::Healthy);
    let warns =
        |details: &quorate::services::ServiceDetails| details.checks.iter().any(|it| it.state == CheckState::Warning);
    healthy.map(|it| (it.name, port_of(&it.address), it.details.as_deref().is_some_and(warns))).collect()
}

/// Returns the list that a script keeps from the lines in `file`, each of which has an event, a name and an address.
fn from_events(world: &World, file: &str) -> Vec<Row> {
    let text = fs::read_to_string(world.cluster.path(file)).unwrap_or_default();
    let mut list = BTreeSet::new();
    for line in text.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
        let words = Vec::from_iter(line.split_whitespace().skip_while(|word| !word.starts_with("service-")));
        let [event, name, address, ..] = words[..] else { continue };
        let row = (name.to_owned(), port_of(address), false);
        if event == "service-back" {
            list.insert(row)
        } else {
            list.remove(&row)
        };
    }
    list.into_iter().collect()
}

fn from_top(world: &World) -> Vec<Row> {
    let screen = world.top.screen();
    let rows = screen.lines().filter_map(|line| match Vec::from_iter(line.split_whitespace())[..] {
        [name, healthy, "of", ..] => Some(vec![(name.into(), 0, line.contains("warning")); healthy.parse().ok()?]),
        _ => None,
    });
    rows.flatten().collect()
}

fn from_metrics(world: &World) -> Vec<Row> {
    let page = world.monitoring.get("/metrics").text();
    let rows = page.lines().filter_map(|line| {
        let (name, count) = line.strip_prefix("quorate_services{service=\"")?.split_once("\",state=\"healthy\"} ")?;
        Some(vec![(name.into(), 0, false); count.parse::<f64>().unwrap() as usize])
    });
    rows.flatten().collect()
}

fn from_dns(world: &World) -> Vec<Row> {
    let ports = |name: String| {
        let answers = exchange(dns_address(&world.cluster), &query(&name, RecordType::SRV)).answers.into_iter();
        Vec::from_iter(answers.filter_map(|it| if let RData::SRV(srv) = it.data { Some(srv.port) } else { None }))
    };
    let rows = KINDS.iter().flat_map(|Kind { name, .. }| {
        let mut found = ports(format!("{name}.service.quorate"));
        let standard = ports(format!("_{name}._tcp.service.quorate"));
        found.retain(|port| standard.contains(port));
        found.into_iter().map(|port| (name.to_string(), port, false))
    });
    rows.collect()
}

fn from_consul(world: &World) -> Vec<Row> {
    let mut rows = Vec::new();
    for Kind { name, .. } in KINDS {
        for entry in items(&consul::get(&world.consul, &format!("health/service/{name}?stale"))) {
            let has = |status: &str| items(&entry["Checks"]).any(|check| check["Status"] == status);
            let port = entry["Service"]["Port"].as_u64().unwrap().try_into().unwrap();
            rows.extend((!has("critical")).then(|| (name.into(), port, has("warning"))));
        }
    }
    rows
}

struct World {
    top: Session,
    _watch: Program,
    client: quorate::client::Client,
    api: Api,
    consul: Api,
    monitoring: Api,
    cluster: OwnCluster,
}

impl World {
    fn start() -> Self {
        let mut cluster = OwnCluster::of(3);
        let script = format!("sed \"s/^/$QUORATE_EVENT /\" >> {}", cluster.path("handled").display());
        let handler = format!("service-failed,service-back={script}");
        cluster.stop("n1");
        cluster.restart("n1", &[&consul::PORTS[..], &["--dns", "127.0.0.1:0", "--event-handler", &handler]].concat());
        cluster.wait_group(3, 0);
        let token = api::token(&cluster, "reader", &["--role", "read"]);

        let mut watch = cluster.command(&["watch", "--agent", "n1"]);
        let watch = Program::start(watch.stdout(File::create(cluster.path("watched")).unwrap()));
        wait_until("the watch has begun", || {
            cluster.run_via("n1", &["event", "begun"]).ok();
            fs::read_to_string(cluster.path("watched")).unwrap().contains("begun").then_some(())
        });
        let mut top = Session::start(&cluster);
        top.send("\"$PROGRAM\" top --agent n1\n");
        top.expect("AGENT");
        Self {
            top,
            _watch: watch,
            client: cluster.pinned("n1"),
            api: Api::at(&cluster, "n1", &token),
            consul: consul::client(&cluster, Some(&token)),
            monitoring: Api::new(logged_address(&cluster, "metrics and health are served at http://"), None),
            cluster,
        }
    }

    fn change(&self, line: &str) {
        self.cluster.run_via("n2", &Vec::from_iter(["service"].into_iter().chain(line.split(' ')))).ok();
    }

    /// Runs `line` for each instance at `port`, with its id in place of `ID`.
    fn change_each(&self, port: u16, line: &str) {
        KINDS.iter().flat_map(|kind| kind.instance_ids(port)).for_each(|id| self.change(&line.replace("ID", &id)));
    }

    fn add(&self, port: u16) {
        for kind in &KINDS {
            let line = format!("add {} {} --ttl 1h", kind.name, kind.address(port));
            match kind.ids {
                [] => self.change(&line),
                ids => ids.iter().for_each(|id| self.change(&format!("{line} --id {id}"))),
            }
        }
        self.change_each(port, "renew --id ID");
    }

    /// Returns the cells of `step` that stay wrong. `healthy` has the port of the instances and whether they warn, if a way
    /// must list them.
    fn wrong_cells(&self, step: &str, healthy: impl Fn(&Way) -> Option<(u16, bool)>) -> Vec<String> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let mut wrong = Vec::new();
            for way in &WAYS {
                let rows = (way.read)(self);
                for kind in &KINDS {
                    let found = Vec::from_iter(rows.iter().filter(|(name, ..)| name == kind.name).cloned());
                    if found != healthy(way).map(|(port, warns)| way.expected(kind, port, warns)).unwrap_or_default() {
                        wrong.push(format!("{step} / {} / {}: {found:?}", way.name, kind.name));
                    }
                }
            }
            if wrong.is_empty() || Instant::now() >= deadline {
                return wrong;
            }
            std::thread::sleep(Duration::from_millis(250));
        }
    }
}

#[test]
fn every_way_of_finding_a_service_gives_the_same_answer() {
    if !Session::is_available() {
        return;
    }
    let world = World::start();
    world.add(81);
    let mut wrong = world.wrong_cells("added", |_| Some((81, false)));

    world.add(82);
    KINDS.iter().filter(|kind| kind.ids.is_empty()).for_each(|kind| world.change(&format!("remove {} :81", kind.name)));
    wrong.extend(world.wrong_cells("moved", |_| Some((82, false))));

    world.change("add-check disk=ttl:1h --whole-agent");
    world.change("renew --check disk --warn full");
    wrong.extend(world.wrong_cells("agent's warning", |_| Some((82, true))));
    world.change("remove --check disk");
    wrong.extend(world.wrong_cells("after the agent's warning", |_| Some((82, false))));

    for (step, line, healthy) in [
        ("warning", "renew --check service:ID --warn slow", Some((82, true))),
        ("failing", "renew --id ID --fail broken", None),
        ("recovered", "renew --id ID", Some((82, false))),
        ("in maintenance", "maintenance --id ID", None),
        ("after maintenance", "maintenance --id ID --undo", Some((82, false))),
        ("removed", "remove --id ID", None),
    ] {
        world.change_each(82, line);
        wrong.extend(world.wrong_cells(step, |_| healthy));
    }

    world.add(83);
    wrong.extend(world.wrong_cells("added again", |_| Some((83, false))));
    ["n2", "n3"].into_iter().for_each(|name| world.cluster.pause(name));
    world
        .cluster
        .wait_member("n1", "both have failed", |all| all.iter().filter(|it| it.state == "failed").count() == 2);
    wrong.extend(world.wrong_cells("cut off", |way| way.traits.contains(&KeepsLostInstances).then_some((83, false))));
    ["n2", "n3"].into_iter().for_each(|name| world.cluster.signal(name, "CONT"));
    world.cluster.wait_group(3, 0);
    wrong.extend(world.wrong_cells("in contact again", |_| Some((83, false))));
    assert!(wrong.is_empty(), "{} cells are wrong:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn dns_notices_a_crash_among_connected_agents_without_a_quorum() {
    let mut cluster = OwnCluster::with(1, &["--dns", "127.0.0.1:0"]);
    let light = ["n2", "n3", "n4", "n5"];
    light.into_iter().for_each(|name| cluster.add(name, &["--light", "--dns", "127.0.0.1:0"]));
    cluster.retry_on("n3", &["service", "add", "web", ":80", "--no-check"]);
    let prefix = "DNS queries for services are answered at ";
    let log = cluster.wait_log("n2", &[prefix]);
    let dns = log.split_once(prefix).unwrap().1.split_whitespace().next().unwrap().parse().unwrap();
    let count = || exchange(dns, &query("web.service.quorate", RecordType::SRV)).answers.len();
    wait_until("DNS has the instance", || (count() == 1).then_some(()));
    cluster.kill("n1");
    cluster.wait_status("n2", "that there is no leader", |status| status.leader.is_none());
    cluster.kill("n3");
    wait_until("DNS drops the instance", || (count() == 0).then_some(()));
}
