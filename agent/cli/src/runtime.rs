//! The tokio runtime of a command.

use crate::output::CliError;
use std::pin::Pin;
use tokio::runtime::{Builder, Runtime};

/// Builds a single-threaded runtime, which is sufficient for a client and cheaper than a multi-threaded one.
pub fn runtime() -> Result<Runtime, CliError> {
    build(Builder::new_current_thread())
}

pub(crate) fn build(mut builder: Builder) -> Result<Runtime, CliError> {
    builder.enable_all().build().map_err(|e| {
        CliError::system("cannot start the runtime", &e, "check the limits of this process with `ulimit -a`")
    })
}

/// Runs `future` like [`Runtime::block_on`], whose scheduler would be compiled again for each caller, and without
/// optimisation in `quorate::cli`.
pub fn block_on<T>(runtime: &Runtime, future: impl Future<Output = T>) -> T {
    #[inline(never)]
    fn run(runtime: &Runtime, future: Pin<&mut dyn Future<Output = ()>>) {
        runtime.block_on(future);
    }
    let (future, mut output) = (Box::pin(future), None);
    run(runtime, std::pin::pin!(async { output = Some(future.await) }));
    output.expect("the future has completed")
}
