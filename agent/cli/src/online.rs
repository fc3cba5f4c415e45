//! Setup and teardown shared by all commands that connect to agents.

use super::output::{CliError, Exit};
use super::runtime::{self, block_on};
use super::{Global, logging, renewal};
use tokio::runtime::Builder;

/// Runs a client command on a single-threaded runtime.
pub fn run(global: &Global, command: impl Future<Output = Result<(), CliError>>) -> Result<(), CliError> {
    run_on(Builder::new_current_thread(), global, command)
}

/// Runs a client command with an extra worker thread, which keeps the connection and the consumer lease alive while the
/// command is blocked on its output.
pub fn run_with_lease(global: &Global, command: impl Future<Output = Result<(), CliError>>) -> Result<(), CliError> {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1);
    run_on(builder, global, command)
}

fn run_on(
    builder: Builder,
    global: &Global,
    command: impl Future<Output = Result<(), CliError>>,
) -> Result<(), CliError> {
    #[cfg(unix)]
    super::as_owner::for_agents(global)?;
    logging::start_client(global.log.as_deref())?;
    let runtime = runtime::build(builder)?;
    let result = block_on(&runtime, command);
    let cannot_renew = [Exit::Unreachable, Exit::NotAuthorised, Exit::NoQuorum, Exit::Interrupted];
    if !result.as_ref().is_err_and(|error| cannot_renew.contains(&error.exit)) {
        block_on(&runtime, renewal::finish());
    }
    // A hung DNS lookup must not keep the command running past its timeout.
    runtime.shutdown_background();
    result
}
