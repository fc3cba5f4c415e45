//! Formats the fields of log lines. JSON output has all fields; text output omits those that the message already
//! contains.

use std::fmt;
use tracing::field::{Field, Visit};
use tracing_subscriber::field::{RecordFields, VisitOutput};
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultVisitor, Writer};

/// Fields that text output omits, because Quorate's log messages already contain their values.
const REDUNDANT_FIELDS: [&str; 11] =
    ["addr", "bytes", "cluster", "code", "leader", "member", "node", "peer", "signal", "term", "times"];

/// Formats log fields like the default formatter of `tracing`, but omits those in `REDUNDANT_FIELDS`.
pub(super) struct TextFields;

impl<'writer> FormatFields<'writer> for TextFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut visitor = Filter { inner: DefaultVisitor::new(writer, true) };
        fields.record(&mut visitor);
        visitor.inner.finish()
    }
}

struct Filter<'a> {
    inner: DefaultVisitor<'a>,
}

impl Visit for Filter<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        if !REDUNDANT_FIELDS.contains(&field.name()) {
            self.inner.record_str(field, value);
        }
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        if !REDUNDANT_FIELDS.contains(&field.name()) {
            self.inner.record_error(field, value);
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if !REDUNDANT_FIELDS.contains(&field.name()) {
            self.inner.record_debug(field, value);
        }
    }
}
