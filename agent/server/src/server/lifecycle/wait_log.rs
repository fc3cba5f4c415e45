//! Tells the log and the service manager why an agent has not started yet.

use super::sd_notify;
use quorate_protocol::log;
use std::time::{Duration, Instant};

/// Interval at which the reason for waiting is logged again.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// The last reason for waiting that was logged, and when.
#[derive(Default)]
pub(in crate::server) struct WaitLog(Option<(String, Instant)>);

impl WaitLog {
    /// Reports why the agent cannot start yet, unless it has done so recently. Returns whether it has.
    pub(in crate::server) fn report(&mut self, what: &str) -> bool {
        let is_due = self.0.as_ref().is_none_or(|(last, at)| last != what || at.elapsed() >= LOG_INTERVAL);
        if is_due {
            log::warn!("the agent is waiting: {what}");
            sd_notify::waiting(what);
            self.0 = Some((what.to_owned(), Instant::now()));
        }
        is_due
    }
}
