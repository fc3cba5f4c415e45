//! Runs the table under one condition, under which every row must succeed.

use crate::harness::api::{self, API};
use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::machines::{self, Sum};
use crate::harness::own::OwnCluster;
use crate::harness::team_member::record;
use crate::kafka;
use crate::outcomes::caller::Caller;
use crate::outcomes::row::{Log, Row, Stage, shows};
use crate::outcomes::rows;
use crate::outcomes::trial::{SETTINGS, VOTERS, admin_certs, leader};
use kafka_protocol::messages::ApiKey;
use quorate::access::{Owner, OwnerRole};
use quorate::client::JoinTokenOptions;
use quorate::state::Machine;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// The caller is given only an agent that has no copy of any log.
    NoLog,
    /// The caller is a member of a team, with the role `append`.
    Team,
    /// Every sync of every agent takes 2 s.
    SlowDisks,
}

impl Condition {
    /// Returns the agent that the rows are sent to.
    fn agent(self) -> &'static str {
        if self == Self::NoLog { "n8" } else { "n2" }
    }
}

/// The interval between the events that the rows watch.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// From this number of running rows on, further ones are paced. A hundred handshakes at once would starve a slow agent.
const UNPACED_MAX: usize = 4;
const PACE: Duration = Duration::from_millis(100);

/// A row on one log.
struct Job<'a> {
    name: String,
    no_team: Option<&'static str>,
    /// Returns whether the caller is authorized, and panics after other errors.
    call: Box<dyn FnOnce() -> bool + Send + 'a>,
}

pub(crate) fn run(condition: Condition, stages: &[Stage]) {
    let mut cluster = OwnCluster(Cluster::new());
    let shim = if condition == Condition::SlowDisks {
        let Some(shim) = slow_syncs(&cluster) else { return };
        Some(shim)
    } else {
        None
    };
    let agents = match condition {
        Condition::NoLog => 9,
        _ if stages.contains(&Stage::Departures) => 7,
        _ => 4,
    };
    start_agents(&mut cluster, condition, agents, shim.as_deref());
    let (admin, caller) = callers(&cluster, condition);
    let _replicas = seed(&cluster, &admin);
    let mut prepared: Vec<(&Row, Log, String)> = Vec::new();
    for row in rows::all().filter(|row| stages.contains(&row.stage)) {
        let owner = if row.no_team.is_some() { &admin } else { &caller };
        let logs = [Log::Main].into_iter().chain(row.twin);
        prepared.extend(logs.map(|log| (row, log, owner.prepare(&cluster, row, log))));
    }
    std::fs::write(cluster.path("slow"), "").unwrap();

    let mut failed = Vec::new();
    for &stage in stages {
        if stage == Stage::Departures && condition != Condition::Team {
            ["n6", "n7"].into_iter().for_each(|name| cluster.kill(name));
            cluster.wait_member(&leader(&cluster), "two failed agents", |all| {
                all.iter().filter(|it| it.state == "failed").count() >= 2
            });
        }
        let (cluster, caller, mut jobs) = (&cluster, &caller, Vec::new());
        cluster.wait_status(caller.agent, "its role", |it| (it.raft == "none") == (condition == Condition::NoLog));
        for row in kafka::rows::ROWS.iter().filter(|row| stage == stage_of(row)) {
            jobs.extend(row.topics.iter().map(|topic| Job {
                name: format!("Kafka {:?} | {topic}", row.requests),
                no_team: row.no_team,
                call: Box::new(move || row.run(cluster, caller.agent, &caller.token, topic)),
            }));
        }
        jobs.extend(prepared.iter().filter(|(row, ..)| row.stage == stage).map(|(row, log, granted)| Job {
            name: format!("{} | {log:?}", row.call),
            no_team: row.no_team,
            call: Box::new(move || caller.run(cluster, row, *log, granted)),
        }));
        failed.extend(run_at_once(cluster, condition, jobs));
    }
    assert!(failed.is_empty(), "{condition:?}:\n{}", failed.join("\n"));
}

fn stage_of(row: &kafka::rows::Row) -> Stage {
    match row.requests {
        [ApiKey::CreateTopics] => Stage::NewKafkaTopics,
        // The first stage has a row that sets another policy on the same shard.
        [ApiKey::AlterConfigs, ..] => Stage::NewKafkaTopics,
        _ => Stage::First,
    }
}

/// Builds a library that delays each sync while the file `$SLOW` exists.
#[cfg(target_os = "linux")]
fn slow_syncs(cluster: &Cluster) -> Option<PathBuf> {
    const SOURCE: &str = r#"
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long call, int fd) {
    return access(getenv("SLOW"), F_OK) == 0 ? (sleep(2), 0) : syscall(call, fd);
}

int fsync(int fd) { return delayed(SYS_fsync, fd); }
int fdatasync(int fd) { return delayed(SYS_fdatasync, fd); }
"#;
    crate::support::shim::compile(cluster, SOURCE)
}

#[cfg(not(target_os = "linux"))]
fn slow_syncs(_: &Cluster) -> Option<PathBuf> {
    use crate::harness::skip::skip;
    skip("Linux");
    None
}

