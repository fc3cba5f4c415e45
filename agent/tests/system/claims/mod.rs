//! Checks that an agent claims only what it knows about the leader, the members and the services.
//!
//! The table has a row for each way of asking (`ways.rs`), and a column for each role in each situation. The test
//! reports all wrong cells together. `QUORATE_TEST_BINARY` runs it with another program.
#![cfg(target_os = "linux")]

mod subject;
mod ways;

use crate::harness::api::{self, API};
use crate::harness::cluster::WAIT_TIMEOUT;
use crate::harness::own::OwnCluster;
use crate::harness::terminal::Session;
use quorate::client::Completeness;
use quorate::services::ServiceDefinition;
use std::thread;
use std::time::{Duration, Instant};
use subject::Subject;
use ways::{Answer, Question, WAYS, Way};

/// Five voters, two learners and an agent without a log.
const AGENTS: usize = 8;
const FLAGS: [&str; 4] = [API[0], API[1], "--http", "127.0.0.1:0"];
/// The time that an agent gets to notice a change. It needs about 6 s, and 3 s more for the event `quorum-lost`.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(20);
/// The questions overlap, because many wait for a timeout. Started all at once, they would starve the leader of CPU time.
const START_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Situation {
    Healthy,
    /// Three voters do not answer, but most agents do.
    QuorumLost,
    /// No other agent answers.
    CutOff,
    /// No other agent has answered since the start.
    JustStarted,
    Dead,
}

impl Situation {
    fn truth(self, question: Question) -> Answer {
        match (self, question) {
            (Self::Dead, _) => Answer::Nothing,
            (_, Question::Leader) => Answer::Leader(self == Self::Healthy),
            (Self::Healthy | Self::QuorumLost, _) => Answer::List(Completeness::Complete),
            (_, Question::IsComplete) => Answer::NotComplete,
            (Self::CutOff, Question::Completeness) => Answer::List(Completeness::Stale),
            (Self::JustStarted, Question::Completeness) => Answer::List(Completeness::Incomplete),
        }
    }
}

/// Returns the cells of `subjects` that are wrong, after they have had time to notice `situation`.
fn wrong_cells(cluster: &OwnCluster, subjects: &[Subject], situation: Situation) -> Vec<String> {
    let cells = || subjects.iter().flat_map(|subject| WAYS.iter().map(move |way| (subject, way)));
    let wrong = |(subject, way): (&Subject, &Way)| {
        let (answer, truth) = ((way.ask)(cluster, subject), situation.truth(way.question));
        let role = subject.role;
        (answer != truth).then(|| format!("{situation:?}, {role}, {}: {answer:?} instead of {truth:?}", way.name))
    };
    let deadline = Instant::now() + NOTICE_TIMEOUT;
    while cells().any(|cell| cell.1.is_polled && wrong(cell).is_some()) && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(100));
    }
    thread::scope(|scope| {
        let start = |cell| {
            thread::sleep(START_INTERVAL);
            scope.spawn(move || wrong(cell))
        };
        let asking: Vec<_> = cells().map(start).collect();
        asking.into_iter().filter_map(|asking| asking.join().unwrap()).collect()
    })
}

/// Starts the cluster, with a service on `n1`.
fn start_cluster() -> OwnCluster {
    let mut cluster = OwnCluster::with(1, &FLAGS);
    (2..=AGENTS).for_each(|i| cluster.add(&format!("n{i}"), &FLAGS));
    cluster.wait_group(5, 2);
    let n1 = cluster.pinned_with_timeout("n1", WAIT_TIMEOUT);
    cluster.block_on(n1.add_service(ServiceDefinition::new("db", ":5432").ttl(Duration::from_hours(1)))).unwrap();
    cluster.block_on(n1.renew_service("db")).unwrap();
    cluster
}

/// Returns the wrong cell of `drain --undo` at `via`, for an agent that has died.
fn wrong_undo(cluster: &OwnCluster, via: &str, subject: &Subject) -> Option<String> {
    let undone = cluster.run_via(via, &["drain", "--undo", &subject.name, "--timeout", "4s"]);
    cluster.wait_status(via, "the drain is undone", |status| !status.draining.contains(&subject.name));
    let (role, code, text) = (subject.role, undone.code, undone.out + &undone.err);
    (code != 124 || text.contains("serves again"))
        .then(|| format!("Dead, {role}, drain --undo: {code}, {}", text.trim()))
}

/// Resumes all agents, and waits until each has a leader and lists all as alive.
fn resume_all(cluster: &OwnCluster) {
    cluster.running().iter().for_each(|name| cluster.signal(name, "CONT"));
    for name in cluster.running() {
        cluster.wait_member(&name, "all as alive", |all| all.iter().filter(|it| it.state == "alive").count() == AGENTS);
    }
    cluster.wait_group(5, 2);
}

#[test]
fn no_way_of_asking_claims_more_than_the_agent_knows() {
    if !Session::is_available() {
        return;
    }
    let mut cluster = start_cluster();
    let token = api::token(&cluster, "app", &["--role", "read"]);
    let members = cluster.members(&cluster.leader()).unwrap();
    let with_role = |role| members.iter().filter(move |it| it.raft == role).map(|it| it.name.clone());
    let chosen = ["voter", "learner", "none"].map(|role| (with_role(role).next_back().unwrap(), role));
    let subjects = |cluster: &OwnCluster| chosen.clone().map(|it| Subject::new(cluster, it, &token, true));

    let all = subjects(&cluster);
    let mut wrong = wrong_cells(&cluster, &all, Situation::Healthy);
    // The former leader stays connected.
    with_role("voter").take(3).for_each(|name| cluster.pause(&name));
    wrong.extend(wrong_cells(&cluster, &all, Situation::QuorumLost));
    resume_all(&cluster);

    for (name, role) in &chosen {
        let subject = Subject::new(&cluster, (name.clone(), role), &token, true);
        cluster.running().iter().filter(|other| *other != name).for_each(|other| cluster.pause(other));
        wrong.extend(wrong_cells(&cluster, &[subject], Situation::CutOff));
        cluster.kill(name);
        cluster.restart(name, &FLAGS);
        let subject = [Subject::new(&cluster, (name.clone(), role), &token, false)];
        wrong.extend(wrong_cells(&cluster, &subject, Situation::JustStarted));
        resume_all(&cluster);
        wrong.extend(wrong_cells(&cluster, &subject, Situation::Healthy));
    }

    let all = subjects(&cluster);
    let survivor = with_role("leader").next().unwrap();
    all.iter().for_each(|subject| drop(cluster.retry_on(&survivor, &["drain", &subject.name])));
    all.iter().for_each(|subject| cluster.kill(&subject.name));
    thread::scope(|scope| {
        let undoing = all.each_ref().map(|subject| scope.spawn(|| wrong_undo(&cluster, &survivor, subject)));
        wrong.extend(wrong_cells(&cluster, &all, Situation::Dead));
        wrong.extend(undoing.into_iter().filter_map(|undoing| undoing.join().unwrap()));
    });
    assert!(wrong.is_empty(), "{} wrong cells:\n{}", wrong.len(), wrong.join("\n"));
}
