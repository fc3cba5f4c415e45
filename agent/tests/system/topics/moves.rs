//! Tests of replicas that move: growing and shrinking under load, replacing what is lost, and the reports on moves.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::output::CommandOutput;
use crate::topics::bound_stream::Connection;
use crate::topics::fixture::{append, create_topic, shard_client, shard_folders, values, wait_for_level};
use crate::topics::keyed_load::KeyedLoad;
use crate::topics::spread::{MoveWatch, is_even, is_whole, share_of};
use crate::topics::storage::openings;
use quorate::topics::{TopicInfo, TopicState};
use quorate_certs::Role;
use quorate_protocol::retention::RetentionRequest;
use quorate_raft::wal::{self, OsDisk};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use std::{env, fs};

const HTTP: [&str; 2] = ["--http", "127.0.0.1:0"];

/// Starts `agents` agents that serve metrics, and that get replicas soon after they start or restart.
fn impatient_cluster(agents: usize) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.start("n1", &[&HTTP[..], &["--bootstrap"]].concat());
    (2..=agents).for_each(|number| join(&mut cluster, &format!("n{number}")));
    cluster.wait_group(3, agents - 3);
    wait_for_level(&cluster);
    configure(&cluster, "--set stabilization=100ms --set flaps_max=16 --set flap_window=10s");
    cluster
}

pub(super) fn join(cluster: &mut Cluster, name: &str) {
    let seed = cluster.addr(&cluster.running()[0]).to_string();
    cluster.start(name, &[&HTTP[..], &["--join", &seed]].concat());
}

pub(super) fn configure(cluster: &Cluster, settings: &str) {
    let line = format!("autopilot config {settings}");
    wait_until("the settings are stored", || (run(cluster, &cluster.running()[0], &line).code == 0).then_some(()));
}

#[track_caller]
fn run(cluster: &Cluster, via: &str, line: &str) -> CommandOutput {
    cluster.run_via(via, &line.split(' ').collect::<Vec<_>>())
}

/// Waits until the only topic, as the first running agent lists it, satisfies `holds`.
#[track_caller]
pub(super) fn wait_topic(cluster: &Cluster, what: &str, mut holds: impl FnMut(&TopicInfo) -> bool) -> TopicInfo {
    let (client, mut last) = (cluster.pinned(&cluster.running()[0]), String::new());
    wait_until(what, || {
        let topic = cluster.block_on(client.topics()).ok()?.pop()?;
        let shards =
            topic.shards.iter().map(|it| format!("{} {:?} {:?} {:?}", it.state, it.leader, it.target, it.moving));
        let shards = shards.collect::<Vec<_>>().join("\n");
        // The output of a failed test shows how far the moves have come.
        if std::mem::replace(&mut last, shards) != last {
            eprintln!("waiting until {what}:\n{last}");
        }
        holds(&topic).then_some(topic)
    })
}

/// Returns the value of a metric of the topic `t` on the agent `name`, by shard. Series of one shard are added.
fn metric(cluster: &Cluster, name: &str, metric: &str) -> BTreeMap<u32, f64> {
    let log = cluster.log(name);
    let Some((_, rest)) = log.rsplit_once("metrics and health are served at http://") else { return BTreeMap::new() };
    let (mut page, mut values) = (String::new(), BTreeMap::new());
    if let Ok(mut stream) = TcpStream::connect(rest.split_whitespace().next().unwrap()) {
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: agent\r\nConnection: close\r\n\r\n").unwrap();
        stream.read_to_string(&mut page).unwrap();
    }
    let prefix = format!("quorate_shard_{metric}{{topic=\"t\",shard=\"");
    for series in page.lines().filter_map(|line| line.strip_prefix(&prefix)) {
        let (shard, value) = (series.split('"').next().unwrap(), series.rsplit(' ').next().unwrap());
        *values.entry(shard.parse().unwrap()).or_default() += value.parse::<f64>().unwrap();
    }
    values
}

