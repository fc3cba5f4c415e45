//! Command output and errors: data goes to stdout and everything else to stderr. Each error is one line, and each cause
//! has its own exit code.
//!
//! Text from remote machines never reaches a terminal unescaped.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
pub use quorate_gateway::json::counts::{records, thousands};
pub use quorate_gateway::json::time::{now, time};
use quorate_protocol::api::WriteEffect;
use quorate_protocol::hints;
use quorate_protocol::limits::{is_printable, printable};
use quorate_protocol::redaction::without_tokens;
pub use quorate_protocol::units::bytes;
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::process::ExitCode;

/// Size of the stdout buffer for raw data, such as records.
const DATA_BYTES: usize = 64 << 10;

/// The output format of results and errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    // Human-readable text.
    Text,
    // Machine-readable JSON: a single object, or one object per line.
    Json,
}

/// The documented exit codes of the CLI.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exit {
    /// Not a failure: the reader closed the stdout pipe.
    Ok = 0,
    /// An error that has no more specific code.
    Error = 1,
    /// The command line is invalid.
    Usage = 2,
    /// No agent is reachable.
    Unreachable = 3,
    /// The certificate was rejected, or its role does not permit the request.
    NotAuthorised = 4,
    /// The request conflicts with a concurrent change.
    Conflict = 5,
    /// There is no leader or quorum. The request was definitely not applied.
    NoQuorum = 6,
    /// The request may or may not have been applied.
    Unknown = 7,
    /// The requested item does not exist or was trimmed.
    NotFound = 8,
    /// A check, such as `--check` or `doctor`, found a problem.
    Unhealthy = 9,
    /// The operation was refused for safety.
    Refused = 10,
    /// Data corruption was detected.
    Corrupt = 11,
    /// Another process uses the data directory.
    InUse = 75,
    /// The configuration is invalid.
    Config = 78,
    /// A `--wait` timed out.
    WaitTimeout = 124,
    /// Ctrl-C interrupted a command that had to clean up.
    Interrupted = 130,
}

impl Format {
    /// Returns the clap parser for format names.
    pub fn parser() -> clap::builder::EnumValueParser<Self> {
        clap::builder::EnumValueParser::new()
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

impl Exit {
    /// Returns the machine-readable error code used in JSON output.
    pub fn code(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Error => "error",
            Self::Usage => "usage",
            Self::Unreachable => "unreachable",
            Self::NotAuthorised => "not_authorised",
            Self::Conflict => "conflict",
            Self::NoQuorum => "no_quorum",
            Self::Unknown => "unknown",
            Self::NotFound => "not_found",
            Self::Unhealthy => "unhealthy",
            Self::Refused => "refused",
            Self::Corrupt => "corrupt",
            Self::InUse => "in_use",
            Self::Config => "bad_config",
            Self::WaitTimeout => "wait_timeout",
            Self::Interrupted => "interrupted",
        }
    }
}

/// Whether a failed command changed anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The change was definitely not applied.
    NotApplied,
    /// The change may or may not have been applied.
    Unknown,
    /// The command is read-only.
    None,
}

/// A command's error, printed as `error: <message>; <hint>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CliError {
    pub exit: Exit,
    /// The description of the failure, with the cause in parentheses.
    pub message: String,
    /// The suggested next step. May be empty.
    pub hint: String,
    pub outcome: Outcome,
    /// A machine-readable error code, if there is one more specific than the exit code.
    pub specific_code: Option<&'static str>,
    /// The number of the first input line whose record is not known to be committed. Set only if the input came from
    /// stdin.
    pub line: Option<u64>,
    /// The current revision of a key whose condition failed. The inner `None` means that the key does not exist.
    pub revision: Option<Option<u64>>,
    /// Whether the command has already printed this error.
    pub is_reported: bool,
    /// Whether `exit` is documented for a command that has done a part of its work.
    pub allows_partial: bool,
    /// The exit status of a user-supplied command, which is returned instead of `exit`.
    pub status: Option<u8>,
}

