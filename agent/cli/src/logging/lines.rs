//! A non-blocking writer for the agent's log lines on stderr. A paused pager or a blocked log driver never stalls the
//! agent.
//!
//! Lines that do not fit in the queue are dropped and counted, and the count is logged before the next line that fits.
//! A dedicated thread writes the lines; at exit, the process waits briefly for it.

use quorate_client::mutex::lock;
use quorate_server::config::LogFormat;
use serde_json::{Map, Value};
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::Duration;
use time::OffsetDateTime;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};

/// Capacity of the queue in lines: a few minutes of output from a busy agent.
const LINES_MAX: usize = 4096;
/// How long an exiting process waits for queued lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay between write attempts if stderr is in non-blocking mode.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// The timestamp format that `tracing` uses.
const TIME: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:6]Z");

static LOG_WRITER: OnceLock<LogWriter> = OnceLock::new();

struct LogWriter {
    queue: Mutex<Queue>,
    progress: Arc<WriteProgress>,
    /// Keeps the writer thread running. The guard is never dropped; at exit, [`flush`] waits for the queued lines
    /// instead.
    _thread: WorkerGuard,
}

/// Counts the lines that the writer thread has processed.
#[derive(Default)]
struct WriteProgress {
    lines: Mutex<u64>,
    changed: Condvar,
}

struct Queue {
    lines: NonBlocking,
    dropped: ErrorCounter,
    /// Number of dropped lines that have already been reported.
    reported: usize,
    /// Number of lines that were queued successfully.
    sent: u64,
    format: LogFormat,
    /// The agent's name, once it is known.
    agent: Option<String>,
}

/// Starts the writer thread and routes all later lines through it. Only the first call has an effect.
pub(super) fn start(format: LogFormat) {
    LOG_WRITER.get_or_init(|| LogWriter::new(io::stderr(), format, LINES_MAX));
}

/// Sets the agent name that is added to each JSON line.
pub(super) fn set_agent_name(agent: &str) {
    if let Some(writer) = LOG_WRITER.get() {
        lock(&writer.queue).agent = Some(agent.to_owned());
    }
}

/// Waits until all queued lines are written or the flush timeout expires.
pub(super) fn flush() {
    if let Some(writer) = LOG_WRITER.get() {
        writer.flush(FLUSH_TIMEOUT);
    }
}

