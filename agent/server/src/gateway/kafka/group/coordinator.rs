//! Decides which agent coordinates a group: the one that holds the group's lock in the store `kafka`.
//!
//! When the lock ends, the members find the next coordinator, which continues with what this one has stored.

use super::membership::{CONSUMER, Membership};
use super::store::{self, GroupKey, STORE};
use crate::gateway::kafka::backend::KafkaBackend;
use crate::gateway::kafka::broker_ids::IdCache;
use crate::gateway::kafka::brokers::Brokers;
use crate::gateway::kafka::codec::admin::{GroupDescription, GroupList};
use crate::gateway::kafka::codec::response::Broker;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::partition::{READ_TIMEOUT, WRITE_TIMEOUT};
use quorate_client::client::{Client, ClientError, Kv, Lock, Member, new_nonce};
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
const UNUSED_MAX: Duration = Duration::from_secs(60);
/// The longest interval between two checks whether the agent is drained.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request waits for the leader to confirm the lock. After that, the lock's time to live decides.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// A group that this agent coordinates.
struct Group {
    lock: Lock,
    membership: Membership,
    used_at: Instant,
    /// The number of fences that were issued under this lock.
    fences: u64,
    /// Wakes the group's task, because a deadline may have changed or the group was removed.
    changed: Arc<Notify>,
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
    is_resigning: watch::Sender<bool>,
}

impl Coordinator {
    pub(crate) fn new(agent: String, client: &Client, backend: Arc<dyn KafkaBackend>) -> Self {
        let (client, capacity) = (client.with_timeout(READ_TIMEOUT), Arc::new(Semaphore::new(GROUPS_MAX as usize)));
        Self {
            agent,
            locks: client.kv(STORE),
            client,
            ids: IdCache::default(),
            backend,
            groups: Mutex::default(),
            capacity,
            is_resigning: watch::Sender::new(false),
        }
    }