/// Waits until the running agents have equal shares, and folders and metrics for only their own replicas.
#[track_caller]
fn settle(cluster: &Cluster, watch: &mut MoveWatch) -> TopicInfo {
    let agents = cluster.running();
    wait_topic(cluster, "the replicas and leaders are even, and the moved ones are gone", |topic| {
        watch.observe(topic);
        let is_clean = |name: &String| {
            let held = topic.shards.iter().filter(|shard| shard.voters.contains(name));
            let leads: BTreeMap<u32, f64> =
                held.map(|it| (it.shard, (it.leader.as_ref() == Some(name)).into())).collect();
            shard_folders(cluster, name).keys().eq(leads.keys()) && metric(cluster, name, "is_leader") == leads
        };
        is_even(topic, &agents) && agents.iter().all(is_clean)
    })
}

/// Kills and restarts the leader of a moving shard, or of any shard if `is_over` holds first. Spares the agent `spared`.
fn kill_leader(cluster: &mut Cluster, watch: &mut MoveWatch, spared: &str, is_over: impl Fn(&TopicInfo) -> bool) {
    let victim = |topic: &TopicInfo| {
        let shards = topic.shards.iter().filter(|shard| shard.moving.is_some() || is_over(topic));
        shards.filter_map(|shard| shard.leader.clone()).find(|leader| leader != spared)
    };
    let mut name = None;
    wait_topic(cluster, "a shard moves", |topic| {
        watch.observe(topic);
        name = victim(topic);
        name.is_some()
    });
    cluster.kill(name.as_ref().unwrap());
    cluster.restart(&name.unwrap(), &HTTP);
}

/// Makes the agent `name` depart with the command `line`, and kills a leader meanwhile.
fn depart(cluster: &mut Cluster, watch: &mut MoveWatch, name: &str, line: &str) {
    let via = if line == "leave" { name } else { "n1" };
    let mut command = cluster.command_via(via, &cluster.client_certs("admin", Role::Admin), &[]);
    command.args(line.split(' '));
    let departure = std::thread::spawn(move || {
        // The kill may interrupt the request, or make the departure unsafe for a moment. An agent that has left
        // meanwhile is not reachable.
        wait_until("the departure succeeds", || {
            let output = CommandOutput::run(&mut command);
            eprintln!("exit code {}: {}", output.code, output.err);
            (output.code == 0 || command.get_args().any(|arg| arg == "leave") && output.code == 3).then_some(())
        });
    });
    kill_leader(cluster, watch, name, |_| departure.is_finished());
    departure.join().unwrap();
    if line == "leave" {
        assert_eq!(cluster.wait_exit(name), 0);
    } else {
        cluster.kill(name);
    }
}

/// `QUORATE_MOVE_ROUNDS` repeats the test on one cluster, with more shards and load.
#[test]
fn cluster_grows_to_six_agents_and_shrinks_under_load_while_leaders_are_killed() {
    let rounds: Option<usize> = env::var("QUORATE_MOVE_ROUNDS").ok().map(|rounds| rounds.parse().unwrap());
    let (shards, interval_ms) = if rounds.is_some() { (12, 20) } else { (4, 500) };
    let mut cluster = impatient_cluster(3);
    let mut watch = MoveWatch::new(&create_topic(&cluster, "t", shards));
    let client = cluster.pinned_with_timeout("n1", WAIT_TIMEOUT);
    let interval = Duration::from_millis(interval_ms);
    let load = cluster.block_on(async { KeyedLoad::start(client.topic("t").await.unwrap(), interval) });

    for round in 0..rounds.unwrap_or(1) {
        let added = [4, 5, 6].map(|number| format!("n{}", number + 3 * round));
        added.iter().for_each(|name| join(&mut cluster, name));
        let agents = cluster.running();
        kill_leader(&mut cluster, &mut watch, "", |topic| is_even(topic, &agents));
        let topic = settle(&cluster, &mut watch);
        assert!(added.iter().all(|name| share_of(&topic, name).0 == shards as usize / 2), "{topic:#?}");

        depart(&mut cluster, &mut watch, &added[0], &format!("remove {}", added[0]));
        depart(&mut cluster, &mut watch, &added[1], "leave");
        let line = format!("remove {}", added[2]);
        let removed = wait_until("the removal is safe", || Some(run(&cluster, "n1", &line)).filter(|it| it.code == 0));
        assert!(!removed.err.contains("tolerate fewer failures"), "{}", removed.err);
        wait_topic(&cluster, "the removed agent has no replica", |topic| share_of(topic, &added[2]).0 == 0);
        cluster.kill(&added[2]);
        settle(&cluster, &mut watch);
    }
    let acked = load.acked();
    let verdict = cluster.block_on(load.finish()).unwrap();
    println!("{} replicas moved; {verdict:?}", watch.replicas_moved);
    assert!(verdict.is_clean() && acked > 0, "{verdict:?}");
    wait_until("each agent's metrics count all records", || {
        let has_all =
            |name: &String| metric(&cluster, name, "committed_offset").values().sum::<f64>() == verdict.records as f64;
        cluster.running().iter().all(has_all).then_some(())
    });
}

