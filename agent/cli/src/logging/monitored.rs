//! Forwards log lines to clients that monitor this agent. Each client chooses its own log level. Lines are formatted
//! only while a client is monitoring.

use super::fields::TextFields;
use crate::output;
use quorate_protocol::events::LogLine;
use quorate_server::server::rpc::monitor::LINES;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::layer::{Context, Filter, Layer};

/// A `tracing` layer that forwards log lines to monitoring clients.
pub(super) struct MonitorLayer;

/// A filter that passes the log levels requested by monitoring clients.
pub(super) struct MonitorFilter;

impl<S: Subscriber> Layer<S> for MonitorLayer {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let (mut text, meta) = (String::new(), event.metadata());
        // Writing to memory cannot fail.
        let _ = TextFields.format_fields(Writer::new(&mut text), event);
        let time = output::now();
        LINES.publish(LogLine { time, level: meta.level().to_string(), target: meta.target().to_owned(), text });
    }
}

impl<S> Filter<S> for MonitorFilter {
    fn enabled(&self, meta: &Metadata<'_>, _context: &Context<'_, S>) -> bool {
        is_monitored(meta)
    }

    fn callsite_enabled(&self, meta: &'static Metadata<'static>) -> Interest {
        if is_monitored(meta) { Interest::always() } else { Interest::never() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LINES.level())
    }
}

/// Returns whether a monitor wants this line. The QUIC library traces every packet, including those that carry lines to a
/// monitor, so each such line would cause further ones.
fn is_monitored(meta: &Metadata<'_>) -> bool {
    let is_about_packets = *meta.level() == Level::TRACE && meta.target().starts_with("quinn");
    *meta.level() <= LINES.level() && !is_about_packets
}
