//! Prints the offsets of appended records for `quorate append`.

use crate::output::{self, CliError, Ui};
use quorate_client::client::Appended;
use serde::Serialize;

/// The log that an offset belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(super) shard: u32,
    /// Whether the user gave `--topic`, so that text output must name the shard too.
    pub(super) is_in_topic: bool,
    /// The line of stdin, if the output can have gaps.
    pub(super) line: Option<u64>,
}

#[derive(Serialize)]
struct AppendedObject {
    v: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<u32>,
    first: u64,
    last: u64,
    term: u64,
    time: String,
    deduped: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    line: Option<u64>,
}

/// Prints the offset range of an append that is durable on a quorum.
pub(super) fn print_offsets(acked: &Appended, origin: Origin, ui: &Ui) -> Result<(), CliError> {
    let (Appended { first, last, term, time, deduped, .. }, Origin { shard, is_in_topic, line }) = (*acked, origin);
    if ui.is_json() {
        let shard = (shard != 0).then_some(shard);
        return ui.json(&AppendedObject { v: 1, shard, first, last, term, time: output::time(time, 6), deduped, line });
    }
    let offsets = if first == last { first.to_string() } else { format!("{first}..{last}") };
    ui.line(&if is_in_topic { format!("{shard}/{offsets}") } else { offsets })
}
