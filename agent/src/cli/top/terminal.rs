//! The terminal of `quorate top`: raw mode and the alternate screen, and their restoration on every exit and suspension.
//!
//! The keyboard thread acquires the terminal whenever the process is in the foreground. An exit, a panic or a signal releases it
//! from any thread. Frames that are drawn while it is released are discarded.

use crate::cli::interrupt::{self, Cleanup};
use ratatui::Frame;
use ratatui::backend::CrosstermBackend;
use ratatui::crossterm::cursor::Show;
use ratatui::crossterm::execute;
use ratatui::crossterm::style::ResetColor;
use ratatui::crossterm::terminal::{
    Clear, ClearType, EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode,
};
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

/// How long a release waits for a terminal that accepts no output. A signal must end the process nevertheless.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of the terminal, shared by all threads.
#[derive(Default)]
pub(super) struct Terminal {
    /// Locked during every write, so that no frame follows the restoration.
    ownership: Mutex<Ownership>,
    is_suspended: AtomicBool,
    is_closed: AtomicBool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Ownership {
    is_held: bool,
    /// The number of acquisitions. Each starts with a blank screen.
    epoch: u64,
}

/// The result of [`Terminal::acquire`].
pub(super) enum Access {
    /// The screen is blank and must be drawn.
    Acquired,
    Held,
    /// Another program may be using the terminal: its input must not be read.
    Unavailable,
}

impl Terminal {
    fn ownership(&self) -> MutexGuard<'_, Ownership> {
        self.ownership.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Switches to raw mode and the alternate screen, unless the process is suspended, in the background or ending.
    pub(super) fn acquire(&self) -> io::Result<Access> {
        let mut ownership = self.ownership();
        if self.is_closed.load(Ordering::SeqCst) || self.is_suspended.load(Ordering::SeqCst) || !job::is_foreground() {
            return Ok(Access::Unavailable);
        }
        if ownership.is_held {
            return Ok(Access::Held);
        }
        *ownership = Ownership { is_held: true, epoch: ownership.epoch + 1 };
        // After a release in the background, crossterm still assumes raw mode and would not set it again.
        disable_raw_mode()?;
        enable_raw_mode()?;
        execute!(io::stdout(), EnterAlternateScreen, Clear(ClearType::All))?;
        Ok(Access::Acquired)
    }

    /// Restores the modes, the cursor and the main screen. Errors are ignored: they mean that the terminal is gone.
    fn release(self: &Arc<Self>) {
        let (terminal, (done, released)) = (Arc::clone(self), mpsc::channel());
        let _ = std::thread::Builder::new().spawn(move || {
            let mut ownership = terminal.ownership();
            if std::mem::take(&mut ownership.is_held) {
                restore_modes();
                let _ = execute!(io::stdout(), ResetColor, LeaveAlternateScreen, Show);
            }
            let _ = done.send(());
        });
        if released.recv_timeout(RELEASE_TIMEOUT).is_err() {
            restore_modes();
        }
    }

    fn close(self: &Arc<Self>) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.release();
    }

    /// Handles Ctrl-Z, for which a terminal in raw mode sends no signal.
    pub(super) fn suspend_job(self: &Arc<Self>) {
        job::suspend(self);
    }
}

/// In the background the modes belong to the shell, and changing them would stop this process with SIGTTOU.
fn restore_modes() {
    if job::is_foreground() {
        let _ = disable_raw_mode();
    }
}

/// Buffers a frame, and writes it only if the screen is still the one for which it was drawn.
struct FrameWriter {
    terminal: Arc<Terminal>,
    epoch: u64,
    buffer: Vec<u8>,
}

impl Write for FrameWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        let frame = std::mem::take(&mut self.buffer);
        let ownership = self.terminal.ownership();
        if *ownership != (Ownership { is_held: true, epoch: self.epoch }) {
            return Ok(());
        }
        let mut stdout = io::stdout().lock();
        stdout.write_all(&frame)?;
        stdout.flush()
    }
}

