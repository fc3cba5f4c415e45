//! Decides which agent coordinates a group: the one that holds the group's lock in the store `kafka`.
//!
//! When the lock ends, the members find the next coordinator, which continues with what this one has stored.

use super::last_commits::LastCommits;
use super::member::CONSUMER;
use super::membership::Membership;
use super::offset_index::OffsetIndex;
use super::shares::{Charge, Priority, Shared};
use super::store::{self, GroupKey, STORE, Stored};
use super::use_reports::{Use, UseReports};
use crate::gateway::kafka::backend::KafkaBackend;
use crate::gateway::kafka::broker_ids::IdCache;
use crate::gateway::kafka::brokers::Brokers;
use crate::gateway::kafka::codec::admin::{GroupDescription, GroupList, ListedGroup};
use crate::gateway::kafka::codec::response::Broker;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::names::{READ_TIMEOUT, WRITE_TIMEOUT};
use crate::gateway::quota::TOTAL_BYTES_MAX;
use quorate_client::client::{Client, ClientError, Kv, Lock, Member, new_nonce};
use quorate_protocol::access::team_of;
use quorate_protocol::api::group_admission::GroupAdmissionProtocol;
use quorate_protocol::capacity::{Table, TableUsage};
use quorate_protocol::limits::shown;
use quorate_protocol::log;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep_until, timeout};
use xxhash_rust::xxh3::xxh3_64;

/// The usual time to live of a lock. It outlasts an election, and bounds the failover from a killed coordinator.
const LOCK_TTL_MIN: Duration = Duration::from_secs(8);
/// The limit to which the time to live grows on slow disks.
const LOCK_TTL_MAX: Duration = Duration::from_secs(32);
/// The timeout for taking a lock. On slow disks, its first attempts are too short. Clients wait 30 s by default.
const LOCK_TIMEOUT: Duration = Duration::from_secs(25);
/// The maximum number of groups that one agent coordinates.
const GROUPS_MAX: u32 = 1024;
/// How long a group without members or requests keeps its coordinator.
const UNUSED_MAX: Duration = Duration::from_mins(1);
/// The longest interval between two checks whether the agent is drained.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the first member of an empty group waits for others that start with it, which saves them a rebalance.
const INITIAL_REBALANCE_DELAY: Duration = Duration::from_millis(300);
/// How long a request waits for the leader to confirm the lock. After that, the lock's time to live decides.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// A group that this agent coordinates.
struct Group {
    lock: Lock,
    membership: Membership,
    used_at: Instant,
    /// The number of commits that have begun under this lock.
    commits: u64,
    last_commits: LastCommits,
    offset_index: OffsetIndex,
    /// Wakes the group's task, because a deadline may have changed or the group was removed.
    changed: Arc<Notify>,
}

impl Group {
    fn is_unsaved(&self) -> bool {
        self.membership.is_unsaved() || self.offset_index.is_unsaved()
    }
}

/// The position of a commit among all commits of its group. A log stores an offset only if this is higher than before.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommitOrder {
    /// The fencing token of the coordinator's lock.
    pub(super) token: u64,
    /// The number of the commit under that lock, from 1.
    pub(super) counter: u64,
}

/// The groups that this agent coordinates.
pub(crate) struct Coordinator {
    agent: String,
    /// The agent's own client. It never reads or writes a caller's records.
    pub(crate) client: Client,
    ids: IdCache,
    locks: Kv,
    pub(super) backend: Arc<dyn KafkaBackend>,
    groups: Mutex<HashMap<String, Group>>,
    /// Has a permit for each group that is not coordinated. A group holds one until its lock is released.
    capacity: Arc<Semaphore>,
    group_shares: Shared,
    pub(super) memory_shares: Shared,
    is_resigning: watch::Sender<bool>,
}

