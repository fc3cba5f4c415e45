//! The table of problems: each fault, in the main log and in a shard, on each surface that an operator watches.
#![cfg(target_os = "linux")]

use crate::harness::api::{API, Api, addr_in};
use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::machines::{add, diverge, open};
use crate::harness::prometheus::{HTTP, Prometheus, metrics_addr};
use crate::harness::small_disk::{self, SmallDisk};
use crate::harness::terminal::Session;
use crate::topics::fixture::{create_topic, shard_client, shard_folders, wait_for_level};
use quorate::client::{Client, Start};
use quorate::record::Record;
use quorate_certs::Role;
use quorate_protocol::retention::{Policy, RetentionRequest};
use serde_json::Value;
use std::time::{Duration, Instant};

/// What the surfaces show for a fault. All but Prometheus ask the agent `n1`.
struct Signs {
    /// A part of the text in `status`, `top` and the console.
    text: &'static str,
    /// The code in `status`, if the problem has one, and in `doctor`.
    code: Option<&'static str>,
    /// A query that has a result.
    metric: &'static str,
    alert: &'static str,
}

macro_rules! table {
    ($($name:ident: $fault:ident($shard:literal) => $($text:literal, $code:expr, $metric:literal, $alert:literal;)+)+) => {$(
        #[test]
        fn $name() {
            let Some(scene) = $fault($shard) else { return };
            [$(Signs { text: $text, code: $code, metric: $metric, alert: $alert }),+].iter().for_each(|it| scene.check(it));
        }
    )+};
}

table! {
    no_leader_in_main_log: no_leader(0) =>
        "no leader", Some("E0130"), "quorate_raft_has_leader == 0", "QuorateNoLeader";
    no_leader_in_shard: no_leader(1) =>
        "has no leader for 1 shard", Some("E0171"), "quorate_shard_unavailable{topic='t'}", "QuorateShardNoLeader";
    lost_replica_in_main_log: lost_replica(0) =>
        "voter n3", Some("E0131"), "quorate_problems{code='E0131'}", "QuorateNoFailureTolerated";
    lost_replica_in_shard: lost_replica(1) =>
        "n3 has lost a replica", Some("E0173"), "quorate_problems{code='E0173'}", "QuorateShardNoFailureTolerated";
    full_disk_in_main_log: full_disk(0) =>
        "the disk of n3", Some("E0120"), "quorate_disk_full == 1", "QuorateDiskLow";
    full_disk_in_shard: full_disk(1) =>
        "topic t, on n3: a disk is nearly full", Some("E0120"), "quorate_disk_full == 1", "QuorateDiskLow";
    two_zones_in_main_log: two_zones(0) =>
        "only two zones", None, "quorate_problems{code='none'}", "QuorateUnhealthy";
    two_zones_in_shard: two_zones(1) =>
        "topic t: the voters are in only two zones", None, "quorate_problems{code='none'}", "QuorateUnhealthy";
    notices_in_main_log: stuck_programs(0) =>
        "main log: records of a consumer", Some("E0166"), "quorate_notices{code='E0166'} > 0", "QuorateConsumerLostRecords";
        "main log: a pin keeps", Some("E0169"), "quorate_notices{code='E0169'} > 0", "QuoratePinBlocksRetention";
        "main log: the replicas of a", Some("E0170"), "quorate_notices{code='E0170'} > 0", "QuorateMachineDiverged";
        "main log: a state machine has", Some("E0179"), "quorate_notices{code='E0179'} > 0", "QuorateMachineStopped";
    notices_in_shard: stuck_programs(1) =>
        "topic t: records of a consumer", Some("E0166"), "quorate_notices{code='E0166'} > 0", "QuorateConsumerLostRecords";
        "topic t: a pin keeps", Some("E0169"), "quorate_notices{code='E0169'} > 0", "QuoratePinBlocksRetention";
        "topic t: the replicas of a", Some("E0170"), "quorate_notices{code='E0170'} > 0", "QuorateMachineDiverged";
        "topic t: a state machine has", Some("E0179"), "quorate_notices{code='E0179'} > 0", "QuorateMachineStopped";
}

/// A cluster with the surfaces that must be set up while it works.
struct Scene {
    prometheus: Option<Prometheus>,
    cluster: Cluster,
    api: Api,
    disk: Option<SmallDisk>,
}

