//! A progress spinner for interactive use.
//!
//! It is drawn on stderr, and only if stderr is a terminal.

use crate::cli::output::stderr_bar;
use indicatif::{ProgressBar, ProgressStyle};
use std::time::Duration;

/// A spinner with a status message.
pub(super) struct Progress(ProgressBar);

impl Progress {
    pub(super) fn begin() -> Self {
        let bar = stderr_bar(None);
        if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} ...") {
            bar.set_style(style);
        }
        // Redraw rarely, to avoid disturbing the measurement.
        bar.enable_steady_tick(Duration::from_millis(500));
        Self(bar)
    }

    pub(super) fn set_message(&self, what: &str) {
        self.0.set_message(what.to_owned());
    }

    /// Hides the spinner while running a closure that writes to the terminal.
    pub(super) fn suspend<T>(&self, what: impl FnOnce() -> T) -> T {
        self.0.suspend(what)
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