/// The surface on which `top` draws. Dropping it restores the terminal.
pub(super) struct Canvas {
    terminal: Arc<Terminal>,
    /// Remembers what is on the screen of this epoch, and writes only the differences.
    renderer: Option<(u64, ratatui::Terminal<CrosstermBackend<FrameWriter>>)>,
    _cleanup: Cleanup,
}

impl Canvas {
    /// Arranges for the restoration first, and then acquires the terminal.
    pub(super) fn open() -> io::Result<Self> {
        let terminal = Arc::new(Terminal::default());
        let (on_signal, on_panic) = (Arc::clone(&terminal), Arc::clone(&terminal));
        let cleanup = interrupt::on_signal(move || on_signal.close())?;
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            on_panic.close();
            report(panic);
        }));
        job::listen(Arc::clone(&terminal))?;
        let canvas = Self { terminal, renderer: None, _cleanup: cleanup };
        canvas.terminal.acquire()?;
        Ok(canvas)
    }

    pub(super) fn terminal(&self) -> Arc<Terminal> {
        Arc::clone(&self.terminal)
    }

    pub(super) fn draw(&mut self, render: impl FnOnce(&mut Frame<'_>)) -> io::Result<()> {
        let epoch = self.terminal.ownership().epoch;
        let (_, renderer) = match &mut self.renderer {
            Some(current) if current.0 == epoch => current,
            outdated => {
                let writer = FrameWriter { terminal: Arc::clone(&self.terminal), epoch, buffer: Vec::new() };
                outdated.insert((epoch, ratatui::Terminal::new(CrosstermBackend::new(writer))?))
            }
        };
        renderer.draw(render).map(drop)
    }
}

impl Drop for Canvas {
    fn drop(&mut self) {
        self.terminal.close();
    }
}

/// Job control: Ctrl-Z, `fg` and `bg`.
#[cfg(unix)]
mod job {
    use super::{Arc, Ordering, Terminal, io};
    use rustix::process::{Signal, getpgrp, kill_current_process_group};
    use signal_hook::consts::{SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU};
    use signal_hook::iterator::Signals;

    /// A terminal that does not control this process has no background.
    pub(super) fn is_foreground() -> bool {
        rustix::termios::tcgetpgrp(io::stdin()).ok().is_none_or(|group| group == getpgrp())
    }

    /// Returns whether this process group leads its session, as under `ssh -t` or `docker exec`. No shell could continue it.
    fn leads_session() -> bool {
        // `getsid` of rustix cannot return the 0 that stands for a session outside the PID namespace.
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        matches!(fields[..], [_state, _parent, group, session, ..] if group == session)
    }

    pub(super) fn listen(terminal: Arc<Terminal>) -> io::Result<()> {
        // The first process of a container cannot stop itself.
        if std::process::id() == 1 {
            return Ok(());
        }
        let mut signals = Signals::new([SIGTSTP, SIGTTIN, SIGTTOU, SIGCONT])?;
        let handle = move || {
            for signal in signals.forever() {
                terminal.is_suspended.store(true, Ordering::SeqCst);
                // Also for SIGCONT: SIGSTOP gives no notice, and the shell may have changed the screen and the modes since.
                terminal.release();
                if signal == SIGCONT {
                    terminal.is_suspended.store(false, Ordering::SeqCst);
                } else {
                    let _ = signal_hook::low_level::raise(SIGSTOP);
                }
            }
        };
        std::thread::Builder::new().name("job control".into()).spawn(handle).map(drop)
    }

    pub(super) fn suspend(terminal: &Arc<Terminal>) {
        if std::process::id() == 1 || leads_session() {
            return;
        }
        // The shell takes the terminal as soon as a parent in this group stops, so the release comes first.
        terminal.is_suspended.store(true, Ordering::SeqCst);
        terminal.release();
        let _ = kill_current_process_group(Signal::TSTP);
    }
}

#[cfg(not(unix))]
mod job {
    use super::{Arc, Terminal, io};

    pub(super) fn is_foreground() -> bool {
        true
    }

    pub(super) fn listen(_: Arc<Terminal>) -> io::Result<()> {
        Ok(())
    }

    pub(super) fn suspend(_: &Arc<Terminal>) {}
}