impl CliError {
    /// Creates an error for a command that changed nothing.
    pub fn new(exit: Exit, message: impl Into<String>, hint: impl Into<String>) -> Self {
        // Errors quote arguments, and a token may have been given in place of one.
        let (message, hint) = (without_tokens(message.into()), without_tokens(hint.into()));
        Self {
            exit,
            message,
            hint,
            outcome: Outcome::None,
            specific_code: None,
            line: None,
            revision: None,
            is_reported: false,
            allows_partial: false,
            status: None,
        }
    }

    /// Creates an error for a failed operating system call.
    pub fn system(what: &str, why: &dyn std::fmt::Display, hint: &str) -> Self {
        Self::new(Exit::Error, format!("{what} ({why})"), hint)
    }

    /// Creates the error for a named file that the command may not access.
    pub fn unopened(path: &std::path::Path, why: &std::io::Error) -> Self {
        Self::new(Exit::Config, printable(&format!("cannot open {} ({why})", path.display())), "check the path")
    }

    /// Creates an error from a `[message, hint]` pair, as returned by `what_and_next`.
    pub fn from_parts(exit: Exit, [message, hint]: [String; 2]) -> Self {
        Self::new(exit, message, hint)
    }

    /// Sets a specific machine-readable error code.
    pub fn specific_code(self, specific_code: &'static str) -> Self {
        Self { specific_code: Some(specific_code), ..self }
    }

    /// Sets whether the failed command changed anything.
    pub fn outcome(self, outcome: Outcome) -> Self {
        Self { outcome, ..self }
    }

    /// Keeps the exit code even if the command has changed something.
    pub fn allowing_partial(self) -> Self {
        Self { allows_partial: true, ..self }
    }

    /// Returns this error as the result of a command whose writes had `effect`. The failure of a later step, such as a
    /// read or the output, does not show that nothing was changed.
    pub fn after(self, effect: WriteEffect) -> Self {
        if !effect.is_possible() || self.outcome == Outcome::Unknown {
            return self;
        }
        if self.allows_partial || self.is_quiet() {
            return self.outcome(Outcome::Unknown);
        }
        let (done, hint) = match effect {
            WriteEffect::Applied => ("the change was applied", "check its result instead of repeating it"),
            _ => ("the change may have been applied", "check whether it was before you repeat it"),
        };
        Self::new(Exit::Unknown, format!("{done}, but then: {}", self.message), hint).outcome(Outcome::Unknown)
    }

    /// Returns whether the command was stopped on purpose, by Ctrl-C or a closed pipe, rather than by a failure.
    pub fn is_quiet(&self) -> bool {
        matches!(self.exit, Exit::Interrupted | Exit::Ok)
    }

    /// Formats the error as one line of text, without the `error: ` prefix.
    fn line(&self) -> String {
        let text = if self.hint.is_empty() { self.message.clone() } else { format!("{}; {}", self.message, self.hint) };
        printable(&text)
    }
}

impl From<io::Error> for CliError {
    /// Converts a failed write to stdout. A broken pipe is not a failure; anything else, such as a full disk, is.
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::new(Exit::Ok, "", ""),
            _ => Self::system("cannot write to stdout", &error, "check what it is redirected to"),
        }
    }
}

impl From<quorate_server::config::ConfigError> for CliError {
    fn from(error: quorate_server::config::ConfigError) -> Self {
        Self::new(Exit::Config, error.message, error.next)
    }
}

#[derive(Serialize)]
struct ErrorObject<'a> {
    v: u32,
    error: ErrorBody<'a>,
}

#[derive(Serialize)]
struct ErrorBody<'a> {
    code: &'static str,
    message: &'a str,
    outcome: Outcome,
    hint: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    line: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<Option<u64>>,
}

#[derive(Serialize)]
struct WarningObject<'a> {
    v: u32,
    warning: WarningBody<'a>,
}

#[derive(Serialize)]
struct WarningBody<'a> {
    code: &'static str,
    message: &'a str,
}

