//! A human-readable timeline of a command's steps, with a progress bar.
//!
//! With JSON output the timeline goes to stderr instead of stdout. The bar is shown only if stderr is a terminal.

use crate::cli::output::{Ui, stderr_bar};
use anstyle::{AnsiColor, Style};
use indicatif::{ProgressBar, ProgressStyle};
use std::io;
use std::time::{Duration, Instant};

const DIM: Style = Style::new().dimmed();
const GOOD: Style = AnsiColor::Green.on_default();

/// Prints the steps of a command, each with the time since the command started.
pub(crate) struct Timeline<'a> {
    ui: &'a Ui,
    began: Instant,
    bar: ProgressBar,
}

impl<'a> Timeline<'a> {
    pub(crate) fn begin(ui: &'a Ui) -> Self {
        let timeline = Self { ui, began: Instant::now(), bar: stderr_bar(None) };
        timeline.wait("certificates are made");
        timeline
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    pub(crate) fn step(&self, text: &str) {
        self.line(' ', text);
    }

    /// Prints a completed step with a check mark.
    pub(crate) fn done(&self, text: &str) {
        self.wait("next");
        self.line('✓', text);
    }

    fn line(&self, mark: char, text: &str) {
        let seconds = self.began.elapsed().as_secs_f64();
        self.print(&format!("{DIM}{seconds:>7.2} s{DIM:#}  {GOOD}{mark}{GOOD:#} {text}"));
    }

    /// Prints several lines without a time, between two empty ones.
    pub(crate) fn figure(&self, lines: &str) {
        self.print(&format!("\n{lines}\n"));
    }

    fn print(&self, line: &str) {
        self.bar.suspend(|| {
            if self.ui.is_json() {
                // stdout is reserved for the JSON report, but a person can still follow on stderr.
                let _ = io::Write::write_fmt(&mut anstream::stderr(), format_args!("{line}\n"));
            } else {
                // Ignore a closed stdout: the command must still run to the end, so that its exit code reports the
                // result.
                let _ = self.ui.line(line).and_then(|()| self.ui.flush());
            }
        });
    }

    /// Shows a spinner with a description of what the command is waiting for.
    pub(crate) fn wait(&self, message: &str) {
        if let Ok(style) = ProgressStyle::with_template("          {spinner} {msg} ...") {
            self.bar.set_style(style);
        }
        self.bar.set_message(message.to_owned());
        self.bar.enable_steady_tick(Duration::from_millis(100));
    }

    /// Shows a spinner with a message, and below it a figure that the next call replaces.
    pub(crate) fn show(&self, message: &str, figure: &str) {
        if let Ok(style) = ProgressStyle::with_template("          {spinner} {msg}") {
            self.bar.set_style(style);
        }
        self.bar.set_message(format!("{message}\n\n{figure}"));
    }

    /// Shows a bar of `total` steps.
    pub(crate) fn bar(&self, total: u64, what: &str) {
        self.bar.set_message(what.to_owned());
        self.bar.set_length(total);
        if let Ok(style) = ProgressStyle::with_template("          {spinner} {msg} [{bar:32}] {human_pos}/{human_len}")
        {
            self.bar.set_style(style.progress_chars("=> "));
        }
    }

    pub(crate) fn progress(&self, done: u64) {
        self.bar.set_position(done);
    }

    pub(crate) fn clear_progress(&self) {
        self.bar.finish_and_clear();
    }
}
