//! Log output to stderr: one line per event, with terminal control characters escaped.
//!
//! This module does not decide what is logged. The log level can change while the agent runs.

mod fields;
mod filter;
mod lines;
mod monitored;

use super::output::{CliError, Ui, json_for_terminals};
use filter::parse;
use monitored::{MonitorFilter, MonitorLayer};
use quorate_protocol::limits::printable;
use quorate_protocol::quotes;
use quorate_server::config::LogFormat;
use serde_json::{Map, Value};
use std::io::{self, Write};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

/// The default log filter of client commands: errors only.
pub const CLIENT_FILTER: &str = "error";

/// A handle for changing the log filter at run time.
#[derive(Clone)]
pub struct LogLevel(reload::Handle<EnvFilter, Registry>);

impl LogLevel {
    /// Replaces the log filter.
    pub fn set(&self, filter: &str) -> Result<(), String> {
        let filter = parse_for_agent(filter).map_err(|e| e.message)?;
        self.0.reload(filter).map_err(|e| e.to_string())
    }
}

/// Initializes logging for an agent. Logging never blocks on a slow reader of stderr.
pub fn start_agent(filter: &str, format: LogFormat) -> Result<LogLevel, CliError> {
    let filter = parse_for_agent(filter)?;
    lines::start(format);
    quorate_server::server::set_flush_hook(lines::flush);
    std::panic::set_hook(Box::new(move |panic| {
        log_error(format, &panic.to_string(), Map::new());
        let backtrace = std::backtrace::Backtrace::capture();
        if backtrace.status() == std::backtrace::BacktraceStatus::Captured {
            log_error(format, &backtrace.to_string(), Map::new());
        }
        lines::flush();
    }));
    quorate_server::server::rpc::monitor::LINES.enable();
    start(filter, format, move || EscapingWriter(lines::Lines, format))
}

/// Parses an agent's filter. It hides the warnings of the TLS and HTTP/2 libraries unless it names them or asks for
/// details, because any peer can cause one for each connection or frame.
fn parse_for_agent(text: &str) -> Result<EnvFilter, CliError> {
    let filter = parse(text)?;
    if !matches!(filter.max_level_hint(), Some(LevelFilter::WARN | LevelFilter::INFO)) {
        return Ok(filter);
    }
    let unnamed = ["h2", "rustls"].into_iter().filter(|library| !text.contains(library));
    Ok(unnamed.filter_map(|library| format!("{library}=error").parse().ok()).fold(filter, EnvFilter::add_directive))
}

/// Initializes logging for a client command.
pub fn start_client(filter: Option<&str>) -> Result<(), CliError> {
    start(parse(filter.filter(is_given).unwrap_or(CLIENT_FILTER))?, LogFormat::Text, || {
        EscapingWriter(io::stderr(), LogFormat::Text)
    })
    .map(|_| ())
}

fn start<W: Write>(
    filter: EnvFilter,
    format: LogFormat,
    writer: impl Fn() -> W + Send + Sync + 'static,
) -> Result<LogLevel, CliError> {
    let (filter, handle) = reload::Layer::new(filter);
    let registry = tracing_subscriber::registry();
    let layer = fmt::layer().with_ansi(false).with_writer(writer);
    let started = match format {
        LogFormat::Text => {
            let layer = layer.with_target(true).fmt_fields(fields::TextFields).with_filter(filter);
            registry.with(layer).with(MonitorLayer.with_filter(MonitorFilter)).try_init()
        }
        LogFormat::Json => {
            let layer = layer.json().flatten_event(true).with_current_span(false).with_filter(filter);
            registry.with(layer).with(MonitorLayer.with_filter(MonitorFilter)).try_init()
        }
    };
    started.map_err(|e| CliError::system("cannot start logging", &e, "report this"))?;
    Ok(LogLevel(handle))
}

/// Returns whether `filter` is non-empty. An empty filter typically comes from an unset shell variable, as in
/// `--log "$LEVEL"`. Applying such a filter would hide warnings.
pub fn is_given(filter: &&str) -> bool {
    !quotes::unquoted(filter).trim().is_empty()
}

/// Sets the agent name that is included in every JSON log line.
pub fn set_agent_name(agent: &str) {
    lines::set_agent_name(agent);
}

/// Flushes the log output when an agent exits, but does not wait indefinitely if stderr is not being read. After a
/// failure the last line gives the reason, as `error: ...` or as JSON if the log format is JSON.
pub fn finish(ui: &Ui, format: LogFormat, result: Result<(), CliError>) -> Result<(), CliError> {
    let reported = result.map_err(|error| {
        if error.is_quiet() {
            return error;
        }
        if format == LogFormat::Json && !ui.is_json() {
            let extra_fields = [
                ("code", error.specific_code.unwrap_or(error.exit.code()).into()),
                ("exit", (error.exit as u8).into()),
                ("hint", error.hint.as_str().into()),
            ];
            log_error(
                format,
                &error.message,
                extra_fields.map(|(key, value): (&str, Value)| (key.to_owned(), value)).into_iter().collect(),
            );
        } else {
            let _ = lines::Lines.write_all(format!("{}\n", ui.error_text(&error)).as_bytes());
        }
        CliError { is_reported: true, ..error }
    });
    lines::flush();
    reported
}

fn log_error(format: LogFormat, message: &str, extra_fields: Map<String, Value>) {
    let _ = EscapingWriter(lines::Lines, format)
        .write_all(lines::compose(format, "ERROR", message, extra_fields).as_bytes());
}

/// A writer that escapes terminal control characters, using the escape syntax of the log format (text or JSON). The
/// caller must pass each log event in a single write.
struct EscapingWriter<W>(W, LogFormat);

impl<W: Write> Write for EscapingWriter<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let line = event.strip_suffix(b"\n").unwrap_or(event);
        if line.iter().all(|b| (0x20..0x7f).contains(b)) {
            self.0.write_all(event)?;
        } else {
            let text = String::from_utf8_lossy(line);
            let mut safe = match self.1 {
                LogFormat::Text => printable(&text),
                LogFormat::Json => json_for_terminals(text.into_owned()),
            };
            safe.push('\n');
            self.0.write_all(safe.as_bytes())?;
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_writer_escapes_newlines_and_control_characters() {
        let mut out = Vec::new();
        EscapingWriter(&mut out, LogFormat::Text).write_all(b"seen a\x1b[31m\nb\xff\n").unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "seen a\\u{1b}[31m\\nb\u{fffd}\n");
    }
}
