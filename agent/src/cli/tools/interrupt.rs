//! Cancels the work of a command on Ctrl-C or SIGTERM, so that the command can clean up before it exits.

use crate::cli::interrupt::interrupted;
use crate::cli::output::{CliError, Exit};
use std::pin::Pin;

/// The hint of an interrupted command that has started its own agents.
pub(crate) const AGENTS_STOPPED: &str = "the agents were stopped";

/// Runs `work`. If a signal arrives first, drops `work` and returns an error whose `hint` describes the cleanup.
pub(crate) async fn unless_interrupted<T>(
    work: Pin<Box<dyn Future<Output = Result<T, CliError>> + '_>>,
    hint: &str,
) -> Result<T, CliError> {
    tokio::select! {
        result = work => result,
        signal = interrupted() => Err(CliError::new(Exit::Interrupted, format!("interrupted ({signal})"), hint)),
    }
}
