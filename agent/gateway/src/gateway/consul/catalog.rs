//! The port's copy of the directory, and the indexes on which queries for services block.
//!
//! An index becomes the larger of its successor and the wall clock in tenths of a millisecond, so it also grows across restarts.

use super::objects;
use super::reply::Error;
use super::versions::Versions;
use crate::json::time::now;
use quorate_client::client::{Client, ClientError};
use quorate_protocol::log;
use quorate_protocol::services::directory::{AgentEntry, Directory, differences};
use quorate_protocol::services::outage::{Outage, OutageFilter};
use quorate_protocol::services::registration::{Registration, WHOLE_AGENT};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// How long a request waits for a leader, or for the start of the agent. An election takes much less.
const HOLD_TIMEOUT: Duration = Duration::from_secs(4);
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The indexes of unused names are dropped when their number has doubled, and exceeds this.
const INDEXES_MIN: usize = 1024;
const CLOCK_UNIT_US: u64 = 100;
/// Leaves space below 10^14, from which Lua prints a number with an exponent. A correct clock reaches it in the year 2255.
const CLOCK_MAX: u64 = 90_000_000_000_000;

/// What an index covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Nodes,
    /// The definitions of all instances.
    Services,
    Checks,
    /// The instances of one service, their checks, and both with the checks of their members. The name is in lower case.
    Service(String),
    ServiceChecks(String),
    ServiceHealth(String),
    /// One member with its instances, and its checks, by its name in lower case.
    NodeServices(String),
    NodeChecks(String),
}

#[derive(Default)]
struct Indexes {
    by_subject: BTreeMap<Subject, watch::Sender<u64>>,
    versions: Arc<Versions>,
    latest: u64,
    /// The index of the subjects that have no entry.
    floor: u64,
    /// The number of entries after the last cleanup.
    retained: usize,
}

impl Indexes {
    fn of(&mut self, subject: Subject) -> &watch::Sender<u64> {
        self.by_subject.entry(subject).or_insert_with(|| watch::Sender::new(self.floor))
    }

    fn advance(&mut self) -> u64 {
        self.latest = (u64::try_from(now()).unwrap_or(0) / CLOCK_UNIT_US).min(CLOCK_MAX).max(self.latest + 1);
        self.latest
    }

    fn drop_unused(&mut self, directory: &Directory) {
        if self.by_subject.len() > INDEXES_MIN.max(2 * self.retained) {
            let existing = changed_subjects(&Directory::default(), directory);
            self.by_subject.retain(|subject, index| index.receiver_count() > 0 || existing.contains(subject));
            self.retained = self.by_subject.len();
            self.floor = self.latest;
        }
    }
}

pub(super) struct Catalog {
    /// It changes only while `indexes` is locked, so that an index always fits its directory.
    shown: watch::Sender<Arc<Directory>>,
    indexes: Mutex<Indexes>,
    has_leader: watch::Sender<bool>,
}

/// A version of the directory, with the index of one subject.
pub(super) struct Snapshot {
    pub(super) directory: Arc<Directory>,
    pub(super) versions: Arc<Versions>,
    pub(super) index: u64,
    pub(super) changes: watch::Receiver<u64>,
}

impl Catalog {
    pub(super) fn new() -> Self {
        let mut indexes = Indexes::default();
        indexes.floor = indexes.advance();
        Self { shown: watch::Sender::default(), indexes: Mutex::new(indexes), has_leader: watch::Sender::new(false) }
    }

