//! Merges concurrent plain appends into one request, because most of the cost of a small append is per request.
//!
//! An append joins a request that is still queued, so it never waits for others. A merged request is attempted once.
//! After a failure, each append is retried by its own rules.

use super::offsets::{MISMATCH, matches_record_count};
use crate::client::attempts::agent_timeout_ms;
use crate::client::session::{Attempt, CallError, Session, SharedCall};
use crate::mutex::lock;
use bytes::{Bytes, BytesMut};
use quorate_protocol::api::{Append, AppendOptions, Appended};
use quorate_protocol::append_options::is_resent_singly;
use quorate_protocol::record::{self, Record};
use quorate_protocol::wire::rpc::{Request, Response};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum size of merged records. A leader never splits a request, and large entries delay heartbeats on slow links.
const BYTES_MAX: usize = 16 << 10;
/// How much earlier than its own deadline an append may time out with its request. Timers are no more precise.
const DEADLINE_SLACK: Duration = Duration::from_millis(1);

/// The records of a request.
#[derive(Default)]
struct Batch {
    encoded: BytesMut,
    records: u32,
    appends: u32,
    is_sent: bool,
}

/// A request that the appends in it share.
struct Merged {
    call: SharedCall,
    batch: Arc<Mutex<Batch>>,
    started: Instant,
    deadline: Instant,
}

/// Merges the appends of the clients of one log into the latest request. Only its appends keep that request alive.
#[derive(Default)]
pub(in crate::client) struct Merger(Mutex<Weak<Merged>>);

fn bytes_of(records: &[Record]) -> usize {
    records.iter().map(Record::encoded_len).sum()
}

/// Returns whether `records` can share a request with other appends.
pub(super) fn is_small(records: &[Record]) -> bool {
    (1..=BYTES_MAX / 2).contains(&bytes_of(records))
}

impl Merger {
    /// Appends `records`, which must be valid and [small](is_small), together with other appends if possible. The error
    /// has the attempt from which the caller continues, or `None` if it must start anew.
    pub(super) async fn append(
        &self,
        session: Arc<Session>,
        records: &[Record],
        deadline: Instant,
    ) -> Result<Appended, Option<Box<Attempt>>> {
        let (merged, before) = self.join_or_start(&session, records, deadline).ok_or(None)?;
        let result = merged.call.wait(deadline).await;
        let (total, appends) = {
            let batch = lock(&merged.batch);
            (batch.records as usize, batch.appends)
        };
        let result = match result {
            Ok(Response::Appended(all)) if matches_record_count(all, total) => {
                let first = all.first + u64::from(before);
                return Ok(Appended { first, last: first + records.len() as u64 - 1, ..*all });
            }
            Ok(Response::Appended(_)) => Err(CallError::Sent(MISMATCH.into())),
            Ok(Response::Failed(failure)) if is_resent_singly(failure, appends) => return Err(None),
            other => other.clone(),
        };
        Err(Some(Box::new(Attempt { session, started: merged.started, result })))
    }

    /// Adds `records` to a request. Returns it, and the number of records before them.
    fn join_or_start(
        &self,
        session: &Arc<Session>,
        records: &[Record],
        deadline: Instant,
    ) -> Option<(Arc<Merged>, u32)> {
        let mut latest = lock(&self.0);
        if let Some(merged) = latest.upgrade()
            && Arc::ptr_eq(&merged.call.session, session)
            && let Some(before) = merged.join(records, deadline)
        {
            return Some((merged, before));
        }
        let merged = Arc::new(Merged::start(session, records, deadline)?);
        *latest = Arc::downgrade(&merged);
        Some((merged, 0))
    }
}

impl Merged {
    fn start(session: &Arc<Session>, records: &[Record], deadline: Instant) -> Option<Self> {
        let mut batch = Batch::default();
        batch.add(records);
        let batch = Arc::new(Mutex::new(batch));
        let (started, unsent) = (Instant::now(), Arc::clone(&batch));
        let timeout_ms = agent_timeout_ms(deadline.saturating_duration_since(started));
        let call = session.try_call_shared(move |id| lock(&unsent).send(id, timeout_ms))?;
        Some(Self { call, batch, started, deadline })
    }

    /// Adds `records` if the request can take them. Returns the number of records before them.
    fn join(&self, records: &[Record], deadline: Instant) -> Option<u32> {
        let mut batch = lock(&self.batch);
        let is_alike = deadline.checked_duration_since(self.deadline).is_some_and(|later| later <= DEADLINE_SLACK);
        if batch.is_sent || !is_alike || batch.encoded.len() + bytes_of(records) > BYTES_MAX {
            return None;
        }
        // A second append is likely to be followed by many more.
        let (before, spare) = (batch.records, BYTES_MAX - batch.encoded.len());
        batch.encoded.reserve(spare);
        batch.add(records);
        Some(before)
    }
}

impl Batch {
    fn add(&mut self, records: &[Record]) {
        for record in records {
            record::add_to_batch(&mut self.encoded, record)
                .expect("merged records are far below the limits of a batch");
        }
        self.records += records.len() as u32;
        self.appends += 1;
    }

    /// Encodes the request. No append can join it from here on.
    fn send(&mut self, id: u64, timeout_ms: u32) -> Vec<Bytes> {
        self.is_sent = true;
        let batch = std::mem::take(&mut self.encoded).freeze();
        let append = Append { timeout_ms, hops: 0, on_behalf_of: Default::default(), batch };
        match self.appends {
            1 => Request::Append(append).encode(id),
            appends => Request::OnTerms(append, Box::new(AppendOptions::merging(appends))).encode(id),
        }
    }
}