/// Writes a command's output to stdout and stderr in the selected format.
pub struct Ui {
    pub format: Format,
    /// Buffered stdout for text, which may be coloured.
    out: RefCell<BufWriter<anstream::AutoStream<io::Stdout>>>,
    /// Buffered stdout for raw bytes. At most one of `out` and `data` holds buffered output at a time.
    data: RefCell<BufWriter<io::Stdout>>,
    /// The shard that the command works on, or 0 for the main log.
    shard: Cell<u32>,
    /// The effect of the command's writes so far.
    effect: Cell<WriteEffect>,
}

impl Ui {
    /// Creates a `Ui` that writes in `format`.
    pub fn new(format: Format) -> Self {
        let data = RefCell::new(BufWriter::with_capacity(DATA_BYTES, io::stdout()));
        Self {
            format,
            out: RefCell::new(BufWriter::new(anstream::stdout())),
            data,
            shard: Cell::new(0),
            effect: Cell::default(),
        }
    }

    /// Adds `--shard` to the commands that later notes, warnings and hints of errors suggest.
    pub fn set_shard(&self, shard: u32) {
        self.shard.set(shard);
    }

    /// Returns `text` with the `--shard` of [`set_shard`](Self::set_shard) added to the commands that it suggests.
    pub fn with_shard(&self, text: &str) -> String {
        hints::for_shard(text, self.shard.get())
    }

    /// Records the `result` of a write, so that no later failure of the command reports it as not applied.
    pub fn record_write<T>(&self, result: Result<T, CliError>) -> Result<T, CliError> {
        match &result {
            Ok(_) => self.raise_effect(WriteEffect::Applied),
            Err(error) if error.outcome == Outcome::Unknown => self.raise_effect(WriteEffect::Unknown),
            Err(_) => {}
        }
        result
    }

    pub fn raise_effect(&self, to: WriteEffect) {
        self.effect.set(self.effect.get().max(to));
    }

    /// Returns whether the output format is JSON.
    pub fn is_json(&self) -> bool {
        self.format == Format::Json
    }

    /// Writes one line of text to stdout. The caller must have escaped any remote text.
    pub fn line(&self, text: &str) -> Result<(), CliError> {
        self.flush_data()?;
        let mut out = self.out.borrow_mut();
        out.write_all(text.as_bytes())?;
        out.write_all(b"\n")?;
        Ok(())
    }

    /// Writes `object` to stdout as one line of JSON.
    pub fn json(&self, object: &impl Serialize) -> Result<(), CliError> {
        let mut text = json_line(object)?;
        text.push('\n');
        self.data(text.as_bytes())
    }

    /// Writes raw bytes to stdout, without a newline. If stdout is a terminal, the caller must have escaped control
    /// characters.
    pub fn data(&self, bytes: &[u8]) -> Result<(), CliError> {
        let mut out = self.out.borrow_mut();
        if !out.buffer().is_empty() {
            out.flush()?;
        }
        Ok(self.data.borrow_mut().write_all(bytes)?)
    }

    fn flush_data(&self) -> Result<(), CliError> {
        let mut data = self.data.borrow_mut();
        if !data.buffer().is_empty() {
            data.flush()?;
        }
        Ok(())
    }

    /// Resolves when the reading process closes its end of stdout. An idle command needs this, because it writes
    /// nothing and so never gets a write error.
    pub async fn stdout_closed(&self) {
        #[cfg(unix)]
        {
            use std::os::fd::AsFd;
            use tokio::{io::Interest, net::unix::pipe::Sender};
            // Poll a duplicate of the stdout file descriptor. A closed pipe reports an error, and a closed socket
            // becomes readable. A regular file has no reader and cannot be polled.
            //
            // Leave the duplicate in blocking mode, which is safe because it is never written to. Making it
            // non-blocking would affect other processes that share stdout.
            let out = io::stdout().as_fd().try_clone_to_owned().and_then(Sender::from_owned_fd_unchecked);
            if let Ok(out) = out
                && out.ready(Interest::ERROR | Interest::READABLE).await.is_ok()
            {
                return;
            }
        }
        std::future::pending().await
    }