    fn groups(&self) -> MutexGuard<'_, HashMap<String, Group>> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn group_count(&self) -> usize {
        self.groups().len()
    }

    /// Releases all locks and takes no new ones, so that other agents can coordinate the groups at once.
    pub(crate) async fn resign(&self) {
        self.is_resigning.send_replace(true);
        let _ = self.capacity.acquire_many(GROUPS_MAX).await;
    }

    pub(in crate::gateway::kafka) async fn brokers(&self, members: &[Member]) -> Brokers {
        self.ids.brokers(&self.client, members).await
    }

    fn is_leaving(&self) -> bool {
        *self.is_resigning.borrow() || self.backend.why_reads_are_refused().is_some()
    }

    /// Takes the lock of the group `name` if it is free, unless this agent is leaving or has its maximum of groups.
    pub(super) async fn claim(self: &Arc<Self>, name: &str) -> Result<(), Error> {
        if !self.groups().contains_key(name)
            && !self.is_leaving()
            && self.locks.holder(name).await.map_err(unavailable)?.is_none()
            && let Ok(permit) = Arc::clone(&self.capacity).try_acquire_owned()
            && let Some(lock) = self.try_lock(name).await.map_err(unavailable)?
        {
            let client = self.client.with_timeout(WRITE_TIMEOUT);
            let (key, stored) = Box::pin(GroupKey::load(client, &lock)).await.map_err(unavailable)?;
            self.begin(name, lock, key, Membership::restore(Instant::now(), stored), permit);
        }
        Ok(())
    }

    /// Takes the lock `name` if it is free.
    async fn try_lock(&self, name: &str) -> Result<Option<Lock>, ClientError> {
        let builder = self.client.with_timeout(LOCK_TIMEOUT).kv(STORE).lock_builder(name, LOCK_TTL_MIN);
        builder.ttl_max(LOCK_TTL_MAX).value(self.agent.clone()).try_acquire().await
    }

    /// Returns the broker that coordinates the group `name`, or that should.
    pub(super) async fn find(&self, name: &str) -> Result<Broker, Error> {
        let holder = self.locks.holder(name).await.map_err(unavailable)?;
        let mut members = self.client.members().await.map_err(unavailable)?;
        let Some(holder) = holder else {
            // The caller only reads, this agent takes no more groups, or the lock has ended since `claim`. After an
            // error, clients would ask this agent again, so it names a broker that can claim the group.
            let is_unfit = self.is_leaving() || self.capacity.available_permits() == 0;
            members.iter_mut().for_each(|member| member.draining |= is_unfit && member.name == self.agent);
            return self.brokers(&members).await.choose(new_nonce().map_err(unavailable)?).cloned().ok_or_else(|| {
                let why = format!("no broker can coordinate the group: one that is not drained takes {GROUPS_MAX}");
                Error::new(ErrorCode::CoordinatorNotAvailable, why)
            });
        };
        // A lock with this agent's name may be that of an earlier process.
        let agent =
            str::from_utf8(&holder.value).ok().filter(|agent| *agent != self.agent || self.groups().contains_key(name));
        let brokers = self.brokers(&members).await;
        agent.and_then(|agent| brokers.named(agent).cloned()).ok_or(ErrorCode::CoordinatorNotAvailable.into())
    }

    /// Returns the groups that this broker lists, with their types and states: those that it coordinates, and its share
    /// of those `with_offsets` that no broker coordinates. Tools describe a group at the broker that has listed it.
    pub(super) async fn list(&self, with_offsets: BTreeSet<String>) -> Result<GroupList, Error> {
        let locks = self.locks.locks("").await.map_err(unavailable)?;
        let brokers = self.brokers(&self.client.members().await.map_err(unavailable)?).await;
        let holders: HashMap<_, _> = locks.iter().map(|it| (&it.name, String::from_utf8_lossy(&it.value))).collect();
        let is_own = |name: &String| {
            let holder = holders.get(name).and_then(|agent| brokers.named(agent));
            let broker = holder.or_else(|| brokers.choose(xxh3_64(name.as_bytes())));
            broker.map(|it| it.id) == brokers.named(&self.agent).map(|it| it.id)
        };
        let state =
            |name: &String| if holders.get(name).is_some_and(|it| *it != self.agent) { "Unknown" } else { "Empty" };
        let mut all: GroupList = with_offsets.iter().map(|it| (it.clone(), (CONSUMER.into(), state(it)))).collect();
        for (name, group) in self.groups().iter() {
            all.extend(group.membership.describe().map(|it| (name.clone(), (it.protocol_type, it.state))));
        }
        all.retain(|name, _| is_own(name));
        Ok(all)
    }

    /// Describes the group `name` if it has had members. An empty group needs no coordinator for that.
    pub(super) async fn describe(self: &Arc<Self>, name: &str) -> Result<Option<GroupDescription>, Error> {
        if self.locks.holder(name).await.map_err(unavailable)?.is_none() {
            if !store::has_members(&self.client, name).await.map_err(unavailable)? {
                return Ok(None);
            }
            // Stored members expire only at a coordinator.
            self.claim(name).await?;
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

    /// Returns the fencing token of the lock of the group `name`, and a counter that rises with each call, from 1.
    pub(super) fn next_fence(&self, name: &str) -> Result<(u64, u64), Error> {
        self.with_group(name, |group| {
            group.fences += 1;
            Ok((group.lock.token(), group.fences))
        })
    }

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

    fn remove(&self, name: &str, token: u64) -> Option<Lock> {
        let mut groups = self.groups();
        groups.get(name).filter(|group| group.lock.token() == token)?.changed.notify_one();
        groups.remove(name).map(|group| group.lock)
    }

    fn begin(
        self: &Arc<Self>,
        name: &str,
        lock: Lock,
        mut key: GroupKey,
        membership: Membership,
        permit: OwnedSemaphorePermit,
    ) {
        let (token, changed) = (lock.token(), Arc::new(Notify::new()));
        let group = Group { lock, membership, used_at: Instant::now(), fences: 0, changed: Arc::clone(&changed) };
        self.groups().insert(name.into(), group);
        log::debug!("this agent coordinates the Kafka group {}", shown(name));
        let (this, name, mut is_resigning) = (Arc::clone(self), name.to_owned(), self.is_resigning.subscribe());
        tokio::spawn(async move {
            while this.save(&name, token, &mut key).await
                && let Some(deadline) = this.expire(&name, token)
            {
                tokio::select! {
                    () = sleep_until(deadline) => {}
                    () = changed.notified() => {}
                    _ = is_resigning.changed() => {}
                }
            }
            if let Some(lock) = this.remove(&name, token)
                && let Err(error) = lock.release().await
            {
                log::warn!("this agent no longer coordinates the Kafka group {}: {}", shown(&name), error.what());
            }
            drop(permit);
        });
    }

    /// Saves a group if that is due. Returns `false` if this agent must release the group.
    async fn save(&self, name: &str, token: u64, key: &mut GroupKey) -> bool {
        let stored = match self.groups().get_mut(name).filter(|group| group.lock.token() == token) {
            Some(group) if group.membership.is_unsaved() || key.due_at <= Instant::now() => {
                group.membership.begin_save()
            }
            group => return group.is_some(),
        };
        let is_saved = key.save(stored).await.unwrap_or_else(|error| {
            log::warn!("this agent cannot store the Kafka group {}, and releases it: {}", shown(name), error.what());
            false
        });
        if let Some(group) = self.groups().get_mut(name).filter(|group| is_saved && group.lock.token() == token) {
            group.membership.end_save(Instant::now());
        }
        is_saved
    }

    /// Expires the members of a group. Returns when to do so again, or `None` if this agent must release the group.
    fn expire(&self, name: &str, token: u64) -> Option<Instant> {
        let (is_leaving, now, mut groups) = (self.is_leaving(), Instant::now(), self.groups());
        let group =
            groups.get_mut(name).filter(|group| group.lock.token() == token && !group.lock.is_lost() && !is_leaving)?;
        let deadline = group.membership.expire(now).into_iter().chain([now + CHECK_INTERVAL]).min();
        if group.membership.is_unsaved() {
            return Some(now);
        }
        deadline.filter(|_| !group.membership.is_empty() || now < group.used_at + UNUSED_MAX)
    }
}

fn unavailable(error: ClientError) -> Error {
    Error::new(ErrorCode::CoordinatorNotAvailable, error)
}
