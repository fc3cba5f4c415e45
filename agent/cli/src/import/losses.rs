//! Finds what an import cannot store of a line.

use super::source::Selection;
use crate::output::{CliError, Exit, Outcome};
use quorate_gateway::json::record_input::Decoded;
use quorate_protocol::events::EVENTS_STREAM;
use quorate_protocol::limits::shown;

/// The number of fields that an error names.
const FIELDS_SHOWN_MAX: usize = 8;

/// Fails if the line with this `number` would lose fields, or would be left out although no `--stream` excludes it.
pub(super) fn check(line: &Decoded, number: u64, selection: &Selection) -> Result<(), CliError> {
    let (stream, is_included) = (&line.record.stream, selection.includes(&line.record.stream));
    let (what, hint) = if is_included && !line.dropped.is_empty() {
        let fields = Vec::from_iter(line.dropped.iter().take(FIELDS_SHOWN_MAX).map(|field| shown(field)));
        let what = format!("has fields that a record cannot store: {}", fields.join(", "));
        (what, "keep whole lines as values with `quorate append -`, or drop the fields with --allow-loss".to_owned())
    } else if is_included || selection.0.is_some() {
        return Ok(());
    } else if stream == EVENTS_STREAM {
        let hint = format!("leave out such lines with --allow-loss; --stream {EVENTS_STREAM} then imports them");
        ("is a durable event, whose handlers would run again".to_owned(), hint)
    } else {
        let hint = "copy keys with `quorate kv export` and `kv import`, and leave out such lines with --allow-loss";
        (format!("belongs to the internal stream {}, which takes no appends", shown(stream)), hint.to_owned())
    };
    Err(CliError::new(Exit::Refused, format!("line {number} {what}"), hint).outcome(Outcome::NotApplied))
}