/// Starts three voters, which hold the shards, then up to four learners, and then agents without a log.
fn start_agents(cluster: &mut OwnCluster, condition: Condition, agents: usize, shim: Option<&Path>) {
    for n in 1..=agents {
        let (name, settings) = (format!("n{n}"), cluster.path(&format!("n{n}.toml")));
        std::fs::write(&settings, [SETTINGS, if n > VOTERS.len() { "shard_replicas_max = 0" } else { "" }].concat())
            .unwrap();
        let mut command = match n {
            1 => cluster.agent(&name, &["--init"]),
            _ => cluster.joiner(&name, &cluster.token(JoinTokenOptions::agent())),
        };
        command.args(API).args(["--kafka", "0", "--config"]).arg(settings);
        if name == condition.agent() {
            // The agent logs the handler's output, which `monitor` shows.
            command.args(["--event-handler", "user:tick=echo tick >&2"]);
        }
        command.envs(shim.map(|shim| ("LD_PRELOAD", shim))).env("SLOW", cluster.path("slow"));
        cluster.spawn(&name, command).unwrap();
        match n {
            1 => cluster.log_in_admin(),
            _ if [3, 7, agents].contains(&n) => drop(cluster.wait_group(3, n.min(7) - 3)),
            _ => {}
        }
    }
}

/// Returns an admin, and the caller of the rows.
fn callers(cluster: &OwnCluster, condition: Condition) -> (Caller, Caller) {
    let (agent, leaver) = (condition.agent(), if condition == Condition::NoLog { "n9" } else { "n5" });
    let prefix = if condition == Condition::Team { "red/" } else { "" };
    let token = api::token(cluster, "caller", &["--role", "admin"]);
    let admin = Caller { agent, leaver, prefix, certs: admin_certs(cluster), token };
    let mut caller = admin.clone();
    if condition == Condition::Team {
        caller.certs = cluster.login("member", JoinTokenOptions::client(Owner::new("red/member", OwnerRole::Append)));
        caller.token = api::token(cluster, "red/caller", &["--role", "append"]);
    }
    (admin, caller)
}

/// Writes what the rows read, to the main log and to a shard. Returns the replicas of the state machines.
fn seed(cluster: &OwnCluster, admin: &Caller) -> Vec<Machine<Sum>> {
    let run = |log, calls| drop(admin.prepare(cluster, &shows("", "").after(calls), log));
    run(
        Log::Main,
        &["autopilot config --set flaps_max=16", "topic create events --shards 2", "service add seed :80 --ttl 1h"],
    );
    let (main, mut replicas) = (cluster.client("n1").with_timeout(WAIT_TIMEOUT), Vec::new());
    let shard = wait_until("the shard is known", || cluster.block_on(main.shard(1)).ok());
    let named = |name| format!("{}{name}", admin.prefix);
    for (log, client) in [(Log::Main, main), (Log::Shard, shard)] {
        cluster.block_on(async {
            client.append_once("first", &vec![record(&named("default"), "seed"); 20]).await.unwrap();
            client.pin(&named("kept"), 5).await.unwrap();
            client.pin(&named("removed"), 6).await.unwrap();
        });
        run(log, &["kv put ~seed seed", "consume ~seed --stream ~default -o 10 -n 1"]);
        replicas.extend(["snapshot", "accepted", "dropped"].map(|name| machines::open(cluster, &client, &named(name))));
    }
    replicas
}

/// Runs `jobs` concurrently, and describes those that have failed.
fn run_at_once(cluster: &OwnCluster, condition: Condition, jobs: Vec<Job>) -> Vec<String> {
    thread::scope(|scope| {
        let (client, mut running) = (cluster.pinned("n1"), Vec::new());
        for job in jobs {
            running.push(scope.spawn(move || check(condition, job)));
            if running.iter().filter(|job| !job.is_finished()).count() >= UNPACED_MAX {
                // A new connection queues behind those of the rows, so the pace follows the load.
                let started = Instant::now();
                let _ = cluster.block_on(cluster.pinned_with_timeout(condition.agent(), WAIT_TIMEOUT).status());
                thread::sleep(PACE.max(started.elapsed()));
            }
        }
        while !running.iter().all(|job| job.is_finished()) {
            let _ = cluster.block_on(client.event("tick", b"", false));
            thread::sleep(TICK_INTERVAL);
        }
        running.into_iter().filter_map(|job| job.join().unwrap()).collect()
    })
}

/// Runs `job` and prints its result. Returns that line if the job has failed.
fn check(condition: Condition, Job { name, no_team, call }: Job) -> Option<String> {
    let started = Instant::now();
    let result = match (catch_unwind(AssertUnwindSafe(call)), no_team.filter(|_| condition == Condition::Team)) {
        (Ok(true), None) => Ok("ok".into()),
        (Ok(false), Some(reason)) => Ok(format!("exempt: {reason}")),
        (Ok(true), Some(_)) => Err("FAILED: it is exempt, but was not refused".into()),
        (Ok(false), None) => Err("FAILED: not authorized".into()),
        (Err(panic), _) => Err(format!("FAILED: {}", panic.downcast_ref::<String>().map_or("", |text| text.trim()))),
    };
    let (Ok(text) | Err(text)): &Result<String, String> = &result;
    let line = format!("| {condition:?} | {name} | {:.1?} | {text} |", started.elapsed());
    println!("{line}");
    result.is_err().then_some(line)
}
