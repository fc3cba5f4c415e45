//! Appends that are sent again until their outcome is known: by an id or a producer the log knows a repetition.

use super::{encode, fits};
use crate::api::{Append, Appended, Code, Effect, Expect, Failure, Once, Terms};
use crate::client::error::ClientError;
use crate::client::level::Needed;
use crate::client::{Client, RETRY_PAUSE, RETRY_PAUSE_MAX, unexpected};
#[cfg(feature = "cli")]
use crate::limits::HEADERS_MAX;
use crate::record::Record;
#[cfg(feature = "cli")]
use crate::record::outlines;
use crate::wire::rpc::{Request, Response};
use bytes::Bytes;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// What agents need for it.
const NEEDED: Needed = Needed { level: 4, what: "append on terms" };
/// An id that the log forgets after ten minutes is good for appends that end long before.
const BRIEF: Duration = Duration::from_secs(300);

impl Client {
    /// Appends the records as one batch, once: if an append with this id stands already, its place is the answer, and nothing is
    /// appended. So whoever does not know what became of an append gives it again, in another process or on another day.
    ///
    /// The log remembers an id for at least 24 hours in which somebody leads, for each client name on its own. Another batch with
    /// an id that was used is not appended: the answer has `deduped`.
    ///
    /// If the future is dropped, the records may be appended all the same.
    ///
    /// # Errors
    /// [`ClientError::Unknown`] only if the time was over before the cluster served again. `Failed` with [`Code::Busy`]: a million ids
    /// were used within a day, and the log takes no more.
    pub async fn append_once(&self, id: &str, records: &[Record]) -> Result<Appended, ClientError> {
        self.append_on(Terms::new(Some(Once::Id { id: id.into(), is_brief: false }), Vec::new()), records).await
    }

    /// Appends the records as one batch if every expectation holds at the moment at which they get their place.
    ///
    /// If the future is dropped, the records may be appended all the same.
    ///
    /// # Errors
    /// [`ClientError::Conflict`]: something else was written before, and stands. Nothing was appended.
    pub async fn append_if(&self, records: &[Record], expect: &[Expect]) -> Result<Appended, ClientError> {
        self.append_on(Terms::new(None, expect.to_vec()), records).await
    }

    /// Appends the records as one batch on these terms. Terms without an id or a producer get an id that only this call knows, so
    /// that it is safe to send them again.
    ///
    /// # Errors
    /// As [`append_once`](Self::append_once) and [`append_if`](Self::append_if).
    pub async fn append_on(&self, terms: Terms, records: &[Record]) -> Result<Appended, ClientError> {
        self.append_on_within(terms, records, self.shared.timeout).await
    }

    /// The same with another patience.
    ///
    /// # Errors
    /// As [`append_on`](Self::append_on).
    pub async fn append_on_within(
        &self,
        mut terms: Terms,
        records: &[Record],
        timeout: Duration,
    ) -> Result<Appended, ClientError> {
        let deadline = Instant::now() + timeout;
        let batch = encode(records, self.value_max(records).await)?;
        if terms.once.is_none() {
            terms.once = Some(own_id(timeout)?);
        }
        self.append_known(&terms, &batch, records.len(), deadline, false).await
    }

    /// As an append without terms, but with an id where the cluster takes one: then it ends as unknown only if the cluster does not
    /// serve in time.
    #[cfg(feature = "cli")]
    pub(crate) async fn append_surely(&self, records: &[Record], timeout: Duration) -> Result<Appended, ClientError> {
        let batch = encode(records, self.value_max(records).await)?;
        self.append_encoded_surely(&batch, records.len(), timeout).await
    }

