//! Terminal handling for `quorate top`: enters raw mode and the alternate screen, and restores the terminal on every
//! exit and suspension.
//!
//! The keyboard thread acquires the terminal whenever the process is in the foreground. Any thread may release the
//! terminal on an exit, a panic or a signal. Frames that are drawn while the terminal is released are discarded.

use crate::cli::interrupt::{self, Cleanup};
use quorate_client::mutex::lock;
use ratatui::Frame;
use ratatui::backend::CrosstermBackend;
use ratatui::crossterm::cursor::Show;
use ratatui::crossterm::event::{self, Event};
use ratatui::crossterm::execute;
use ratatui::crossterm::style::ResetColor;
use ratatui::crossterm::terminal::{
    Clear, ClearType, EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode,
};
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

/// How long `release` waits for a terminal that does not accept output. The wait is bounded so that a signal can still
/// end the process.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of the terminal, shared by all threads.
#[derive(Default)]
pub(super) struct Terminal {
    /// Locked during every read and write, so that neither happens after the terminal is restored.
    ownership: Mutex<Ownership>,
    is_suspended: AtomicBool,
    is_closed: AtomicBool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Ownership {
    is_held: bool,
    /// How many times the terminal has been acquired. Each acquisition starts with a blank screen.
    epoch: u64,
}

impl Terminal {
    /// Returns `false` if the process is suspended, in the background or exiting.
    fn is_available(&self) -> bool {
        !self.is_closed.load(Ordering::SeqCst) && !self.is_suspended.load(Ordering::SeqCst) && job::is_foreground()
    }

    /// Switches to raw mode and the alternate screen, if the terminal is available and not held yet.
    ///
    /// Returns whether it switched. The screen is then blank, and must be redrawn.
    pub(super) fn acquire(&self) -> io::Result<bool> {
        let mut ownership = lock(&self.ownership);
        if ownership.is_held || !self.is_available() {
            return Ok(false);
        }
        *ownership = Ownership { is_held: true, epoch: ownership.epoch + 1 };
        // Disable raw mode before enabling it. If the terminal was released while the process was in the background,
        // crossterm still believes that raw mode is on. It would then ignore the call that enables raw mode.
        disable_raw_mode()?;
        enable_raw_mode()?;
        execute!(io::stdout(), EnterAlternateScreen, Clear(ClearType::All))?;
        Ok(true)
    }

    /// Returns the next input event, if the terminal is held and has one.
    ///
    /// This does not wait. A wait could span a suspension, and would then read input that is meant for the shell.
    pub(super) fn try_read(&self) -> io::Result<Option<Event>> {
        let ownership = lock(&self.ownership);
        if ownership.is_held && self.is_available() && event::poll(Duration::ZERO)? {
            event::read().map(Some)
        } else {
            Ok(None)
        }
    }

    /// Restores the modes, the cursor and the main screen. Errors are ignored: they mean that the terminal is gone.
    fn release(self: &Arc<Self>) {
        let (terminal, (done, released)) = (Arc::clone(self), mpsc::channel());
        let _ = std::thread::Builder::new().spawn(move || {
            let mut ownership = lock(&terminal.ownership);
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

/// Disables raw mode, but only in the foreground. In the background the shell owns the terminal modes, and changing
/// them would stop this process with SIGTTOU.
fn restore_modes() {
    if job::is_foreground() {
        let _ = disable_raw_mode();
    }
}

/// Buffers a frame. The frame is discarded if the terminal was released or reacquired since drawing began.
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
        let ownership = lock(&self.terminal.ownership);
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
    /// The renderer, which remembers the screen contents and writes only the differences. The number is the `epoch`
    /// (the count of terminal acquisitions) at which the renderer was created. Each new acquisition clears the screen,
    /// which makes the remembered contents invalid.
    renderer: Option<(u64, ratatui::Terminal<CrosstermBackend<FrameWriter>>)>,
    _cleanup: Cleanup,
}

impl Canvas {
    /// Installs the signal and panic handlers that restore the terminal, and then acquires it.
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
        let epoch = lock(&self.terminal.ownership).epoch;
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

    /// Returns whether this process is in the foreground. Always true if stdin is not its controlling terminal.
    pub(super) fn is_foreground() -> bool {
        rustix::termios::tcgetpgrp(io::stdin()).ok().is_none_or(|group| group == getpgrp())
    }

    /// Returns whether this process's group leads its session, as under `ssh -t` or `docker exec`. In that case there
    /// is no shell that could resume the process after Ctrl-Z.
    fn leads_session() -> bool {
        // Read the session id from `/proc`. The id is 0 for a session outside the PID namespace, and rustix's `getsid`
        // cannot represent 0.
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        matches!(fields[..], [_state, _parent, group, session, ..] if group == session)
    }

    pub(super) fn listen(terminal: Arc<Terminal>) -> io::Result<()> {
        // PID 1 in a container cannot suspend itself, so it does not handle job control signals.
        if std::process::id() == 1 {
            return Ok(());
        }
        let mut signals = Signals::new([SIGTSTP, SIGTTIN, SIGTTOU, SIGCONT])?;
        let handle = move || {
            for signal in signals.forever() {
                terminal.is_suspended.store(true, Ordering::SeqCst);
                // Release the terminal on SIGCONT too, so that it is set up afresh. The process may have been stopped
                // by SIGSTOP, which cannot be caught, and the shell may have changed the screen and the modes
                // meanwhile.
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
        // Restore the terminal before sending the stop signal. A parent process in this group may stop first, and the
        // shell then takes over the terminal at once.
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
