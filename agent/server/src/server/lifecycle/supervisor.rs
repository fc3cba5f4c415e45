//! The thread that runs handlers and health checks.
//!
//! The thread lasts as long as the agent. If the node restarts with a new log, no handler is interrupted and no check
//! is reset.

use crate::config::AgentOptions;
use crate::server::checks::{self, Checks};
use crate::server::handlers::{self, DispatchHandle};
use crate::server::process_state::ProcessState;
use std::io;
use std::thread;
use tokio::sync::watch;

/// A handle to the thread that runs handlers and health checks. Dropping it terminates all child processes and waits
/// for them.
#[derive(Debug)]
pub(in crate::server) struct Supervisor {
    pub(in crate::server) handlers: DispatchHandle,
    pub(in crate::server) checks: Checks,
    thread: Option<thread::JoinHandle<()>>,
}

impl Supervisor {
    /// Starts the thread, which ends when `stop` becomes true. The data directory must be locked.
    pub(in crate::server) fn start(
        options: &AgentOptions,
        process: &ProcessState,
        stop: &watch::Receiver<bool>,
    ) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (name, tags) = (options.name.clone(), options.config.tags.clone());
        let (handlers, dispatcher) = handlers::start(&process.handlers, name, tags, &options.data, stop.clone());
        let (checks, registry) = checks::start(&process.services, &options.data, stop.clone());
        let thread = thread::Builder::new().name("supervisor".into()).spawn(move || {
            runtime.block_on(async { tokio::join!(dispatcher, registry) });
            runtime.shutdown_background();
        })?;
        Ok(Self { handlers, checks, thread: Some(thread) })
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        drop((self.handlers.stop(), self.checks.stop()));
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