    #[cfg(feature = "cli")]
    pub(super) async fn append_encoded_surely(
        &self,
        batch: &Bytes,
        records: usize,
        timeout: Duration,
    ) -> Result<Appended, ClientError> {
        let deadline = Instant::now() + timeout;
        let headers = outlines(batch).ok().and_then(|mut all| all.next()?.ok()).map_or(0, |first| first.headers());
        if headers < HEADERS_MAX {
            let terms = Terms::new(Some(own_id(timeout)?), Vec::new());
            match self.append_known(&terms, batch, records, deadline, false).await {
                // Not all agents can do this yet, or so many appends have ids that the log has no room for another.
                Err(ClientError::Failed(failure)) if is_without(&failure) => {}
                ended => return ended,
            }
        }
        self.append_encoded(batch, records, deadline).await
    }

    /// Sends it until it is known what became of it, or the time is over. `may_stand`: it was sent before.
    pub(super) async fn append_known(
        &self,
        terms: &Terms,
        batch: &Bytes,
        records: usize,
        deadline: Instant,
        mut may_stand: bool,
    ) -> Result<Appended, ClientError> {
        let mut pause = RETRY_PAUSE;
        loop {
            let frame = |id: u64, timeout_ms: u32| {
                let append = Append { timeout_ms, hops: 0, on_behalf_of: "".into(), batch: batch.clone() };
                Request::OnTerms(append, Box::new(terms.clone())).encode(id)
            };
            let error = match self.request_of(NEEDED, frame, deadline, false).await {
                Ok(Response::Appended(appended)) if fits(&appended, records) => return Ok(appended),
                Ok(Response::Appended(appended)) if appended.deduped => {
                    // Another batch has the id.
                    return Ok(appended);
                }
                Ok(_) => return Err(unexpected("append")),
                Err(error) => error,
            };
            let is_lost = matches!(error, ClientError::Unknown { .. });
            may_stand |= is_lost;
            if is_lost && Instant::now() + pause < deadline {
                sleep(pause).await;
                pause = (pause * 2).min(RETRY_PAUSE_MAX);
                continue;
            }
            return Err(verdict(error, terms, may_stand));
        }
    }
}

/// Would the same append be taken without an id?
#[cfg(feature = "cli")]
fn is_without(failure: &Failure) -> bool {
    failure.code == Code::Refused && failure.effect == Effect::NotApplied
}

/// An id that nobody else has.
fn own_id(timeout: Duration) -> Result<Once, ClientError> {
    let mut random = [0; 16];
    getrandom::fill(&mut random)
        .map_err(|e| ClientError::Invalid { why: format!("this system has no randomness: {e}") })?;
    Ok(Once::Id { id: hex::encode(random), is_brief: timeout < BRIEF })
}

/// What the caller is told. `may_stand`: an earlier attempt may be in the log.
fn verdict(error: ClientError, terms: &Terms, may_stand: bool) -> ClientError {
    let is_producer = matches!(terms.once, Some(Once::Producer { .. }));
    // The agent may have tried it before as well.
    let of = |effect| if may_stand { Effect::Unknown } else { effect };
    match error {
        // For its consumer. The producer is judged first, so no earlier attempt stands either.
        ClientError::Failed(Failure { code: Code::Refused, what, effect, .. }) if terms.commit.is_some() => {
            ClientError::Fenced { what, effect }
        }
        ClientError::Failed(Failure { code: Code::Conflict, what, effect, .. })
            if is_producer && (terms.expect.is_empty() || effect == Effect::Unknown) =>
        {
            ClientError::Fenced { what, effect: of(effect) }
        }
        ClientError::Failed(Failure { code: Code::NotFound, what, effect, .. }) if is_producer => {
            ClientError::Expired { what, effect: of(effect) }
        }
        // The log is asked for repetitions first: this append does not stand, and what it expects does not hold any more.
        ClientError::Failed(Failure { code: Code::Conflict, what, .. }) => ClientError::Conflict { what },
        error @ (ClientError::Invalid { .. } | ClientError::Failed(Failure { code: Code::Invalid, .. })) => error,
        error if may_stand && error.effect() != Effect::Unknown => ClientError::Unknown { why: error.to_string() },
        error => error,
    }
}
