//! Runs quinn's tasks, which drive an endpoint and its connections.
//!
//! They normally share the thread of the application, because a hop between threads costs more than a small packet does.
//! During bulk transfers they would take most of that thread's time, so an agent's endpoint then moves them to a thread
//! of their own.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll};
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use crate::lock::lock;
use crate::socket_load::SocketLoad;
use crate::timer::Timer;

/// The number of times that the endpoint's task may read the socket before other tasks run. quinn alone reads 32
/// datagrams each time, so among hundreds of busy tasks, heartbeats would wait in the socket for seconds.
const READS_PER_TURN_MAX: usize = 8;

type Driver = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The runtime that quinn uses for one endpoint.
#[derive(Debug)]
pub(crate) struct QuicRuntime {
    /// `None` for a client's endpoint, whose tasks are spawned as they are.
    scheduler: Option<Arc<Scheduler>>,
}

impl QuicRuntime {
    /// Returns the runtime for a client's endpoint, or `None` outside a tokio runtime.
    pub(crate) fn for_client() -> Option<Arc<Self>> {
        Handle::try_current().ok().map(|_| Arc::new(Self { scheduler: None }))
    }

    /// Returns the runtime for an agent's endpoint, or `None` outside a tokio runtime.
    pub(crate) fn for_agent() -> Option<Arc<Self>> {
        Handle::try_current().ok().map(|_| Arc::new(Self { scheduler: Some(Arc::default()) }))
    }

    /// Returns the counters that the endpoint's socket must update, if any.
    pub(crate) fn socket_load(&self) -> Option<Arc<SocketLoad>> {
        self.scheduler.as_ref().map(|scheduler| Arc::clone(&scheduler.load))
    }
}

impl Runtime for QuicRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer::new(deadline))
    }

    fn spawn(&self, driver: Driver) {
        match &self.scheduler {
            Some(scheduler) => drop(tokio::spawn(run(Arc::clone(scheduler), driver))),
            None => TokioRuntime.spawn(driver),
        }
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// Decides on which thread the drivers of one endpoint run.
#[derive(Debug, Default)]
struct Scheduler {
    load: Arc<SocketLoad>,
    /// Started at the first bulk transfer. `None` if that has failed.
    worker: OnceLock<Option<Worker>>,
}

/// The thread for bulk transfers. It ends when this value is dropped.
#[derive(Debug)]
struct Worker {
    handle: Handle,
    _running: oneshot::Sender<()>,
}

impl Worker {
    fn start() -> io::Result<Self> {
        let (running, stopped) = oneshot::channel();
        let (started, handle) = std::sync::mpsc::channel();
        // The thread builds the runtime, because dropping one within another would panic if the thread did not start.
        std::thread::Builder::new().name("quic".into()).spawn(move || match crate::runtime() {
            Ok(runtime) => {
                let _ = started.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(stopped);
            }
            Err(error) => drop(started.send(Err(error))),
        })?;
        Ok(Self { handle: handle.recv().map_err(io::Error::other)??, _running: running })
    }
}

/// The reason why a thread has stopped polling a driver.
#[derive(PartialEq, Eq)]
enum Stop {
    Ended,
    Moves,
}

impl Scheduler {
    /// Returns the thread for bulk transfers if the drivers should run there now.
    fn worker(&self) -> Option<&Worker> {
        if !self.load.is_bulk() {
            return None;
        }
        let start = || Worker::start().inspect_err(|error| tracing::debug!("cannot start a thread for QUIC: {error}"));
        self.worker.get_or_init(|| start().ok()).as_ref()
    }

    fn poll(&self, driver: &Mutex<Option<Driver>>, is_on_worker: bool, cx: &mut Context<'_>) -> Poll<Stop> {
        if self.worker().is_some() != is_on_worker {
            return Poll::Ready(Stop::Moves);
        }
        let mut driver = lock(driver);
        let Some(driver) = driver.as_mut() else { return Poll::Ready(Stop::Ended) };
        for _ in 0..READS_PER_TURN_MAX {
            if driver.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Stop::Ended);
            }
            if !self.load.take_has_unread() {
                break;
            }
        }
        Poll::Pending
    }
}

/// A driver that belongs to a task of the application's runtime, even while the other thread polls it. When that runtime
/// shuts down, the driver is therefore dropped before the timers and the socket's registration that it uses.
struct OwnedDriver {
    driver: Arc<Mutex<Option<Driver>>>,
    on_worker: Option<AbortHandle>,
}

impl Drop for OwnedDriver {
    fn drop(&mut self) {
        drop(lock(&self.driver).take());
        self.on_worker.iter().for_each(AbortHandle::abort);
    }
}

async fn run(scheduler: Arc<Scheduler>, driver: Driver) {
    let mut owned = OwnedDriver { driver: Arc::new(Mutex::new(Some(driver))), on_worker: None };
    while poll_fn(|cx| scheduler.poll(&owned.driver, false, cx)).await == Stop::Moves {
        let Some(worker) = scheduler.worker() else { continue };
        let (scheduler, driver) = (Arc::clone(&scheduler), Arc::clone(&owned.driver));
        let task = worker.handle.spawn(poll_fn(move |cx| scheduler.poll(&driver, true, cx)));
        owned.on_worker = Some(task.abort_handle());
        if !task.await.is_ok_and(|stop| stop == Stop::Moves) {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