impl Coordinator {
    pub(crate) fn new(agent: String, client: &Client, backend: Arc<dyn KafkaBackend>) -> Self {
        let client = client.with_timeout(READ_TIMEOUT);
        Self {
            agent,
            locks: client.kv(STORE),
            client,
            ids: IdCache::default(),
            backend,
            groups: Mutex::default(),
            capacity: Arc::new(Semaphore::new(GROUPS_MAX as usize)),
            group_shares: Shared::new(GROUPS_MAX as usize, "Kafka groups"),
            memory_shares: Shared::new(TOTAL_BYTES_MAX, "bytes for the members of Kafka groups"),
            is_resigning: watch::Sender::new(false),
        }
    }

    fn groups(&self) -> MutexGuard<'_, HashMap<String, Group>> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn group_count(&self) -> usize {
        self.groups().len()
    }

    /// Returns the use of this coordinator's groups and memory, and of the shares of them that are nearly full.
    pub(crate) fn tables(&self) -> Vec<TableUsage> {
        let percent = self.backend.team_share_percent();
        let mut tables = self.group_shares.measure(Table::KAFKA_GROUPS, percent);
        tables.extend(self.memory_shares.measure(Table::KAFKA_MEMBER_BYTES, percent));
        tables
    }

    /// Releases all locks and takes no new ones, so that other agents can coordinate the groups at once.
    pub(crate) async fn resign(&self) {
        self.is_resigning.send_replace(true);
        let _ = self.capacity.acquire_many(GROUPS_MAX).await;
    }

    pub(in crate::gateway::kafka) async fn brokers(&self, members: &[Member]) -> Brokers {
        self.ids.brokers(&self.client, members).await
    }

    /// Returns whether this agent is the broker that all choose for work that only one should do.
    pub(super) async fn is_first_broker(&self) -> Result<bool, ClientError> {
        let brokers = self.brokers(&self.client.members().await?).await;
        Ok(brokers.named(&self.agent).is_some_and(|own| Some(own) == brokers.choose(0)))
    }

    pub(super) fn is_leaving(&self) -> bool {
        *self.is_resigning.borrow() || self.backend.why_reads_are_refused().is_some()
    }

    /// Takes the lock of the group `name` if it is free, unless this agent is leaving or has its maximum of groups.
    ///
    /// # Errors
    /// `NOT_COORDINATOR` means that the team of `caller` has its share of this agent's groups.
    pub(super) async fn claim(self: &Arc<Self>, name: &str, caller: &str) -> Result<(), Error> {
        // The group's own task may take a second to notice a lost lock.
        let lost = self.groups().get(name).filter(|group| group.lock.is_lost()).map(|group| group.lock.token());
        if let Some(token) = lost {
            Box::pin(self.release(name, token)).await;
        }
        if !self.groups().contains_key(name)
            && !self.is_leaving()
            && self.locks.holder(name).await.map_err(unavailable)?.is_none()
            && self.capacity.available_permits() > 0
            && let charge = Box::pin(self.admit(name, caller)).await?
            && let Ok(permit) = Arc::clone(&self.capacity).try_acquire_owned()
            && let Some(lock) = self.try_lock(name).await.map_err(unavailable)?
        {
            let client = self.client.with_timeout(WRITE_TIMEOUT);
            let (key, stored) = Box::pin(GroupKey::load(client, &lock)).await.map_err(unavailable)?;
            self.begin(name, lock, key, stored, (permit, charge));
        }
        Ok(())
    }

    /// Checks the shares of the team of `caller` before anything is written for the group `name`.
    async fn admit(&self, name: &str, caller: &str) -> Result<Charge, Error> {
        let mut refusal = None;
        if team_of(caller).is_some() {
            refusal = self.client.query_machine::<GroupAdmissionProtocol>(&name.into()).await.map_err(unavailable)?;
        }
        let charge = |priority| self.group_shares.charge(caller, 1, self.backend.team_share_percent(), priority);
        if refusal.is_none()
            && let Ok(charge) = charge(Priority::New)
        {
            return Ok(charge);
        }
        let priority = store::priority(&self.client, name).await.map_err(unavailable)?;
        if let Some(why) = refusal.filter(|_| priority == Priority::New) {
            return Err(Error::new(
                ErrorCode::PolicyViolation,
                format!("the new group {} is refused: {why}", shown(name)),
            ));
        }
        charge(priority).map_err(|why| Error::new(ErrorCode::NotCoordinator, why))
    }

    /// Takes the lock `name` if it is free.
    async fn try_lock(&self, name: &str) -> Result<Option<Lock>, ClientError> {
        let builder = self.client.with_timeout(LOCK_TIMEOUT).kv(STORE).lock_builder(name, LOCK_TTL_MIN);
        builder.ttl_max(LOCK_TTL_MAX).value(self.agent.clone()).try_acquire().await
    }

    /// Returns the broker that coordinates the group `name`, or that should. `declined` is why this agent does not.
    pub(super) async fn find(&self, name: &str, declined: Option<&str>) -> Result<Broker, Error> {
        let holder = self.locks.holder(name).await.map_err(unavailable)?;
        let members = self.client.members().await.map_err(unavailable)?;
        // The caller only reads, this agent takes no more groups, or the lock has ended since `claim`. After an error,
        // clients would ask this agent again, so it names a broker that can claim the group.
        let Some(holder) = holder else { return self.choose_broker(members, declined).await };
        let brokers = self.brokers(&members).await;
        let agent = str::from_utf8(&holder.value).ok();
        // A lock with this agent's name may be that of an earlier process.
        let agent = agent.filter(|agent| *agent != self.agent || self.groups().contains_key(name));
        agent.and_then(|agent| brokers.named(agent).cloned()).ok_or(ErrorCode::CoordinatorNotAvailable.into())
    }

    /// Returns a random broker that is not drained. This agent counts as drained if it takes no more groups.
    async fn choose_broker(&self, mut members: Vec<Member>, declined: Option<&str>) -> Result<Broker, Error> {
        if declined.is_some() || self.is_leaving() || self.capacity.available_permits() == 0 {
            members.iter_mut().filter(|member| member.name == self.agent).for_each(|own| own.draining = true);
        }
        let brokers = self.brokers(&members).await;
        brokers.choose(new_nonce().map_err(unavailable)?).cloned().ok_or_else(|| {
            let why = format!("no broker can coordinate the group: one that is not drained takes {GROUPS_MAX}");
            Error::new(ErrorCode::CoordinatorNotAvailable, declined.unwrap_or(&why))
        })
    }

    /// Returns the groups that this broker lists: those that it coordinates, and its share of those `with_offsets` that
    /// no broker coordinates. Tools describe a group at the broker that has listed it.
    pub(super) async fn list(&self, with_offsets: BTreeSet<String>) -> Result<GroupList, Error> {
        let locks = self.locks.locks("").await.map_err(unavailable)?;
        let brokers = self.brokers(&self.client.members().await.map_err(unavailable)?).await;
        let holders: HashMap<_, _> = locks.iter().map(|it| (&it.name, String::from_utf8_lossy(&it.value))).collect();
        let mut all = GroupList::new();
        for name in with_offsets {
            // If another agent holds the lock but is no broker any more, the group may still have members.
            let is_held_elsewhere = holders.get(&name).is_some_and(|agent| *agent != self.agent);
            let state = if is_held_elsewhere { "Unknown" } else { "Empty" };
            all.insert(name, ListedGroup { protocol_type: CONSUMER.into(), state });
        }
        for (name, group) in self.groups().iter() {
            if let Some(GroupDescription { protocol_type, state, .. }) = group.membership.describe() {
                all.insert(name.clone(), ListedGroup { protocol_type, state });
            }
        }
        let own_id = brokers.named(&self.agent).map(|broker| broker.id);
        all.retain(|name, _| {
            let holder = holders.get(name).and_then(|agent| brokers.named(agent));
            let lister = holder.or_else(|| brokers.choose(xxh3_64(name.as_bytes())));
            lister.map(|broker| broker.id) == own_id
        });
        Ok(all)
    }

    /// Describes the group `name` if it has had members. An empty group needs no coordinator for that.
    pub(super) async fn describe(
        self: &Arc<Self>,
        name: &str,
        caller: &str,
    ) -> Result<Option<GroupDescription>, Error> {
        if self.locks.holder(name).await.map_err(unavailable)?.is_none() {
            if store::read(&self.client, name).await.map_err(unavailable)?.is_none_or(|it| it.members.is_empty()) {
                return Ok(None);
            }
            // Stored members expire only at a coordinator.
            self.claim(name, caller).await?;
        }
        self.confirm(name).await?;
        self.with_members(name, |members, _| Ok(members.describe()))
    }

    /// Calls `change` with the members of the group `name`, if this agent holds its lock.
    pub(super) fn with_members<T>(
        &self,
        name: &str,
        change: impl FnOnce(&mut Membership, Instant) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.with_group(name, |group| {
            group.changed.notify_one();
            change(&mut group.membership, group.used_at)
        })
    }

    /// Returns the fencing token of the lock of the group `name`, if this agent holds it.
    pub(super) fn token(&self, name: &str) -> Result<u64, Error> {
        self.with_group(name, |group| Ok(group.lock.token()))
    }

    /// Returns the fencing token of the lock of the group `name`, whichever agent holds it.
    pub(super) async fn current_token(&self, name: &str) -> Result<u64, Error> {
        Ok(self.locks.holder(name).await.map_err(unavailable)?.ok_or(ErrorCode::NotCoordinator)?.token)
    }

    /// Assigns a new commit of the group `name` its position, and passes that to `begin` before any later commit begins.
    pub(super) fn begin_commit<T>(
        &self,
        name: &str,
        begin: impl FnOnce(CommitOrder, &LastCommits) -> T,
    ) -> Result<(CommitOrder, T), Error> {
        self.with_group(name, |group| {
            group.commits += 1;
            let order = CommitOrder { token: group.lock.token(), counter: group.commits };
            Ok((order, begin(order, &group.last_commits)))
        })
    }

    /// Changes the index of the group `name`, whose lock must have `token`. Resolves once the index is stored.
    pub(super) async fn update_index(
        &self,
        name: &str,
        token: u64,
        change: impl FnOnce(&mut OffsetIndex),
    ) -> Result<(), Error> {
        let saved = with_token(&mut self.groups(), name, token).map(|group| {
            change(&mut group.offset_index);
            group.changed.notify_one();
            group.offset_index.saved()
        });
        if saved.ok_or(ErrorCode::NotCoordinator)?.await { Ok(()) } else { Err(ErrorCode::NotCoordinator.into()) }
    }

    /// Calls `change` with the group `name` and marks it as used, if this agent holds its lock.
    fn with_group<T>(&self, name: &str, change: impl FnOnce(&mut Group) -> Result<T, Error>) -> Result<T, Error> {
        let mut groups = self.groups();
        let group = groups.get_mut(name).filter(|group| !group.lock.is_lost()).ok_or(ErrorCode::NotCoordinator)?;
        group.used_at = Instant::now();
        change(group)
    }

    /// Checks that the leader has not ended the lock of the group `name`, for example for `quorate unlock`. The lock
    /// itself would notice that only at its next renewal.
    pub(super) async fn confirm(&self, name: &str) -> Result<(), Error> {
        let token = self.groups().get(name).ok_or(ErrorCode::NotCoordinator)?.lock.token();
        if let Ok(Ok(holder)) = timeout(CONFIRM_TIMEOUT, self.locks.holder(name)).await
            && holder.is_none_or(|holder| holder.token != token)
        {
            self.remove(name, token);
        }
        self.with_members(name, |_, _| Ok(()))
    }

    /// Removes the group `name`, unless this agent has taken its lock again since it had `token`.
    fn remove(&self, name: &str, token: u64) -> Option<Lock> {
        let mut groups = self.groups();
        with_token(&mut groups, name, token)?.changed.notify_one();
        groups.remove(name).map(|group| group.lock)
    }

    /// Begins to coordinate a group. Its task holds `permit` until the lock is released.
    fn begin(
        self: &Arc<Self>,
        name: &str,
        lock: Lock,
        key: GroupKey,
        mut stored: Stored,
        permit: (OwnedSemaphorePermit, Charge),
    ) {
        let token = lock.token();
        let changed = Arc::new(Notify::new());
        let index = if let Stored::Known(group) = &mut stored { group.offset_index.take() } else { None };
        let group = Group {
            lock,
            membership: Membership::restore(Instant::now(), stored).with_initial_delay(INITIAL_REBALANCE_DELAY),
            used_at: Instant::now(),
            commits: 0,
            last_commits: LastCommits::default(),
            offset_index: OffsetIndex::restore(index),
            changed: Arc::clone(&changed),
        };
        self.groups().insert(name.into(), group);
        log::debug!("this agent coordinates the Kafka group {}", shown(name));
        let this = Arc::clone(self);
        let name = name.to_owned();
        tokio::spawn(async move {
            this.maintain(&name, token, key, &changed).await;
            this.release(&name, token).await;
            drop(permit);
        });
    }

    /// Saves a group and expires its members, until this agent must release it. Only this task writes the group's key,
    /// so the saves keep their order.
    async fn maintain(&self, name: &str, token: u64, mut key: GroupKey, changed: &Notify) {
        let mut is_resigning = self.is_resigning.subscribe();
        let mut reports = UseReports::new();
        while self.report_use(name, token, &mut reports).await
            && self.save(name, token, &mut key).await
            && let Some(deadline) = self.expire(name, token)
        {
            tokio::select! {
                () = sleep_until(deadline) => {}
                () = changed.notified() => {}
                _ = is_resigning.changed() => {}
            }
        }
    }

    /// Reports the use of a group if that is due. Returns `false` if this agent no longer coordinates it.
    async fn report_use(&self, name: &str, token: u64, reports: &mut UseReports) -> bool {
        let current = match with_token(&mut self.groups(), name, token) {
            Some(group) if group.membership.is_empty() => Use::Commits(group.commits),
            Some(_) => Use::Members,
            None => return false,
        };
        reports.send_if_due(&self.client, name, current).await;
        true
    }

    async fn release(&self, name: &str, token: u64) {
        if let Some(lock) = self.remove(name, token)
            && let Err(error) = lock.release().await
        {
            log::warn!("this agent no longer coordinates the Kafka group {}: {}", shown(name), error.what());
        }
    }

    /// Saves a group if that is due. Returns `false` if this agent must release the group.
    async fn save(&self, name: &str, token: u64, key: &mut GroupKey) -> bool {
        let (mut stored, (index, version)) = match with_token(&mut self.groups(), name, token) {
            Some(group) if group.is_unsaved() || key.due_at <= Instant::now() => {
                (group.membership.begin_save(), group.offset_index.begin_save())
            }
            Some(_) => return true,
            None => return false,
        };
        if let Stored::Known(group) = &mut stored {
            group.offset_index = index;
        }
        let is_saved = key.save(stored).await.unwrap_or_else(|error| {
            log::warn!("this agent cannot store the Kafka group {}, and releases it: {}", shown(name), error.what());
            false
        });
        if is_saved && let Some(group) = with_token(&mut self.groups(), name, token) {
            group.membership.end_save(Instant::now());
            group.offset_index.end_save(version);
        }
        is_saved
    }

    /// Expires the members of a group. Returns when to do so again, or `None` if this agent must release the group.
    fn expire(&self, name: &str, token: u64) -> Option<Instant> {
        if self.is_leaving() {
            return None;
        }
        let now = Instant::now();
        let mut groups = self.groups();
        let group = with_token(&mut groups, name, token).filter(|group| !group.lock.is_lost())?;
        let next_expiry = group.membership.expire(now);
        if group.is_unsaved() {
            return Some(now);
        }
        if group.membership.is_empty() && now >= group.used_at + UNUSED_MAX {
            return None;
        }
        let next_check = now + CHECK_INTERVAL;
        Some(next_expiry.map_or(next_check, |expiry| expiry.min(next_check)))
    }
}

/// Returns the group `name` if its lock has `token`. The task of an ended lock must not touch the group of a new one.
fn with_token<'a>(groups: &'a mut HashMap<String, Group>, name: &str, token: u64) -> Option<&'a mut Group> {
    groups.get_mut(name).filter(|group| group.lock.token() == token)
}

fn unavailable(error: ClientError) -> Error {
    Error::new(ErrorCode::CoordinatorNotAvailable, error)
}
