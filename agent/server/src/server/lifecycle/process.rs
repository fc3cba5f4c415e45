//! Runs an agent as its own process: handles signals and retries transient startup errors.

use super::signals::{self, ReloadHook};
use super::start_retry;
use crate::server::reload_refusals::ReloadRefusals;
use crate::server::reload_requests::ReloadRequests;
use crate::server::{Agent, Error, ProcessState};

/// Runs an agent until a signal, `quorate leave` or an error stops it. This implements `quorate agent`. Transient
/// startup errors ([`Error::is_passing`]) are retried.
///
/// The options are resolved again for each start attempt, because the certificates may have become valid. `waiting`
/// receives the reason for a retry, and `None` when that has ended. `started` is called inside a tokio runtime once the agent listens.
///
/// # Errors
/// Returns the reason why the agent failed to start or had to stop. [`Error::exit_code`] gives the matching exit code.
pub fn run(
    options: start_retry::OptionsResolver,
    reload: ReloadHook<'_>,
    process: &ProcessState,
    waiting: impl Fn(Option<&str>),
    started: impl FnOnce(&Agent),
) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|source| Error::System { what: "a runtime", source })?;
    let (reload_requests, requests) = ReloadRequests::channel();
    let process = &ProcessState { reload_requests, reload_refusals: ReloadRefusals::enabled(), ..process.clone() };
    let result = runtime.block_on(async {
        let mut signals =
            signals::Signals::new().map_err(|source| Error::System { what: "signal handlers", source })?;
        match start_retry::start(&mut signals, options, reload, process, |why| waiting(Some(why))).await? {
            Some((mut agent, certs)) => {
                started(&agent);
                let mut reasons = process.waiting.subscribe();
                reasons.mark_changed();
                let relay_reasons = async {
                    while reasons.changed().await.is_ok() {
                        waiting(reasons.borrow_and_update().as_deref());
                    }
                    std::future::pending().await
                };
                tokio::select! {
                    result = signals::watch(&mut agent, &mut signals, &certs, reload, &process.reload_refusals, requests) => result,
                    never = relay_reasons => never,
                }
            }
            None => Ok(()),
        }
    });
    // Don't wait for a cancelled start that may still be blocked on DNS.
    runtime.shutdown_background();
    result
}
