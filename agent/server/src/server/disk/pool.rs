//! The threads that write the logs of all shards.
//!
//! A thread takes a log's writer out of the pool for one group commit, so no log has two writers. Logs with work wait in
//! one queue, so none starves. A write that waits for space or for a repair has a timer, and holds no thread.

use super::space::{self, SpaceMonitor};
use super::workers::Pace;
use super::writer::{LogWriter, Next};
use quorate_protocol::log;
use quorate_raft::mutant;
use quorate_raft::wal::{Resources, Space};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Instant;
use std::{fmt, io};

/// The maximum number of threads. More concurrent syncs make a disk no faster.
pub(super) const THREADS_MAX: usize = 32;

/// The pool. Its threads exit once it is dropped and all its logs are closed.
pub(in crate::server) struct WriterPool(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    has_work: Condvar,
    timers_changed: Condvar,
    space: Arc<SpaceMonitor>,
}

#[derive(Default)]
struct State {
    logs: HashMap<u64, Slot>,
    next_id: u64,
    /// The logs that wait for a thread.
    ready: VecDeque<u64>,
    timers: BTreeSet<(Instant, u64)>,
    threads: Vec<JoinHandle<()>>,
    /// The number of threads that have no log.
    idle_threads: usize,
    is_dropped: bool,
}

struct Slot {
    /// `None` while a thread has it.
    writer: Option<Box<LogWriter>>,
    /// Whether the log needs a step that has not begun.
    is_due: bool,
    timer: Option<Instant>,
}

/// A log's place in the pool. Dropping it schedules a last step, in which the writer finds its commands ended.
pub(super) struct Registration {
    pool: Arc<Shared>,
    id: u64,
}

impl WriterPool {
    /// Starts the pool for the logs that use `resources`. Returns it with the thread that exits last.
    pub(in crate::server) fn start(
        resources: Resources,
        pace: Arc<Pace>,
        on_space_change: impl Fn(Space) + Send + Sync + 'static,
    ) -> io::Result<(Self, JoinHandle<()>)> {
        let pool = Self(Arc::new(Shared {
            state: Mutex::default(),
            has_work: Condvar::new(),
            timers_changed: Condvar::new(),
            space: Arc::new(SpaceMonitor::of_shards(resources, pace, on_space_change)),
        }));
        pool.0.start_thread(&mut pool.0.state())?;
        let shared = Arc::clone(&pool.0);
        let timer = thread::Builder::new().name("s-timer".into()).spawn(move || shared.run_timers())?;
        Ok((pool, timer))
    }

    pub(super) fn space(&self) -> Arc<SpaceMonitor> {
        Arc::clone(&self.0.space)
    }

    /// Adds a log, and schedules its first step.
    pub(super) fn add(&self, writer: LogWriter) -> Registration {
        let mut state = self.0.state();
        state.next_id += 1;
        let id = state.next_id;
        state.logs.insert(id, Slot { writer: Some(Box::new(writer)), is_due: false, timer: None });
        self.0.schedule(state, id);
        Registration { pool: Arc::clone(&self.0), id }
    }
}

impl Drop for WriterPool {
    fn drop(&mut self) {
        self.0.state().is_dropped = true;
        self.0.wake_all();
    }
}

impl Registration {
    /// Schedules a step of the log, because it has a new command.
    pub(super) fn wake(&self) {
        self.pool.schedule(self.pool.state(), self.id);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.wake();
    }
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Registration").field(&self.id).finish()
    }
}

