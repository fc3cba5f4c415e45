//! The six disk threads that several logs can share, and the rate limits that all logs of an agent share.
//!
//! The main log has a set of threads of its own, so that shards never delay it.

use super::checkpoints::{self, CheckpointJob};
use super::file_check::FileCheck;
use super::open_log::OpenLog;
use super::pace::{RateLimiter, Throttle};
use super::readers::{self, PeerReadLimiters};
use super::{scrubber, segment_removal, thread_priority};
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak, mpsc};
use std::thread::{self, JoinHandle};
use tokio::sync::Semaphore;

/// Maximum number of concurrent client reads for one set of threads.
const SEARCHES_MAX: usize = 8;

/// The limits that all logs of an agent share.
#[derive(Debug)]
pub(in crate::server) struct Pace {
    pub(super) throttle: Arc<Throttle>,
    pub(super) peer_reads: PeerReadLimiters,
    pub(super) repair: RateLimiter,
    pub(super) removal: RateLimiter,
    snapshots: RateLimiter,
    scrub: RateLimiter,
    pub(super) scrub_rate: u64,
    /// The number of open replicas of shards, which determines the size of their segments.
    pub(in crate::server) replicas: AtomicU64,
}

impl Pace {
    /// `scrub_rate` limits scrubbing in bytes per second. Zero disables it.
    pub(in crate::server) fn new(scrub_rate: u64) -> Arc<Self> {
        let throttle = Arc::new(Throttle::new());
        Arc::new(Self {
            peer_reads: PeerReadLimiters::new(&throttle),
            repair: RateLimiter::new(&throttle, readers::REPAIR),
            removal: RateLimiter::new(&throttle, segment_removal::SPEED),
            snapshots: RateLimiter::new(&throttle, readers::CATCH_UP),
            scrub: RateLimiter::new(&throttle, scrubber::speed(scrub_rate)),
            scrub_rate,
            replicas: AtomicU64::new(0),
            throttle,
        })
    }
}

type Job = Box<dyn FnOnce(&Pace) + Send>;

/// The queue of a thread that runs jobs in order.
#[derive(Clone, Debug)]
pub(super) struct JobQueue(mpsc::Sender<Job>);

impl JobQueue {
    pub(super) fn push(&self, job: impl FnOnce(&Pace) + Send + 'static) {
        // The thread lives as long as this handle. If it has died, the process is about to exit.
        let _ = self.0.send(Box::new(job));
    }
}

/// A handle to one set of threads. They finish their queued jobs and exit when every handle is dropped.
#[derive(Clone, Debug)]
pub(in crate::server) struct Workers {
    pub(super) pace: Arc<Pace>,
    pub(super) reads: JobQueue,
    /// Large reads for other members (catch-up and repair).
    pub(super) bulk_reads: JobQueue,
    pub(super) repairs: JobQueue,
    pub(super) removals: JobQueue,
    pub(super) checkpoints: mpsc::Sender<CheckpointJob>,
    /// Adds a log to those whose files are checked and scrubbed.
    pub(super) scrubs: mpsc::Sender<(Weak<OpenLog>, FileCheck)>,
    /// Limits the client reads, which run on the runtime's blocking threads.
    pub(super) searches: Arc<Semaphore>,
}

impl Workers {
    /// Starts the threads, with `prefix` before their names.
    pub(in crate::server) fn start(pace: &Arc<Pace>, prefix: &str) -> io::Result<(Self, Vec<JoinHandle<()>>)> {
        let mut threads = Threads { pace, prefix, started: Vec::with_capacity(6) };
        let (checkpoints, checkpoint_jobs) = mpsc::channel();
        let (scrubs, logs) = mpsc::channel();
        threads.spawn("scrub", Priority::Low, move |pace| {
            scrubber::run(&logs, (pace.scrub_rate > 0).then_some(&pace.scrub));
        })?;
        threads.spawn("checkpoint", Priority::Low, move |pace| {
            checkpoints::serve(&checkpoint_jobs, &pace.snapshots, pace.scrub_rate > 0);
        })?;
        let workers = Self {
            pace: Arc::clone(pace),
            reads: threads.spawn_queue("reader", Priority::Normal)?,
            bulk_reads: threads.spawn_queue("bulk", Priority::Low)?,
            repairs: threads.spawn_queue("repair", Priority::Low)?,
            removals: threads.spawn_queue("trim", Priority::Low)?,
            checkpoints,
            scrubs,
            searches: Arc::new(Semaphore::new(SEARCHES_MAX)),
        };
        Ok((workers, threads.started))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Priority {
    Normal,
    Low,
}

struct Threads<'a> {
    pace: &'a Arc<Pace>,
    prefix: &'a str,
    started: Vec<JoinHandle<()>>,
}

impl Threads<'_> {
    fn spawn(&mut self, name: &str, priority: Priority, body: impl FnOnce(&Pace) + Send + 'static) -> io::Result<()> {
        let pace = Arc::clone(self.pace);
        let thread = thread::Builder::new().name(format!("{}{name}", self.prefix)).spawn(move || {
            if priority == Priority::Low {
                thread_priority::lower_priority();
            }
            body(&pace);
        })?;
        self.started.push(thread);
        Ok(())
    }

    fn spawn_queue(&mut self, name: &str, priority: Priority) -> io::Result<JobQueue> {
        let (queue, jobs) = mpsc::channel::<Job>();
        self.spawn(name, priority, move |pace| jobs.into_iter().for_each(|job| job(pace)))?;
        Ok(JobQueue(queue))
    }
}