/// Starts one agent for each item of `flags`, of which `n3` may have a small disk.
fn start(flags: &[&[&str]], has_small_disk: bool) -> Option<(Cluster, Option<SmallDisk>)> {
    let mut cluster = Cluster::new();
    let disk = has_small_disk.then(|| SmallDisk::on(cluster.data("n3"))).flatten();
    if has_small_disk && disk.is_none() {
        return None;
    }
    cluster.start("n1", &[&["--bootstrap"], &HTTP[..], &API, flags[0]].concat());
    let seed = cluster.addr("n1").to_string();
    for (n, more) in (1..).zip(flags).skip(1) {
        let (name, args) = (format!("n{n}"), [&["--join", &seed], &HTTP[..], more].concat());
        match disk.as_ref().filter(|_| n == 3) {
            Some(disk) => small_disk::start(&mut cluster, disk, &name, "127.0.0.1:0", &args),
            None => cluster.start(&name, &args),
        }
        let voters = (n - 1) | 1;
        cluster.wait_group(voters, n - voters);
    }
    wait_for_level(&cluster);
    Some((cluster, disk))
}

impl Scene {
    /// Starts the agents, and creates the topic `t` unless `shard` is the main log.
    fn new(shard: u32, flags: &[&[&str]], has_small_disk: bool) -> Option<Self> {
        let (cluster, disk) = start(flags, has_small_disk)?;
        let prometheus = Prometheus::start(&cluster, "1s");
        let token = wait_until("a token is created", || {
            let created =
                cluster.run_via("n1", &["token", "create", "api", "console", "--role", "read", "--format", "json"]);
            (created.code == 0).then(|| created.json()["token"].as_str().unwrap().to_owned())
        });
        let api = Api::new(wait_until("the agent serves the API", || addr_in(&cluster.log("n1"))), Some(&token));
        wait_until("the agent knows the token", || (api.get("/v1/members").status == 200).then_some(()));
        if shard > 0 {
            create_topic(&cluster, "t", 1);
        }
        Some(Self { prometheus, cluster, api, disk })
    }

    fn json(&self, command: &str) -> Value {
        let output = self.cluster.run_via("n1", &[command, "--format", "json", "--timeout", "9s"]);
        serde_json::from_str(&output.out).unwrap_or_default()
    }

    fn check(&self, signs: &Signs) {
        let &Signs { text, code, metric, alert } = signs;
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let has_text = |value: &Value| value.as_str().is_some_and(|it| it.contains(text));
        let in_status = |status: &Value| {
            let mut problems = list(&status["problems"]).into_iter().zip(list(&status["problem_codes"]));
            problems.any(|(problem, its_code)| has_text(&problem) && its_code.as_str() == code)
                || list(&status["notices"]).iter().any(|it| has_text(&it["text"]) && it["code"].as_str() == code)
        };
        let in_doctor =
            |report: &Value| list(&report["findings"]).iter().any(|it| it["code"] == code.unwrap_or("E0190"));
        wait_for(&format!("`status` shows {text}"), || self.json("status"), in_status);
        wait_for(&format!("`doctor` shows {text}"), || self.json("doctor"), in_doctor);
        // The console's pages show these two responses.
        wait_for(&format!("the console shows {text}"), || self.api.get("/v1/status").json(), in_status);
        wait_for(
            &format!("the console's doctor shows {text}"),
            || self.api.get("/v1/doctor?timeout=9s").json(),
            in_doctor,
        );
        if Session::is_available() {
            let (addr, certs) = (self.cluster.addr("n1"), self.cluster.client_certs("admin", Role::Admin));
            let mut session = Session::start(&self.cluster);
            session.send(&format!("stty cols 200; \"$PROGRAM\" top --addr {addr} --certs {}\n", certs.display()));
            wait_for(&format!("`top` shows {text}"), || session.screen(), |screen| screen.contains(text));
            session.send("q");
            session.expect("\x1b[?1049l");
        }
        if let Some(prometheus) = &self.prometheus {
            wait_for(metric, || prometheus.labels(metric, "instance"), |instances| !instances.is_empty());
            // An alert about one agent must concern the agent with the fault. This machine's own disk may be low too.
            let firing = format!("ALERTS{{alertname='{alert}',alertstate='firing'");
            let firing = format!("{firing},instance=''}} or {firing}}} and on (instance) ({metric})");
            wait_for(alert, || prometheus.labels(&firing, "alertname"), |alerts| !alerts.is_empty());
        }
    }
}