#[test]
fn lost_and_dead_replicas_are_replaced_and_a_restart_moves_none() {
    let mut cluster = impatient_cluster(4);
    let mut watch = MoveWatch::new(&create_topic(&cluster, "t", 2));
    let topic = settle(&cluster, &mut watch);
    let [trimmed, other] = &topic.shards[..] else { panic!("{topic:?}") };
    // Two agents have both shards, and each of the others has one.
    let loser = trimmed.voters.iter().rfind(|name| other.voters.contains(name)).unwrap();
    let taker = other.voters.iter().find(|name| !trimmed.voters.contains(name)).unwrap();
    let log = shard_client(&cluster, "n1", trimmed.shard);
    // Entries are deleted only up to the older of two checkpoints, and each trim to the end causes one.
    for offset in 0..3 {
        assert_eq!(append(&cluster, &log, &offset.to_string()), offset);
        wait_until("the trim succeeds", || {
            cluster.block_on(log.keep(RetentionRequest::Trim { before: offset + 1 })).ok()
        });
    }
    append(&cluster, &log, "kept");
    for name in &trimmed.voters {
        let disk = OsDisk::open_to_look(shard_folders(&cluster, name)[&trimmed.shard].join("log")).unwrap();
        wait_until("the entries are deleted", || wal::peek(&disk).ok().filter(|meta| meta.start.next_offset > 0));
    }
    for name in ["appends_total", "leader_changes_total", "bytes", "tolerates"] {
        let total = || {
            trimmed.voters.iter().filter_map(|agent| metric(&cluster, agent, name).remove(&trimmed.shard)).sum::<f64>()
        };
        wait_until(&format!("the metric {name} is positive"), || (total() > 0.0).then_some(()));
    }

    let (moved, agents) = (watch.replicas_moved, cluster.running());
    cluster.kill(loser);
    wait_topic(&cluster, "both shards miss the agent", |it| {
        it.shards.iter().all(|it| it.state == TopicState::Degraded)
    });
    cluster.restart(loser, &HTTP);
    settle(&cluster, &mut watch);
    assert_eq!(watch.replicas_moved, moved);

    let other_logs = [cluster.data(taker), shard_folders(&cluster, taker)[&other.shard].clone()];
    let count_openings = || other_logs.each_ref().map(|folder| openings(folder).0);
    let openings_before = count_openings();
    cluster.kill(loser);
    fs::remove_dir_all(&shard_folders(&cluster, loser)[&trimmed.shard]).unwrap();
    cluster.restart(loser, &HTTP);
    wait_topic(&cluster, "the lost replica is replaced", |it| {
        is_whole(it, &agents) && it.shards[0].voters.contains(taker)
    });
    assert!(!settle(&cluster, &mut watch).shards[0].voters.contains(loser));
    assert_eq!(Connection::admin(&cluster, taker).wait_applied(trimmed, 4).first, 3);
    assert_eq!(count_openings(), openings_before, "the other logs of the agent were not reopened");
    wait_until("the loss is no longer reported", || (run(&cluster, "n1", "status --check").code == 0).then_some(()));

    // The agent that has lost the shard does not get it again, so it needs a new one.
    configure(&cluster, "--set replace_after=1s");
    cluster.kill(taker);
    join(&mut cluster, "n5");
    assert!(settle(&cluster, &mut watch).shards[0].voters.contains(&"n5".into()));
    let log = shard_client(&cluster, "n5", trimmed.shard);
    assert_eq!(values(&cluster, &log), ["kept"]);
}

