//! What the clients of keys and locks have recorded, and its check against the log.

use super::encoding::{self, STORE};
use crate::cli::find;
use crate::cli::output::CliError;
use quorate_client::client::Client;
use quorate_protocol::history::keys::{self, KeyHistory, KeyVerdict, Request, Response};
use quorate_protocol::history::locks::{self, FencedWrite, Grant};
use quorate_protocol::history::{History, Outcome};
use quorate_protocol::record::Record;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// A put or an append that required the lock to be held with `token`.
#[derive(Debug)]
pub(super) struct FencedRequest {
    pub(super) token: u64,
    pub(super) asked: Duration,
    /// The value of the key, or the number of the record.
    pub(super) value: u64,
    /// Whether the log refused the request because `token` no longer held the lock.
    pub(super) is_refused: bool,
}

#[derive(Debug, Default)]
pub(crate) struct KeyRecording {
    pub(super) history: KeyHistory,
    pub(super) grants: Vec<Grant>,
    pub(super) fenced: Vec<FencedRequest>,
    /// Number of grants that were lost before their release.
    pub(super) locks_lost: u64,
    /// Number of watches that ended because a trim had overtaken them.
    pub(super) watches_trimmed: u64,
}

impl KeyRecording {
    /// Returns the number of operations on keys and of grants.
    pub(crate) fn operations(&self) -> u64 {
        (self.history.operations.len() + self.grants.len()) as u64
    }

    /// Notes a record that was read from the log. The checker of the log reports readers that disagree.
    pub(crate) fn observe(&mut self, offset: u64, record: &Record) {
        if let Some(change) = encoding::change(record) {
            self.history.log.entry(offset).or_insert(change);
        }
    }

    /// Reads the final keys of the agent `name`, to which `client` must be pinned.
    pub(crate) async fn read_store(&mut self, client: &Client, name: &str) -> Result<(), CliError> {
        let page = client.kv(STORE).list("").await.map_err(|e| find::error(e, false))?;
        let keys = page.keys.iter().map(|found| (encoding::number(found.key.as_bytes()), encoding::version(found)));
        self.history.stores.push((name.into(), keys.collect()));
        Ok(())
    }

    /// Checks keys and locks. `unread` are the offsets that were trimmed before any client saw them.
    pub(crate) fn check(&mut self, appends: &History<u64>, unread: impl Iterator<Item = u64>) -> KeyVerdict {
        self.history.unread = unread.collect();
        let mut verdict = keys::check(&self.history);
        locks::check(&self.grants, &self.fenced_writes(appends), &mut verdict.violations);
        verdict
    }

    /// Returns the fenced requests that are known to be in the log, whatever their response was.
    pub(super) fn fenced_writes(&self, appends: &History<u64>) -> Vec<FencedWrite> {
        let requests: BTreeMap<_, _> = self.fenced.iter().map(|request| (request.value, request)).collect();
        let puts = self.history.log.iter().filter_map(|(offset, change)| Some((change.value?, *offset)));
        let seen = appends.tails.iter().flat_map(|tail| &tail.seen).map(|seen| (seen.value, seen.offset));
        let acked = appends.appends.iter().filter_map(|append| match append.outcome {
            Outcome::Acked(offset) => Some((*append.values.first()?, offset)),
            Outcome::NotApplied | Outcome::Unknown => None,
        });
        let writes = puts.chain(seen).chain(acked).filter_map(|(value, offset)| {
            let &&FencedRequest { token, asked, .. } = requests.get(&value)?;
            Some((value, FencedWrite { token, asked, offset }))
        });
        writes.collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// Returns one line of JSON for each operation on a key, for other linearizability checkers.
    pub(crate) fn operation_lines(&self, verdict: &KeyVerdict) -> String {
        let lines = self.history.operations.iter().enumerate().map(|(index, operation)| {
            let (request, expected) = match operation.request {
                Request::Get => ("get", None),
                Request::Put(_) => ("put", None),
                Request::Swap { expected, .. } => ("swap", expected),
                Request::Delete => ("delete", None),
            };
            let written = operation.request.value();
            let (result, revision, value) = match operation.response {
                Response::Read(found) => ("read", found.map(|found| found.revision), found.map(|found| found.value)),
                Response::Written(revision) => ("written", Some(revision), written),
                Response::Conflict(current) => ("conflict", current, written),
                Response::NotApplied => ("not_applied", None, written),
                Response::Unknown => ("unknown", verdict.unknown_applied.get(&index).copied(), written),
            };
            let line = json!({
                "v": 1,
                "key": operation.key,
                "start_ns": operation.span.asked.as_nanos() as u64,
                "end_ns": operation.span.ended.as_nanos() as u64,
                "request": request,
                "expected": expected,
                "result": result,
                "revision": revision,
                "value": value,
            });
            format!("{line}\n")
        });
        lines.collect()
    }

    /// Returns one line for each grant and each fenced request, for debugging a failed run.
    pub(crate) fn lock_lines(&self) -> String {
        let grants = self.grants.iter().map(|grant| format!("{grant:?}\n"));
        grants.chain(self.fenced.iter().map(|request| format!("{request:?}\n"))).collect()
    }
}
