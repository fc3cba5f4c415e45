//! Merges concurrent plain appends into one request, because most of the cost of a small append is per request.
//!
//! An append joins a request that is still queued, so it never waits for others. A merged request is attempted once.
//! After a failure, each append is retried by its own rules.

use super::offsets::{MISMATCH, matches_record_count};
use crate::client::attempts::agent_timeout_ms;
use crate::client::error::error_from_failure;
use crate::client::session::{Attempt, CallError, Expectation, Frame, Session};
use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, FutureExt, Shared, WeakShared};
use quorate_protocol::api::{Append, AppendOptions, Appended, Effect};
use quorate_protocol::append_options::LEVEL_MERGED_APPENDS;
use quorate_protocol::record::{self, Record};
use quorate_protocol::wire::rpc::{Request, Response};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum size of merged records. A leader never splits a request, and large entries delay heartbeats on slow links.
const BYTES_MAX: usize = 16 << 10;
/// How much earlier than its own deadline an append may time out with its request. Timers are no more precise.
const DEADLINE_SLACK: Duration = Duration::from_millis(1);

type Call = BoxFuture<'static, Outcome>;

/// The result of a merged request.
#[derive(Clone)]
enum Outcome {
    Appended(Appended),
    /// Any other result. `None` if the request was refused for a reason that may concern only some of its appends.
    Other(Option<Box<Attempt>>),
}

/// The records of a request.
#[derive(Default)]
struct Batch {
    encoded: BytesMut,
    records: u32,
    appends: u32,
    is_sent: bool,
}

/// The most recent request of a client.
struct Latest {
    session: Weak<Session>,
    batch: Arc<Mutex<Batch>>,
    deadline: Instant,
    /// Only the appends keep the request alive. If all are cancelled before it is sent, it is never sent.
    call: WeakShared<Call>,
}

/// Merges the appends of the clients of one log.
#[derive(Default)]
pub(in crate::client) struct Merger(Mutex<Option<Latest>>);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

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
        // Older agents would count a merged request as one append. A relaying agent may be newer than the holder.
        if session.level() < LEVEL_MERGED_APPENDS.into() || session.is_relayed() {
            return Err(None);
        }
        let (call, before) = {
            let mut latest = lock(&self.0);
            let same_session = latest.as_ref().filter(|latest| latest.session.as_ptr() == Arc::as_ptr(&session));
            match same_session.and_then(|latest| latest.join(records, deadline)) {
                Some(joined) => joined,
                None => (start(&session, &mut latest, records, deadline), 0),
            }
        };
        drop(session);
        match call.await {
            Outcome::Appended(all) => {
                let first = all.first + u64::from(before);
                Ok(Appended { first, last: first + records.len() as u64 - 1, ..all })
            }
            Outcome::Other(attempt) => Err(attempt),
        }
    }
}

impl Latest {
    /// Adds `records` to the request if it can take them. Returns its call, and the number of records before them.
    fn join(&self, records: &[Record], deadline: Instant) -> Option<(Shared<Call>, u32)> {
        let mut batch = lock(&self.batch);
        let is_alike = deadline.checked_duration_since(self.deadline).is_some_and(|later| later <= DEADLINE_SLACK);
        if batch.is_sent || !is_alike || batch.encoded.len() + bytes_of(records) > BYTES_MAX {
            return None;
        }
        let (call, before) = (self.call.upgrade()?, batch.records);
        // A second append is likely to be followed by many more.
        let spare = BYTES_MAX - batch.encoded.len();
        batch.encoded.reserve(spare);
        batch.add(records);
        Some((call, before))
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

    fn outcome(&self, mut attempt: Attempt) -> Outcome {
        match &attempt.result {
            Ok(Response::Appended(appended)) if matches_record_count(appended, self.records as usize) => {
                return Outcome::Appended(*appended);
            }
            Ok(Response::Appended(_)) => attempt.result = Err(CallError::Sent(MISMATCH.into())),
            Ok(Response::Failed(failure)) if self.appends > 1 => {
                let error = error_from_failure(failure.clone());
                if error.effect() != Effect::Unknown && !error.is_temporary() {
                    return Outcome::Other(None);
                }
            }
            _ => {}
        }
        Outcome::Other(Some(Box::new(attempt)))
    }
}

/// Starts a request with `records`, and makes it the one that further appends join.
fn start(session: &Arc<Session>, latest: &mut Option<Latest>, records: &[Record], deadline: Instant) -> Shared<Call> {
    let mut batch = Batch::default();
    batch.add(records);
    let batch = Arc::new(Mutex::new(batch));
    let call = call(Arc::clone(session), Arc::clone(&batch), deadline).boxed().shared();
    *latest = call.downgrade().map(|call| Latest { session: Arc::downgrade(session), batch, deadline, call });
    call
}

async fn call(session: Arc<Session>, batch: Arc<Mutex<Batch>>, deadline: Instant) -> Outcome {
    let (started, unsent) = (Instant::now(), Arc::clone(&batch));
    let timeout_ms = agent_timeout_ms(deadline.saturating_duration_since(started));
    let frame = |id| Frame::Late(Box::new(move || lock(&unsent).send(id, timeout_ms)));
    let result = session.call_with(frame, deadline, Expectation::Prompt).await;
    lock(&batch).outcome(Attempt { session, started, result })
}
