//! `quorate lock`: runs a command while holding a lock.
//!
//! | part | runs as | job |
//! |---|---|---|
//! | `holder` | a thread | acquires, renews and releases the lock |
//! | `job` | the main thread | starts the command in its own process group, relays signals to it, and terminates it |
//! | [`Guard`] | a child process | kills the command if this process dies or is stopped, and moves the terminal |
//!
//! Only the holder's thread switches to the user of the local agents, so the command runs as the user who invoked it.

mod arguments;
mod event;
mod holder;
mod job;
mod signals;

use super::Global;
use super::output::{CliError, Exit, Outcome, Ui};
pub(super) use arguments::LockArgs;
use event::{Event, NOTE_AFTER};
use job::{Ended, Job};
use quorate_cli::guard::{Guard, Terminal};
use quorate_client::client::Lock;
use quorate_protocol::limits::shown;
use signals::Relay;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use tokio::sync::oneshot;

/// Acquires the lock, runs the command, and releases the lock once the command's process group has ended.
pub(crate) fn run(global: &Global, args: &LockArgs, ui: &Ui) -> Result<(), CliError> {
    args.log.prepare("a lock belongs to one log", ui)?;
    let terminal = Terminal::open();
    let guard = Guard::start(terminal.is_some())?;
    let ((sender, events), (finish, finished)) = (mpsc::channel(), oneshot::channel());
    let relay = Relay::new(sender.clone());
    let (ended, held) = std::thread::scope(|scope| {
        let holder = scope.spawn(|| holder::run(global, args, &relay, sender, finished));
        let ended = wait_for_lock(&args.name, &events, ui).and_then(|lock| {
            let Some(lock) = lock else { return Ok(None) };
            Job::start(&args.command, &lock, guard, terminal, &relay)?.supervise(&events, ui).map(Some)
        });
        drop::<oneshot::Sender<()>>(finish);
        // An unread `Acquired` would keep the holder from releasing the lock.
        drop(events);
        (ended, holder.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    let (Some(ended), unreleased) = (ended?, held?) else { return Ok(()) };
    if let Some(error) = unreleased {
        let ttl = quorate_protocol::duration::written(args.ttl);
        ui.warn("not_released", &format!("the lock could not be released, and expires within {ttl}: {}", error.what()));
    }
    exit_like(&ended)
}

/// Returns the lock, or `None` if the holder's thread has failed.
fn wait_for_lock(name: &str, events: &Receiver<Event>, ui: &Ui) -> Result<Option<Arc<Lock>>, CliError> {
    let mut timeout = NOTE_AFTER;
    loop {
        match events.recv_timeout(timeout) {
            Ok(Event::Acquired(lock)) => return Ok(Some(lock)),
            Ok(Event::Signal(signal)) if signals::is_fatal(signal) => {
                let error = CliError::new(Exit::Interrupted, "interrupted", "the command was not started");
                return Err(CliError { status: u8::try_from(128 + signal).ok(), ..error.outcome(Outcome::NotApplied) });
            }
            Ok(Event::Signal(_) | Event::Lost(_)) => {}
            Ok(Event::HolderEnded) | Err(RecvTimeoutError::Disconnected) => return Ok(None),
            Err(RecvTimeoutError::Timeout) => {
                ui.note(&format!("waiting for the lock {}; `quorate locks` shows whether it is held", shown(name)));
                timeout = Duration::MAX;
            }
        }
    }
}

/// Passes on the way in which the command ended.
fn exit_like(ended: &Ended) -> Result<(), CliError> {
    ended.pass_on_interrupt();
    match ended.code {
        0 => Ok(()),
        code => Err(CliError { status: Some(code), is_reported: true, ..CliError::new(Exit::Error, "", "") }),
    }
}