#[test]
fn departure_waits_for_a_blocked_move_and_can_be_cancelled() {
    let mut cluster = impatient_cluster(4);
    let shard = create_topic(&cluster, "t", 1).shards.remove(0);
    let taker = cluster.running().into_iter().find(|name| !shard.voters.contains(name)).unwrap();
    let leaver = shard.target[2].clone();
    // A file in the place of the directory keeps the only other agent from creating a replica.
    let obstacle = cluster.data(&taker).join("shards");
    let _ = fs::remove_dir(&obstacle);
    fs::write(&obstacle, "").unwrap();

    let (progress, mut seconds) = (format!("{leaver} holds 1 of 1 replicas; shard 1: {leaver} -> {taker} 0%"), 2);
    // The second removal finds the departure in progress, and so does the agent's own request.
    for (via, line) in
        [(&taker, format!("remove {leaver}")), (&taker, format!("remove {leaver}")), (&leaver, "leave".into())]
    {
        let waited = wait_until("the command reports its progress", || {
            let output = run(&cluster, via, &format!("{line} --timeout {seconds}s"));
            assert_ne!(output.code, 0, "{}", output.out);
            let is_reported = output.code == 7 && output.err.contains(&progress);
            seconds += u32::from(!is_reported);
            is_reported.then_some(output)
        });
        assert!(waited.err.contains(&format!("`quorate drain --undo {leaver}`")), "{}", waited.err);
    }
    wait_until("the commands and the metrics show the move", || {
        let json = |line: &str| run(&cluster, &taker, &format!("{line} --format json")).json();
        let (moving, text) = (json("topic show t")["shards"][0]["moving"].take(), format!("{leaver} -> {taker} 0%"));
        let is_shown = [&moving["from"], &moving["to"], &moving["percent"]]
            == [&json!([leaver]), &json!([taker]), &json!(0)]
            && json("topic list")["topics"][0]["moving"] == 1
            && json("status")["shards"]["moving"] == 1
            && ["topic show t", "status"].iter().all(|line| run(&cluster, &taker, line).out.contains(&text));
        let is_stalled =
            |name: &String| metric(&cluster, name, "move_stalled_seconds").values().any(|secs| *secs > 0.0);
        (is_shown && shard.voters.iter().any(is_stalled)).then_some(())
    });

    run(&cluster, &taker, &format!("drain --undo {leaver} --timeout 60s")).ok();
    fs::remove_file(&obstacle).unwrap();
    let agents = cluster.running();
    let topic = wait_topic(&cluster, "the move has ended", |topic| is_whole(topic, &agents));
    // If the agent were still departing, it would not take the next replica, and the shard would shrink.
    let next = topic.shards[0].voters.iter().rfind(|name| ![&leaver, &taker].contains(name)).unwrap();
    wait_until("the agent leaves", || matches!(run(&cluster, next, "leave").code, 0 | 3).then_some(()));
    assert_eq!(cluster.wait_exit(next), 0);
    let agents = cluster.running();
    wait_topic(&cluster, "the agent whose removal was cancelled holds the shard", |topic| is_whole(topic, &agents));

    // Without an agent that can take the replica, the shard shrinks.
    let line = format!("remove {leaver} --format json");
    let removed = wait_until("the removal is safe", || Some(run(&cluster, &taker, &line)).filter(|it| it.code == 0));
    assert!(removed.err.contains("replicas_lost"), "{}", removed.err);
    wait_until("too few replicas are reported", || {
        let status = run(&cluster, &taker, "status --check");
        (status.code == 9 && status.out.contains("E0178")).then_some(())
    });
}

#[test]
fn removal_of_a_stopped_agent_returns_when_its_replicas_are_replaced() {
    for verb in ["remove", "forget"] {
        let mut cluster = impatient_cluster(4);
        create_topic(&cluster, "t", 4);
        cluster.kill("n4");
        cluster.wait_member("n1", "n4 has failed", |all| all.iter().any(|it| it.name == "n4" && it.state == "failed"));
        // The leader refuses to forget an agent that has only just failed.
        let line = format!("{verb} n4 --format json --timeout 50s");
        let done = wait_until("n4 is out", || Some(run(&cluster, "n1", &line)).filter(|it| it.code != 10)).json();
        assert_eq!(done["tolerates"], 1, "{done}");
        let topic = cluster.block_on(cluster.client("n1").topics()).unwrap().remove(0);
        for shard in topic.shards {
            assert_eq!(shard.voters.len(), 3, "{shard:?}");
            assert!(!shard.voters.contains(&"n4".into()), "{shard:?}");
        }
    }
}
