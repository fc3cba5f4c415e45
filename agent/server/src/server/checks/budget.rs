//! Limits the file descriptors used by running checks, so that enough always remain for the log and for other owners.

use crate::server::open_files::open_files_max;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Checks may use a quarter of the process's file descriptor limit, clamped to this range.
const DESCRIPTORS: std::ops::RangeInclusive<usize> = 16..=2048;
/// One owner may use a quarter of those, but at least this many, which lets a slow command run.
const OWNER_DESCRIPTORS_MIN: usize = 8;

/// A team or a service, whose checks together get one share of the budget.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    /// A team, by its name. The name is empty for the checks that were registered below feature level 13.
    Team(String),
    /// A service that an admin or the configuration has defined, by its name.
    Service(String),
}

#[derive(Debug)]
struct Pool {
    all: Semaphore,
    /// Permits for half of the pool. A check that was slow last time needs these too, so that slow checks cannot delay the
    /// others for long.
    slow: Semaphore,
}

impl Pool {
    fn new(descriptors: usize) -> Arc<Self> {
        Arc::new(Self { all: Semaphore::new(descriptors), slow: Semaphore::new(descriptors / 2) })
    }
}

#[derive(Debug)]
pub(super) struct Budget {
    total: Arc<Pool>,
    owner_descriptors: usize,
    owners: BTreeMap<Owner, Weak<Pool>>,
    /// The number of `owners` after the last cleanup.
    retained: usize,
}

impl Budget {
    pub(super) fn from_file_limit() -> Self {
        Self::new((open_files_max().unwrap_or(usize::MAX) / 4).clamp(*DESCRIPTORS.start(), *DESCRIPTORS.end()))
    }

    fn new(descriptors: usize) -> Self {
        let owner_descriptors = OWNER_DESCRIPTORS_MIN.max(descriptors / 4);
        Self { total: Pool::new(descriptors), owner_descriptors, owners: BTreeMap::new(), retained: 0 }
    }

    pub(super) fn share_of(&mut self, owner: Owner) -> Share {
        if self.owners.len() > 2 * self.retained {
            self.owners.retain(|_, pool| pool.strong_count() > 0);
            self.retained = self.owners.len();
        }
        let known = self.owners.entry(owner).or_default();
        let own = known.upgrade().unwrap_or_else(|| Pool::new(self.owner_descriptors));
        *known = Arc::downgrade(&own);
        Share { own, total: Arc::clone(&self.total) }
    }
}

/// One owner's part of the budget.
#[derive(Debug)]
pub(super) struct Share {
    own: Arc<Pool>,
    total: Arc<Pool>,
}

impl Share {
    /// Waits until a check may open `descriptors` files. It first waits for its owner's permits, so that an owner's queue
    /// holds up no other.
    pub(super) async fn acquire(&self, descriptors: u32, was_slow: bool) -> Vec<SemaphorePermit<'_>> {
        let slow = [&self.own.slow, &self.total.slow].into_iter().filter(|_| was_slow);
        let mut permits = Vec::new();
        for semaphore in Vec::from_iter(slow.chain([&self.own.all, &self.total.all])) {
            permits.extend(semaphore.acquire_many(descriptors).await.ok());
        }
        permits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::timeout;

    async fn acquire(share: &Share, was_slow: bool) -> Option<Vec<SemaphorePermit<'_>>> {
        timeout(Duration::from_secs(1), share.acquire(4, was_slow)).await.ok()
    }

    #[tokio::test(start_paused = true)]
    async fn slow_checks_use_at_most_half_of_a_share_and_a_full_share_delays_no_other() {
        let mut budget = Budget::new(32);
        let [red, also_red, blue] = ["red", "red", "blue"].map(|team| budget.share_of(Owner::Team(team.into())));
        let _slow = acquire(&red, true).await.unwrap();
        assert!(acquire(&also_red, true).await.is_none());
        let _quick = acquire(&also_red, false).await.unwrap();
        assert!(acquire(&red, false).await.is_none());
        assert!(acquire(&blue, true).await.is_some() && acquire(&blue, false).await.is_some());
    }
}