    fn indexes(&self) -> MutexGuard<'_, Indexes> {
        self.indexes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Follows the agent's directory forever.
    pub(super) async fn run(&self, client: &Client) {
        let mut filter = OutageFilter::new(Outage::NoLeader);
        while let Err(error) = self.follow(client, &mut filter).await {
            log::debug!("the Consul port cannot follow the services: {error}");
            let mut outdated = Directory::clone(&self.current());
            outdated.status.is_synchronized = false;
            self.show(outdated);
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn follow(&self, client: &Client, filter: &mut OutageFilter) -> Result<(), ClientError> {
        let mut stream = client.follow_directory().await?;
        let mut current = stream.next_directory(None).await?;
        loop {
            let mut next = pin!(stream.next_directory(None));
            current = loop {
                self.show(filter.apply(&current, Instant::now().into_std()));
                let deadline = filter.deadline().map(Instant::from_std);
                tokio::select! {
                    next = &mut next => break next?,
                    () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
                }
            };
        }
    }

    fn show(&self, directory: Directory) {
        let has_leader = directory.status.leader.is_some();
        let changed = changed_subjects(&self.current(), &directory);
        let mut indexes = self.indexes();
        let index = indexes.advance();
        Arc::make_mut(&mut indexes.versions).update(&self.current(), &directory, index);
        for subject in changed {
            indexes.of(subject).send_replace(index);
        }
        indexes.drop_unused(&directory);
        self.shown.send_replace(Arc::new(directory));
        self.has_leader.send_if_modified(|had_leader| std::mem::replace(had_leader, has_leader) != has_leader);
    }

    pub(super) fn current(&self) -> Arc<Directory> {
        Arc::clone(&self.shown.borrow())
    }

    pub(super) fn snapshot(&self, subject: &Subject) -> Snapshot {
        let mut indexes = self.indexes();
        let directory = self.current();
        indexes.drop_unused(&directory);
        let changes = indexes.of(subject.clone()).subscribe();
        let index = *changes.borrow();
        Snapshot { directory, versions: Arc::clone(&indexes.versions), index, changes }
    }

    /// Waits briefly until the directory fulfils `condition`.
    pub(super) async fn wait_for(&self, condition: &(dyn Fn(&Directory) -> bool + Sync)) -> Option<Arc<Directory>> {
        let mut shown = self.shown.subscribe();
        Some(Arc::clone(&*timeout(HOLD_TIMEOUT, shown.wait_for(|it| condition(it))).await.ok()?.ok()?))
    }

    /// Fails unless the list is complete and, if the caller does not allow a stale one, the agent has a leader.
    pub(super) async fn check_available(&self, allows_stale: bool) -> Result<(), Error> {
        match self.wait_for(&|it| it.status.is_synchronized && (allows_stale || it.status.leader.is_some())).await {
            Some(_) => Ok(()),
            None if self.current().status.is_synchronized => Err(no_leader()),
            None => Err(Error::unavailable("No cluster leader: this agent has not synchronized with its cluster yet")),
        }
    }

    /// Resolves once the agent has had no leader for a while.
    pub(super) async fn leader_lost(&self) -> Error {
        let mut has_leader = self.has_leader.subscribe();
        loop {
            let _ = has_leader.wait_for(|has_leader| !has_leader).await.map(drop);
            if timeout(HOLD_TIMEOUT, has_leader.wait_for(|has_leader| *has_leader)).await.is_err() {
                return no_leader();
            }
        }
    }
}

fn no_leader() -> Error {
    Error::unavailable("No cluster leader")
}

/// Returns the subjects whose responses may differ between two versions.
fn changed_subjects(old: &Directory, new: &Directory) -> BTreeSet<Subject> {
    let mut changed = BTreeSet::new();
    for node in BTreeSet::from_iter(old.agents.keys().chain(new.agents.keys())) {
        let versions = [old, new].map(|directory| directory.agents.get(node));
        if versions[0] != versions[1] {
            add_changes_of_agent(versions, &mut changed);
        }
    }
    changed
}

fn add_changes_of_agent([old, new]: [Option<&Arc<AgentEntry>>; 2], changed: &mut BTreeSet<Subject>) {
    let has_new_node = old.map(|it| objects::node(&it.member, "")) != new.map(|it| objects::node(&it.member, ""));
    let has_new_node_checks = old.map(|it| objects::node_checks(it)) != new.map(|it| objects::node_checks(it));
    let differences = if has_new_node { Vec::new() } else { differences(old, new) };
    for agent in old.into_iter().chain(new) {
        let node = agent.member.name.to_ascii_lowercase();
        let mut add = |instance: &Registration, is_redefined: bool, has_new_checks: bool| {
            let name = instance.description.name.to_ascii_lowercase();
            if is_redefined {
                changed.extend([
                    Subject::Services,
                    Subject::Service(name.clone()),
                    Subject::NodeServices(node.clone()),
                ]);
            }
            if has_new_checks {
                changed.extend([
                    Subject::Checks,
                    Subject::ServiceChecks(name.clone()),
                    Subject::NodeChecks(node.clone()),
                ]);
            }
            changed.insert(Subject::ServiceHealth(name));
        };
        for pair in differences.iter().copied().map(<[_; 2]>::from) {
            let [checks_before, checks] =
                pair.map(|it| it.map(|it| objects::checks(&agent.member, it)).unwrap_or_default());
            let is_redefined = objects::is_redefined(pair[0], pair[1]);
            // A check's index changes with its instance's definition.
            let has_new_checks = checks_before != checks || is_redefined && !checks.is_empty();
            if is_redefined || has_new_checks {
                let instances = pair.into_iter().flatten().filter(|it| it.id() != WHOLE_AGENT);
                instances.for_each(|it| add(it, is_redefined, has_new_checks));
            }
        }
        // Each list can be filtered by the metadata of nodes.
        if has_new_node || has_new_node_checks {
            agent.instances().for_each(|it| add(it, has_new_node, has_new_node));
            changed.extend([Subject::Checks, Subject::NodeChecks(node.clone())]);
        }
        if has_new_node {
            changed.extend([Subject::Nodes, Subject::NodeServices(node)]);
        }
    }
}