    /// Flushes buffered output to stdout.
    pub fn flush(&self) -> Result<(), CliError> {
        self.flush_data()?;
        self.out.borrow_mut().flush()?;
        Ok(())
    }

    /// Flushes the output of a successful command. Because stdout is buffered, a write error may not show up before
    /// this call.
    pub fn finish(&self) -> Result<(), CliError> {
        self.flush()
    }

    /// Prints a hint or progress note to stderr. Notes are for people, so JSON output omits them.
    pub fn note(&self, text: &str) {
        if !self.is_json() {
            // Flush first, so that a terminal shows the results before the note about them.
            let _ = self.flush();
            let _ = writeln!(anstream::stderr(), "{}", self.with_shard(text));
        }
    }

    /// Warns on stderr about lost, skipped or incomplete data. Unlike a [note](Self::note), a warning appears in every
    /// format.
    ///
    /// `code` is a stable `snake_case` identifier for programs; `docs/cli.md` lists all codes. This method escapes
    /// `message`.
    pub fn warn(&self, code: &'static str, message: &str) {
        let _ = self.flush();
        let _ = writeln!(anstream::stderr(), "{}", self.warning_text(code, &self.with_shard(message)));
    }

    fn warning_text(&self, code: &'static str, message: &str) -> String {
        if !self.is_json() {
            return format!("warning: {}", printable(message));
        }
        let object = WarningObject { v: 1, warning: WarningBody { code, message } };
        json_for_terminals(serde_json::to_string(&object).unwrap_or_default())
    }

    /// Prints the error to stderr and returns its exit code.
    pub fn fail(&self, error: &CliError) -> ExitCode {
        let error = &error.clone().after(self.effect.get());
        // Flush partial results, so that they appear before the error.
        let _ = self.flush();
        if error.exit != Exit::Ok && !error.is_reported {
            let _ = writeln!(anstream::stderr(), "{}", self.error_text(error));
        }
        error.status.map_or(error.exit.into(), ExitCode::from)
    }

    /// Formats `error` as one line of text or JSON.
    pub fn error_text(&self, error: &CliError) -> String {
        let error = &CliError { hint: self.with_shard(&error.hint), ..error.clone() };
        if !self.is_json() {
            return format!("error: {}", error.line());
        }
        let code = error.specific_code.unwrap_or(error.exit.code());
        let CliError { message, outcome, hint, line, revision, .. } = error;
        let body = ErrorBody { code, message, outcome: *outcome, hint, line: *line, revision: *revision };
        // The error object holds only strings and numbers, so serializing it cannot fail.
        json_for_terminals(serde_json::to_string(&ErrorObject { v: 1, error: body }).unwrap_or_default())
    }
}

/// Serializes `object` as one line of JSON that is safe to print to a terminal.
pub fn json_line(object: &impl Serialize) -> Result<String, CliError> {
    let text = serde_json::to_string(object).map_err(|e| CliError::system("cannot write JSON", &e, "report this"))?;
    Ok(json_for_terminals(text))
}

/// Rewrites JSON as one line without characters that a terminal or editor would interpret. The meaning is unchanged.
///
/// JSON record values are embedded verbatim, so they may contain line breaks (only between tokens) and raw non-ASCII
/// control characters (only within strings). The line breaks are dropped and the control characters are escaped.
pub(crate) fn json_for_terminals(text: String) -> String {
    let plain = |b: u8| (0x20..0x7f).contains(&b);
    if text.bytes().all(plain) {
        return text;
    }
    let mut out = String::with_capacity(text.len());
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let ascii = rest.bytes().position(|b| !b.is_ascii()).unwrap_or(rest.len());
        let (run, after) = rest.split_at(ascii);
        for c in run.chars() {
            match c {
                '\0'..' ' => {}
                '\u{7f}' => out.push_str("\\u007f"),
                c => out.push(c),
            }
        }
        let other = after.bytes().position(|b| b.is_ascii()).unwrap_or(after.len());
        let (run, after) = after.split_at(other);
        if run.chars().all(is_printable) {
            out.push_str(run);
        } else {
            run.chars().for_each(|c| push_escaped(&mut out, c));
        }
        rest = after;
    }
    out
}

