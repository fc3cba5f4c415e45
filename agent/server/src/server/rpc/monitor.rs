//! Streams the agent's diagnostic log lines to monitoring clients, each at its own log level.
//!
//! The embedding program owns logging. The agent can be monitored only if that program forwards its lines to [`LINES`].

use super::context::{Context, stopped};
use super::sink::{ResponseSink, finish_stream, refuse};
use quorate_protocol::api::{Code, read_failed};
use quorate_protocol::events::{LogLine, Notification};
use quorate_protocol::wire::rpc::Response;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tracing::level_filters::LevelFilter;

/// Capacity of the log line channel. A monitor that lags further behind misses lines.
const CHANNEL_CAPACITY: usize = 4096;

/// The process-wide broadcaster of log lines to monitors.
pub static LINES: LazyLock<LogBroadcaster> = LazyLock::new(|| LogBroadcaster {
    sender: broadcast::channel(CHANNEL_CAPACITY).0,
    levels: Mutex::new(Vec::new()),
    max_level: AtomicUsize::new(0),
    is_enabled: AtomicBool::new(false),
});

/// Broadcasts log lines to monitors and tracks their log levels.
pub struct LogBroadcaster {
    sender: broadcast::Sender<Arc<LogLine>>,
    /// The level requested by each monitor.
    levels: Mutex<Vec<LevelFilter>>,
    /// The most verbose requested level, as an index into `LEVELS`. 0 means off.
    max_level: AtomicUsize,
    is_enabled: AtomicBool,
}

const LEVELS: [LevelFilter; 6] = [
    LevelFilter::OFF,
    LevelFilter::ERROR,
    LevelFilter::WARN,
    LevelFilter::INFO,
    LevelFilter::DEBUG,
    LevelFilter::TRACE,
];

impl LogBroadcaster {
    /// Returns the most verbose level that any monitor currently requests.
    pub fn level(&self) -> LevelFilter {
        LEVELS.get(self.max_level.load(Ordering::Relaxed)).copied().unwrap_or(LevelFilter::OFF)
    }

    /// Declares that the program forwards its log lines here, which enables monitoring.
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Passes `line` to the monitors without blocking. Each filters by its own level, and a slow one misses lines.
    pub fn publish(&self, line: LogLine) {
        let _ = self.sender.send(Arc::new(line));
    }

    fn change(&self, change: impl FnOnce(&mut Vec<LevelFilter>)) {
        let mut levels = self.levels.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut levels);
        let max_level = levels.iter().max().copied().unwrap_or(LevelFilter::OFF);
        // Update `max_level` while holding the lock. Otherwise a monitor that is exiting could overwrite the level of a
        // monitor that is starting.
        self.max_level.store(LEVELS.iter().position(|level| *level == max_level).unwrap_or(0), Ordering::Relaxed);
        drop(levels);
        // Each `tracing` call site caches whether it is enabled, so rebuild that cache for the new level.
        tracing::callsite::rebuild_interest_cache();
    }
}

/// A guard that registers a monitor's log level until it is dropped.
struct LevelGuard(LevelFilter);

impl LevelGuard {
    fn new(level: LevelFilter) -> Self {
        LINES.change(|levels| levels.push(level));
        Self(level)
    }
}

impl Drop for LevelGuard {
    fn drop(&mut self) {
        LINES.change(|levels| {
            if let Some(at) = levels.iter().position(|level| *level == self.0) {
                levels.swap_remove(at);
            }
        });
    }
}

/// Streams log lines to one monitor until it disconnects or the agent stops.
pub(super) async fn serve(id: u64, level: &str, mut send: impl ResponseSink, context: Context) {
    let Ok(level) = level.parse::<LevelFilter>() else {
        let what = format!("{} is no level", quorate_protocol::limits::shown(level));
        return refuse(&mut send, id, read_failed(Code::Invalid, what, "use error, warn, info, debug or trace")).await;
    };
    if !LINES.is_enabled.load(Ordering::Relaxed) {
        let what = "this agent runs inside another program, which handles its logging";
        return refuse(&mut send, id, read_failed(Code::Unavailable, what, "look at the log of that program")).await;
    }
    let mut lines = LINES.sender.subscribe();
    let _level_guard = LevelGuard::new(level);
    let mut stop = context.stop.clone();
    let mut notification = Notification::Watching;
    loop {
        if send.send(id, Response::Notification(notification)).await.is_err() {
            return;
        }
        notification = loop {
            let next = tokio::select! {
                next = lines.recv() => next,
                () = stopped(&mut stop) => Err(RecvError::Closed),
                () = send.closed() => return,
            };
            match next {
                // Filter here, because another monitor may have requested a more verbose level.
                Ok(line) if line.level.parse::<LevelFilter>().is_ok_and(|line_level| line_level <= level) => {
                    break Notification::Line(Arc::unwrap_or_clone(line));
                }
                Ok(_) => {}
                Err(RecvError::Lagged(count)) => break Notification::LinesMissed(count),
                Err(RecvError::Closed) => return finish_stream(&mut send).await,
            }
        };
    }
}
