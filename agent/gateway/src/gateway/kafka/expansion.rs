//! Notices the topics that receive compressed batches and have `retention.bytes`.
//!
//! Records are stored uncompressed, so such a topic retains fewer records than it would on Kafka.

use super::policies::Policies;
use quorate_protocol::log;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The interval at which a topic's limit is read while compressed batches arrive.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long the notice outlasts the last compressed batch.
const NOTICE_TIME: Duration = Duration::from_mins(10);
/// The number of topics that the notice names.
const NAMED_MAX: usize = 5;

struct Checked {
    at: Instant,
    is_limited: bool,
}

/// The topics that have received compressed batches within [`NOTICE_TIME`], by their Kafka names.
pub(super) struct Expansions {
    policies: Arc<Policies>,
    topics: Mutex<BTreeMap<String, Checked>>,
}

impl Expansions {
    pub(super) fn new(policies: Arc<Policies>) -> Self {
        Self { policies, topics: Mutex::default() }
    }

    fn topics(&self) -> MutexGuard<'_, BTreeMap<String, Checked>> {
        self.topics.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a compressed batch for a partition of the topic `name`. The limit is read in the background.
    pub(super) fn observe(self: &Arc<Self>, name: &str, index: i32) {
        let mut topics = self.topics();
        match topics.get_mut(name) {
            Some(checked) if checked.at.elapsed() < CHECK_INTERVAL => return,
            Some(checked) => checked.at = Instant::now(),
            None => {
                topics.retain(|_, checked| checked.at.elapsed() < NOTICE_TIME);
                topics.insert(name.into(), Checked { at: Instant::now(), is_limited: false });
            }
        }
        tokio::spawn(Arc::clone(self).check(name.into(), index));
    }

    async fn check(self: Arc<Self>, name: String, index: i32) {
        // After a failure, a later batch causes another check.
        let Ok(policies) = self.policies.read((&name, index), None).await else { return };
        let is_limited = policies.of_log.bytes.is_some();
        let was_limited = self.topics().get_mut(&name).map(|it| std::mem::replace(&mut it.is_limited, is_limited));
        if is_limited && was_limited == Some(false) {
            log::warn!("{}", describe(&name));
        }
    }

    /// Returns the text of the notice, if any topic causes it.
    pub(super) fn notice(&self) -> Option<String> {
        let topics = self.topics();
        let limited = topics.iter().filter(|(_, checked)| checked.is_limited && checked.at.elapsed() < NOTICE_TIME);
        let names = Vec::from_iter(limited.map(|(name, _)| name.as_str()));
        let listed = match names.split_at_checked(NAMED_MAX) {
            Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
            _ => names.join(", "),
        };
        (!names.is_empty()).then(|| describe(&listed))
    }
}

fn describe(topics: &str) -> String {
    format!(
        "compressed batches arrive for {topics}, whose retention.bytes counts the expanded size of the records; \
         raise it by the ratio of compression"
    )
}