impl State {
    fn has_ended(&self) -> bool {
        self.is_dropped && self.logs.is_empty()
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake_all(&self) {
        self.has_work.notify_all();
        self.timers_changed.notify_all();
    }

    fn schedule(self: &Arc<Self>, mut state: MutexGuard<'_, State>, id: u64) {
        let Some(slot) = state.logs.get_mut(&id) else { return };
        // A thread that has the writer queues it again afterwards.
        if std::mem::replace(&mut slot.is_due, true) || slot.writer.is_none() {
            return;
        }
        state.ready.push_back(id);
        if state.ready.len() <= state.idle_threads {
            // The woken thread often preempts this one, and would then block on the mutex at once.
            drop(state);
            self.has_work.notify_one();
        } else if state.threads.len() < THREADS_MAX
            && let Err(error) = self.start_thread(&mut state)
        {
            log::debug!("cannot start another thread for the logs of shards: {error}");
        }
    }

    fn start_thread(self: &Arc<Self>, state: &mut State) -> io::Result<()> {
        let shared = Arc::clone(self);
        state.threads.push(thread::Builder::new().name("s-disk".into()).spawn(move || shared.write())?);
        state.idle_threads += 1;
        Ok(())
    }

    /// Performs steps of the logs that are ready, until the pool has ended.
    fn write(&self) {
        let mut state = self.state();
        while !state.has_ended() {
            let Some(id) = state.ready.pop_front() else {
                state = self.has_work.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let slot = state.logs.get_mut(&id).expect("a log is removed only by the thread that has its writer");
            let writer = slot.writer.take().expect("a log is queued only while no thread has its writer");
            slot.is_due = false;
            state.idle_threads -= 1;
            drop(state);
            let stepped = step(writer);
            state = self.state();
            state.idle_threads += 1;
            match stepped {
                Some(stepped) => self.put_back(&mut state, id, stepped),
                None => drop(state.logs.remove(&id)),
            }
        }
        self.wake_all();
    }

    fn put_back(&self, state: &mut State, id: u64, Stepped { writer, is_due, deadline }: Stepped) {
        let slot = state.logs.get_mut(&id).expect("a log is removed only by the thread that has its writer");
        slot.writer = Some(writer);
        slot.is_due |= is_due;
        if slot.is_due && mutant!(BusyLogKeepsWriter) {
            return state.ready.push_front(id);
        } else if slot.is_due {
            return state.ready.push_back(id);
        }
        // A busy log postpones its deadline with each write. Its earlier timer then causes a step that sets the next.
        let Some(at) = deadline.filter(|at| slot.timer.is_none_or(|timer| *at < timer)) else { return };
        if let Some(later) = slot.timer.replace(at) {
            state.timers.remove(&(later, id));
        }
        state.timers.insert((at, id));
        if state.timers.first() == Some(&(at, id)) {
            self.timers_changed.notify_one();
        }
    }

    /// Fires the timers of the logs and watches the free space, until the pool has ended. Then joins the other threads.
    fn run_timers(self: Arc<Self>) {
        // Opening a log of an earlier version deletes its own reserve, so the shared one is created at once.
        let mut check_at = Instant::now();
        let mut state = self.state();
        while !state.has_ended() {
            let now = Instant::now();
            let timer = state.timers.first().copied();
            if let Some((at, id)) = timer.filter(|(at, _)| *at <= now) {
                state.timers.remove(&(at, id));
                state.logs.entry(id).and_modify(|slot| slot.timer = None);
                self.schedule(state, id);
                state = self.state();
            } else if check_at <= now {
                drop(state);
                self.space.check(false);
                self.space.maintain_reserve();
                check_at = Instant::now() + space::IDLE_CHECK_INTERVAL;
                state = self.state();
            } else {
                let timeout = timer.map_or(check_at, |(at, _)| at.min(check_at)) - now;
                state = self.timers_changed.wait_timeout(state, timeout).unwrap_or_else(PoisonError::into_inner).0;
            }
        }
        let threads = std::mem::take(&mut state.threads);
        drop(state);
        threads.into_iter().for_each(|thread| drop(thread.join()));
    }
}

/// A writer that continues after a step.
struct Stepped {
    writer: Box<LogWriter>,
    /// Whether it needs another step at once.
    is_due: bool,
    deadline: Option<Instant>,
}

/// Performs one step. Returns `None` if the writer has ended.
fn step(mut writer: Box<LogWriter>) -> Option<Stepped> {
    match writer.step() {
        next @ (Next::Step | Next::Wait) => {
            Some(Stepped { is_due: next == Next::Step, deadline: writer.deadline(), writer })
        }
        Next::Close => {
            writer.close();
            None
        }
        Next::Stop => None,
    }
}