/// Waits until the result of `read` satisfies `holds`. A timeout reports the last result.
fn wait_for<T: std::fmt::Debug>(what: &str, read: impl Fn() -> T, holds: impl Fn(&T) -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT - Duration::from_secs(1);
    wait_until(what, || {
        let last = read();
        assert!(holds(&last) || Instant::now() < deadline, "timed out waiting for: {what}; last: {last:#?}");
        holds(&last).then_some(())
    });
}

const NO_REPLICAS: [&str; 2] = ["--shard-replicas-max", "0"];

/// The shard's only holder is a learner of the main log, so no running agent has a replica.
fn no_leader(shard: u32) -> Option<Scene> {
    let mut scene = Scene::new(shard, &[&NO_REPLICAS[..], &[], &[]][..3 - shard as usize], false)?;
    scene.cluster.running()[1..].iter().for_each(|name| scene.cluster.kill(name));
    Some(scene)
}

fn lost_replica(shard: u32) -> Option<Scene> {
    let mut scene = Scene::new(shard, &[&[][..]; 3], false)?;
    scene.cluster.kill("n3");
    if shard > 0 {
        std::fs::remove_dir_all(&shard_folders(&scene.cluster, "n3")[&shard]).unwrap();
        scene.cluster.restart("n3", &[]);
    }
    Some(scene)
}

/// A shard stops at about 21 MiB of this disk, and the main log and the alert for low space at about 6 MiB.
fn full_disk(shard: u32) -> Option<Scene> {
    let scene = Scene::new(shard, &[&[][..]; 3], true)?;
    scene.disk.as_ref()?.leave_free(if shard == 0 { 3 << 20 } else { 15 << 20 });
    Some(scene)
}

/// For the shard, the main log has a voter in a third zone, which takes no replicas.
fn two_zones(shard: u32) -> Option<Scene> {
    let (a, b, c) = (["--tag", "zone=a"], ["--tag", "zone=b"], [["--tag", "zone=c"], NO_REPLICAS].concat());
    if shard == 0 { Scene::new(0, &[&a, &a, &b], false) } else { Scene::new(shard, &[&c, &a, &b, &a], false) }
}

/// Creates a consumer at the start of `log`, and closes it.
fn create_consumer(cluster: &Cluster, log: &Client, name: &str) {
    cluster.block_on(async { log.consumer(name).begin(Start::First).open().await?.close().await }).unwrap();
}

/// A consumer is behind the trim, a pin blocks the retention policy, one machine has diverged, and one has stopped.
fn stuck_programs(shard: u32) -> Option<Scene> {
    let scene = Scene::new(shard, &[&[]], false)?;
    let (cluster, log) = (&scene.cluster, shard_client(&scene.cluster, "n1", shard));
    create_consumer(cluster, &log, "mailer");
    cluster.block_on(log.append(&["a", "b", "c", "d"].map(Record::of))).unwrap();
    cluster.block_on(log.pin("view/orders", 2)).unwrap();
    add(cluster, &open(cluster, &log, "ledger"), [5]);
    diverge(cluster, &log, "ledger");
    let seats = open(cluster, &log, "seats");
    let activation = Record { stream: "seats/commands".into(), kind: "quorate-activate".into(), ..Record::of("2") };
    cluster.block_on(log.append(&[activation])).unwrap();
    cluster.block_on(seats.stopped());
    cluster.block_on(log.keep(RetentionRequest::Keep(Policy::new(None, None, Some(1))))).unwrap();
    let in_doctor =
        |report: &Value| ["mailer", "view/orders", "ledger", "seats"].iter().all(|it| report.to_string().contains(it));
    wait_for("the doctor names all four", || scene.json("doctor"), in_doctor);
    wait_for("there are notices", || scene.json("status"), |it| it["healthy"] == true && it["notices"][3].is_object());
    Some(scene)
}

#[test]
fn consumer_behind_the_policy_of_its_stream_has_a_notice() {
    for limit in [["--age", "1s"], ["--records", "1"]] {
        let cluster = Cluster::of(1);
        let run = |args: &[&str]| cluster.run_via("n1", args);
        cluster.block_on(cluster.client("n1").append(&["a", "b", "c"].map(Record::of))).unwrap();
        run(&["consume", "mailer", "--stream", "default", "-o", "start", "-n", "1"]).ok();
        run(&[&["stream", "keep", "default", "--yes"][..], &limit].concat()).ok();
        wait_for("there is a notice", || run(&["status"]).out, |status| status.contains("[E0166]"));
    }
}