fn push_escaped(out: &mut String, c: char) {
    if is_printable(c) {
        out.push(c);
    } else {
        let mut units = [0; 2];
        for unit in c.encode_utf16(&mut units) {
            out.push_str(&format!("\\u{unit:04x}"));
        }
    }
}

/// Returns a progress bar that draws on stderr, and only if that is a terminal.
pub fn stderr_bar(length: Option<u64>) -> ProgressBar {
    let is_visible = io::stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
    let target = if is_visible { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
    ProgressBar::with_draw_target(length, target)
}

/// Returns a [`stderr_bar`] that counts bytes.
pub fn bytes_bar() -> ProgressBar {
    let bar = stderr_bar(Some(0));
    if let Ok(style) =
        ProgressStyle::with_template("{bar:40} {binary_bytes} of {binary_total_bytes}, {binary_bytes_per_sec}")
    {
        bar.set_style(style);
    }
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_is_single_line_in_text_and_json() {
        let error = CliError::new(Exit::NoQuorum, "nobody leads (2 of 3 are\nsilent)", "start them");
        let text = Ui::new(Format::Text).error_text(&error);
        assert_eq!(text, "error: nobody leads (2 of 3 are\\nsilent); start them");
        let json = Ui::new(Format::Json).error_text(&error.outcome(Outcome::NotApplied));
        assert_eq!(
            json,
            r#"{"v":1,"error":{"code":"no_quorum","message":"nobody leads (2 of 3 are\nsilent)","outcome":"not_applied","hint":"start them"}}"#
        );
    }

    #[test]
    fn failure_after_a_write_never_says_not_applied() {
        let read = CliError::new(Exit::NoQuorum, "no leader", "").outcome(Outcome::NotApplied);
        let result = |error: CliError| (error.exit, error.outcome);
        assert_eq!(read.clone().after(WriteEffect::NotApplied), read);
        for effect in [WriteEffect::Unknown, WriteEffect::Applied] {
            assert_eq!(result(read.clone().after(effect)), (Exit::Unknown, Outcome::Unknown));
            assert_eq!(result(read.clone().allowing_partial().after(effect)), (Exit::NoQuorum, Outcome::Unknown));
        }
    }

    #[test]
    fn warning_is_single_line_in_text_and_json() {
        let text = |format| Ui::new(format).warning_text("skipped", "2 records\nof \u{9b}a");
        assert_eq!(text(Format::Text), "warning: 2 records\\nof \\u{9b}a");
        assert_eq!(text(Format::Json), r#"{"v":1,"warning":{"code":"skipped","message":"2 records\nof \u009ba"}}"#);
    }

    #[test]
    fn escaping_terminal_controls_preserves_json_value() {
        let text = "{\n \"a\":\t\"\u{9b}2J\u{202e}\u{7f}é日本\"}";
        let safe = json_for_terminals(text.into());
        assert_eq!(safe, "{ \"a\":\"\\u009b2J\\u202e\\u007fé日本\"}");
        let read = |s: &str| serde_json::from_str::<serde_json::Value>(s).unwrap();
        assert_eq!(read(&safe), read(text));
    }

    #[test]
    fn formats_times_counts_and_sizes_for_humans() {
        assert_eq!(time(1_764_000_000_123_456, 6), "2025-11-24T16:00:00.123456Z");
        assert_eq!(time(1_764_000_000_023_456, 3), "2025-11-24T16:00:00.023Z");
        assert_eq!(time(-1, 6), "1969-12-31T23:59:59.999999Z");
        assert_eq!(thousands(0), "0");
        assert_eq!(thousands(1_234_567), "1,234,567");
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(1536), "1.5 KiB");
    }
}
