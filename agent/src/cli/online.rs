//! What each command does that speaks with agents, before and after it.

use super::global::runtime_of;
use super::output::CliError;
use super::{Global, logging};
use tokio::runtime::Builder;

/// Runs a command that speaks with agents.
pub(super) fn run(global: &Global, command: impl Future<Output = Result<(), CliError>>) -> Result<(), CliError> {
    run_on(Builder::new_current_thread(), global, command)
}

/// The same for one whose connection and lease must go on while its reader takes nothing: they have a second thread.
pub(super) fn run_with_lease(
    global: &Global,
    command: impl Future<Output = Result<(), CliError>>,
) -> Result<(), CliError> {
    let mut threads = Builder::new_multi_thread();
    threads.worker_threads(1);
    run_on(threads, global, command)
}

fn run_on(
    threads: Builder,
    global: &Global,
    command: impl Future<Output = Result<(), CliError>>,
) -> Result<(), CliError> {
    #[cfg(unix)]
    super::as_owner::for_agents(global)?;
    logging::start_client(global.log.as_deref())?;
    let runtime = runtime_of(threads)?;
    let ended = runtime.block_on(command);
    // A resolver that hangs must not keep a command beyond its timeout.
    runtime.shutdown_background();
    ended
}