#[test]
fn leaders_report_the_largest_consumer_lags() {
    let (cluster, _) = start(&[&[]], false).unwrap();
    let prometheus = Prometheus::start(&cluster, "1s");
    create_topic(&cluster, "t", 1);
    let name = r#"a "quoted\" name"#;
    for (shard, records) in [(0, 3), (1, 10_001)] {
        let log = shard_client(&cluster, "n1", shard);
        create_consumer(&cluster, &log, name);
        for batch in vec![Record::of("x"); records].chunks(1_000) {
            cluster.block_on(log.append(batch)).unwrap();
        }
    }
    let main = cluster.client("n1");
    let idle = |n| {
        let idle = main.consumer(&format!("idle-{n}")).begin(Start::End);
        cluster.spawn_task(async move { idle.open().await?.close().await })
    };
    (0..110).map(idle).collect::<Vec<_>>().into_iter().for_each(|task| cluster.block_on(task).unwrap().unwrap());

    let page = Api::new(metrics_addr(&cluster, "n1"), None).get("/metrics").text();
    let lags: Vec<_> = page.lines().filter_map(|line| line.strip_prefix("quorate_consumer_lag_records")).collect();
    assert_eq!(lags.len(), 100 + 1, "{page}");
    assert!(lags.contains(&r#"{consumer="a \"quoted\\\" name",topic="",shard="0"} 3.0"#), "{lags:?}");
    if let Some(prometheus) = prometheus {
        let query = "ALERTS{alertname='QuorateConsumerLags',alertstate='firing',topic='t'}";
        wait_for("the alert names the group", || prometheus.labels(query, "consumer"), |names| names.contains(name));
    }
}

#[test]
fn no_alert_fires_while_shards_move() {
    let (mut cluster, _) = start(&[&[], &[], &[], &NO_REPLICAS], false).unwrap();
    create_topic(&cluster, "t", 6);
    let http = metrics_addr(&cluster, "n4").to_string();
    let Some(prometheus) = Prometheus::start(&cluster, "10s") else { return };
    wait_for("all agents are scraped", || prometheus.labels("up == 1", "instance"), |up| up.len() == 4);

    cluster.stop("n4");
    cluster.restart("n4", &["--http", &http]);
    let (client, held) = (cluster.client("n1"), "count by (instance) (quorate_shard_is_leader) >= 4");
    wait_for("each agent has its share", || prometheus.labels(held, "instance"), |holders| holders.len() == 4);
    wait_until("no shard moves", || {
        cluster.block_on(client.topics()).ok()?[0].shards.iter().all(|shard| shard.moving.is_none()).then_some(())
    });
    // An alert that is pending may still fire. The ones about latency, elections and space depend on this machine.
    let alerts = "ALERTS{alertname!~'QuorateSlow.*|QuorateLeaderChanges|QuorateDiskLow'}";
    wait_for("no alert is pending", || prometheus.labels(alerts, "alertname"), |pending| pending.is_empty());
    let fired = format!("last_over_time({}[10m])", alerts.replace('}', ",alertstate='firing'}"));
    assert_eq!(prometheus.labels(&fired, "alertname"), [].into());
    assert_eq!(prometheus.labels("max_over_time(quorate_disk_full[10m]) == 1", "instance"), [].into());
}

#[test]
fn removed_agent_calls_no_shard_leaderless() {
    let (mut cluster, _) = start(&[&[], &NO_REPLICAS], false).unwrap();
    create_topic(&cluster, "t", 1);
    wait_until("n2 has the catalog", || cluster.data("n2").join("catalog").exists().then_some(()));
    cluster.kill("n2");
    wait_until("n2 is removed", || (cluster.run_via("n1", &["forget", "n2"]).code == 0).then_some(()));
    cluster.restart("n2", &HTTP);
    for command in ["doctor", "status"] {
        let report = || cluster.run_via("n2", &[command, "--format", "json"]).out;
        wait_for("the agent knows that it was removed", report, |report| report.contains("E0107"));
        assert!(!report().contains("E0171"), "{}", report());
    }
    let page = Api::new(metrics_addr(&cluster, "n2"), None).get("/metrics").text();
    assert!(!page.contains("quorate_shard_unavailable"), "{page}");
    for command in [&["topic", "list"][..], &["topic", "show", "t"]] {
        let warnings = cluster.run_via("n2", command).err;
        assert!(warnings.contains("no longer a member"), "{warnings}");
    }
}