/// A writer that queues log lines. Each `write` must be one complete line, including its newline.
pub(super) struct Lines;

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match LOG_WRITER.get() {
            Some(writer) => lock(&writer.queue).line(line),
            None => io::stderr().write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Formats a log line for writing directly to the log output, without going through `tracing` and its filter. `more`
/// holds additional JSON fields.
pub(super) fn compose(format: LogFormat, level: &str, message: &str, more: Map<String, Value>) -> String {
    let now = OffsetDateTime::now_utc().format(TIME).unwrap_or_default();
    if format == LogFormat::Text {
        return format!("{now} {level:>5} quorate: {message}\n");
    }
    let mut line = Map::new();
    for (key, value) in [("timestamp", now.as_str()), ("level", level), ("message", message)] {
        line.insert(key.into(), value.into());
    }
    line.extend(more);
    line.insert("target".into(), "quorate".into());
    format!("{}\n", Value::Object(line))
}

impl LogWriter {
    fn new(out: impl Write + Send + 'static, format: LogFormat, lines_max: usize) -> Self {
        let progress = Arc::new(WriteProgress::default());
        let out = CountingOutput { out, progress: Arc::clone(&progress) };
        let (lines, thread) =
            NonBlockingBuilder::default().buffered_lines_limit(lines_max).thread_name("log").finish(out);
        let dropped = lines.error_counter();
        let queue = Queue { lines, dropped, reported: 0, sent: 0, format, agent: None };
        Self { queue: Mutex::new(queue), progress, _thread: thread }
    }

    fn flush(&self, timeout: Duration) {
        let sent = lock(&self.queue).sent;
        let lines = lock(&self.progress.lines);
        drop(self.progress.changed.wait_timeout_while(lines, timeout, |lines| *lines < sent));
    }
}

impl Queue {
    fn line(&mut self, line: &[u8]) {
        let missing = self.dropped.dropped_lines() - self.reported;
        if missing > 0 {
            let what = format!("{missing} log lines were dropped here, because stderr did not accept them in time");
            let more = Map::from_iter([("missing".to_owned(), missing.into())]);
            let queued = self.send(compose(self.format, "WARN", &what, more).as_bytes());
            // If the queue also dropped the warning about dropped lines, do not count that warning as a missing log
            // line.
            self.reported += if queued { missing } else { 1 };
        }
        self.send(line);
    }

    fn send(&mut self, line: &[u8]) -> bool {
        let before = self.dropped.dropped_lines();
        let named = self.agent.as_ref().filter(|_| self.format == LogFormat::Json);
        let _ = match (named, line.strip_suffix(b"}\n")) {
            (Some(agent), Some(object)) => {
                let agent = Value::from(agent.as_str()).to_string();
                self.lines.write_all(&[object, b",\"agent\":", agent.as_bytes(), b"}\n"].concat())
            }
            _ => self.lines.write_all(line),
        };
        let queued = self.dropped.dropped_lines() == before;
        self.sent += u64::from(queued);
        queued
    }
}

/// The output of the writer thread. Counts the lines that it has processed.
struct CountingOutput<W> {
    out: W,
    progress: Arc<WriteProgress>,
}

impl<W: Write> Write for CountingOutput<W> {
    /// Writes as much of the line as possible, and always reports the whole line as written.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut rest = line;
        while !rest.is_empty() {
            match self.out.write(rest) {
                Ok(0) => break,
                Ok(n) => rest = rest.get(n..).unwrap_or_default(),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The parent process has put stderr in non-blocking mode.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(RETRY_DELAY),
                // The disk is full or the reader is gone, and there is nowhere to report the error.
                Err(_) => break,
            }
        }
        *lock(&self.progress.lines) += 1;
        self.progress.changed.notify_all();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    /// A writer that signals each write and then blocks until the test reads the line.
    struct BlockingWriter(mpsc::Sender<()>, mpsc::SyncSender<String>);

    impl Write for BlockingWriter {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.0.send(()).map_err(io::Error::other)?;
            self.1.send(String::from_utf8(line.to_vec()).unwrap()).map_err(io::Error::other)?;
            Ok(line.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Logging 100 lines into a queue of four does not block while stderr is not being read. When reading resumes, a
    /// warning with the number of dropped lines appears where they are missing, followed by the later lines.
    #[test]
    fn log_lines_are_dropped_and_counted_when_stderr_blocks() {
        let ((write_started, on_write_started), (out, read)) = (mpsc::channel(), mpsc::sync_channel(0));
        let writer = LogWriter::new(BlockingWriter(write_started, out), LogFormat::Json, 4);
        lock(&writer.queue).line(b"{\"n\":0}\n");
        on_write_started.recv().unwrap();
        for n in 1..100 {
            lock(&writer.queue).line(format!("{{\"n\":{n}}}\n").as_bytes());
        }
        writer.flush(Duration::ZERO);
        lock(&writer.queue).agent = Some("a\"1".into());
        for n in 0..=4 {
            assert_eq!(read.recv().unwrap(), format!("{{\"n\":{n}}}\n"));
        }
        lock(&writer.queue).line(b"{\"n\":100}\n");
        let warning: Value = serde_json::from_str(&read.recv().unwrap()).unwrap();
        assert_eq!((&warning["missing"], &warning["agent"]), (&95.into(), &"a\"1".into()), "{warning}");
        assert_eq!(read.recv().unwrap(), "{\"n\":100,\"agent\":\"a\\\"1\"}\n");
    }

    #[test]
    fn composed_log_line_matches_tracing_format() {
        let more = Map::from_iter([("exit".to_owned(), 78.into())]);
        let json: Value = serde_json::from_str(&compose(LogFormat::Json, "ERROR", "a\nb", more)).unwrap();
        assert_eq!((&json["message"], &json["exit"], &json["level"]), (&"a\nb".into(), &78.into(), &"ERROR".into()));
        assert!(compose(LogFormat::Text, "WARN", "x", Map::new()).ends_with("Z  WARN quorate: x\n"));
    }
}
