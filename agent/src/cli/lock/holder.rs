//! The thread that acquires, renews and releases the lock.

use super::arguments::LockArgs;
use super::event::Event;
use super::signals::Relay;
use crate::cli::find::{self, AgentTarget};
use crate::cli::output::{CliError, Exit, Outcome};
use crate::cli::{Global, online};
use quorate_client::client::{ClientError, Kv, Lock};
use quorate_protocol::limits::shown;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;
use tokio::sync::oneshot;

/// Sends events to the main thread. Dropping it reports the end of this thread, also after a panic.
struct Reporter(Sender<Event>);

impl Reporter {
    fn send(&self, event: Event) {
        // The main thread stops listening once it is done.
        let _ = self.0.send(event);
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.send(Event::HolderEnded);
    }
}

/// Holds the lock, or waits for it, until the sender of `finished` is dropped. Returns the error of a failed release.
pub(super) fn run(
    global: &Global,
    args: &LockArgs,
    relay: &Relay,
    events: Sender<Event>,
    finished: oneshot::Receiver<()>,
) -> Result<Option<ClientError>, CliError> {
    let (reporter, mut unreleased) = (Reporter(events), None);
    online::run(global, async {
        let client = args.log.resolve(&find::client(global, AgentTarget::Any)?).await?;
        // Until here there is nothing to clean up, so a signal may end the process.
        relay.start().map_err(|e| CliError::system("cannot handle signals", &e, "check the limits of this process"))?;
        let held = hold(&client.kv(&args.store.store), args, &reporter, finished).await;
        // This also waits until an abandoned request has left the queue.
        client.close().await;
        held.map(|error| unreleased = error)
    })?;
    Ok(unreleased)
}

async fn hold(
    kv: &Kv,
    args: &LockArgs,
    reporter: &Reporter,
    mut finished: oneshot::Receiver<()>,
) -> Result<Option<ClientError>, CliError> {
    let lock = tokio::select! {
        lock = acquire(kv, args) => Arc::new(lock?),
        _ = &mut finished => return Ok(None),
    };
    reporter.send(Event::Acquired(Arc::clone(&lock)));
    tokio::select! {
        _ = &mut finished => {}
        error = lock.lost() => {
            reporter.send(Event::Lost(error));
            let _ = finished.await;
        }
    }
    // If the main thread still has a reference, it releases the lock by dropping it.
    let Some(lock) = Arc::into_inner(lock) else { return Ok(None) };
    Ok(lock.release().await.err())
}

fn acquire_error(error: ClientError) -> CliError {
    let error = find::error(error, true);
    let hint =
        "the command was not started; if the lock was granted after all, it stays held until its time to live ends";
    if error.outcome == Outcome::Unknown { CliError { hint: hint.into(), ..error } } else { error }
}

async fn acquire(kv: &Kv, args: &LockArgs) -> Result<Lock, CliError> {
    let builder = kv.lock_builder(&args.name, args.ttl).value(args.value.clone().unwrap_or_default());
    let wait = if args.no_wait { Duration::ZERO } else { args.wait_max.unwrap_or(Duration::MAX) };
    if let Some(lock) = builder.acquire_within(wait).await.map_err(acquire_error)? {
        return Ok(lock);
    }
    let holder = kv.holder(&args.name).await.ok().flatten();
    let by = holder.map_or_else(String::new, |info| format!(" by {}", info.holder));
    let what = format!("the lock {} is held{by}", shown(&args.name));
    Err(CliError::new(
        Exit::Conflict,
        what,
        if args.no_wait { "retry later, or omit --no-wait to wait for it" } else { "retry, or wait longer" },
    )
    .outcome(Outcome::NotApplied))
}
