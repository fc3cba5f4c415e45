//! Limits the file descriptors used by running checks, so that enough always remain for the log.

use crate::server::open_files::open_files_max;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Checks may use a quarter of the process's file descriptor limit, clamped to this range.
const DESCRIPTORS: std::ops::RangeInclusive<usize> = 16..=2048;

#[derive(Debug)]
pub(super) struct Budget {
    all: Semaphore,
    /// Permits for half of the file descriptor budget. A health check that was slow last time must acquire these
    /// permits as well as those in `all`. Slow checks can thus use only half of the budget, and cannot delay the others
    /// for long.
    slow: Semaphore,
}

impl Budget {
    pub(super) fn from_file_limit() -> Self {
        Self::new((open_files_max().unwrap_or(usize::MAX) / 4).clamp(*DESCRIPTORS.start(), *DESCRIPTORS.end()))
    }

    fn new(descriptors: usize) -> Self {
        Self { all: Semaphore::new(descriptors), slow: Semaphore::new(descriptors / 2) }
    }

    /// Waits until a check may open `descriptors` files.
    pub(super) async fn acquire(&self, descriptors: u32, was_slow: bool) -> [Option<SemaphorePermit<'_>>; 2] {
        let slow = if was_slow { self.slow.acquire_many(descriptors).await.ok() } else { None };
        [slow, self.all.acquire_many(descriptors).await.ok()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn slow_checks_use_at_most_half_of_file_descriptor_budget() {
        let budget = Budget::new(4);
        let acquire = |was_slow| timeout(Duration::from_secs(1), budget.acquire(2, was_slow));
        let _slow = acquire(true).await.unwrap();
        assert!(acquire(true).await.is_err());
        let _quick = acquire(false).await.unwrap();
        assert!(acquire(false).await.is_err());
    }
}
