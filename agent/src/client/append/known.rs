//! Appends that are sent again until their outcome is known: by an id or a producer the log knows a repetition.

use super::{encode, fits};
use crate::api::{Append, Appended, Code, Effect, Expect, Failure, Once, Terms};
use crate::client::error::ClientError;
use crate::client::level::Needed;
use crate::client::{Client, RETRY_PAUSE, RETRY_PAUSE_MAX, bounded, unexpected};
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
/// The log forgets an id of the client's own after ten minutes, so an append is repeated under it for half of that at most.
const BRIEF: Duration = Duration::from_secs(300);
/// An append that ends this close to its deadline has used all its time.
const NEARLY: Duration = Duration::from_secs(1);

impl Client {
    /// Appends the records as one batch, once: if an append with this id stands already, its place is the answer, and nothing is
    /// appended. So whoever does not know what became of an append gives it again, in another process or on another day.
    ///
    /// The log remembers an id for at least 24 hours in which somebody leads, for each client name on its own. Another batch with
    /// an id that was used is not appended: the answer has `deduped`.
    ///
    /// # Errors
    /// [`ClientError::Unknown`] only if the time was over before the cluster served again. `Failed` with [`Code::Busy`]: a million ids
    /// were used within a day, and the log takes no more.
    ///
    /// # Cancel safety
    /// If the future is dropped, the append may still be committed. Retry with the same id.
    pub async fn append_once(&self, id: &str, records: &[Record]) -> Result<Appended, ClientError> {
        self.append_on(Terms::new(Some(Once::Id { id: id.into(), is_brief: false }), Vec::new()), records).await
    }

    /// Appends the records as one batch if every expectation holds at the moment at which they get their place.
    ///
    /// # Errors
    /// [`ClientError::Conflict`]: something else was written before, and stands. Nothing was appended.
    ///
    /// # Cancel safety
    /// If the future is dropped, the append may still be committed. A retry may then conflict with it;
    /// [`append_builder`](Self::append_builder) adds an id, which prevents that.
    pub async fn append_if(&self, records: &[Record], expect: &[Expect]) -> Result<Appended, ClientError> {
        self.append_on(Terms::new(None, expect.to_vec()), records).await
    }

    /// Appends the records as one batch on these terms. Terms without an id or a producer get an id that only this call knows, so
    /// that it is safe to send them again.
    ///
    /// # Errors
    /// As [`append_once`](Self::append_once) and [`append_if`](Self::append_if).
    ///
    /// # Cancel safety
    /// If the future is dropped, the append may still be committed. A retry is safe if `terms` has an id.
    pub async fn append_on(&self, terms: Terms, records: &[Record]) -> Result<Appended, ClientError> {
        self.append_on_within(terms, records, self.shared.timeout).await
    }

    /// Like [`append_on`](Self::append_on), with `timeout` instead of the client's timeout.
    ///
    /// # Errors
    /// As [`append_on`](Self::append_on).
    ///
    /// # Cancel safety
    /// If the future is dropped, the append may still be committed. A retry is safe if `terms` has an id.
    pub async fn append_on_within(
        &self,
        terms: Terms,
        records: &[Record],
        timeout: Duration,
    ) -> Result<Appended, ClientError> {
        let deadline = Instant::now() + bounded(timeout);
        let batch = encode(records, self.value_max(records).await)?;
        if terms.once.is_some() {
            return self.append_known(&terms, &batch, records.len(), deadline, false).await;
        }
        match self.append_with_own_id(&terms, &batch, records.len(), deadline).await {
            // Without an id it is not repeated, since its own first attempt could make it a conflict.
            Err(error) if is_without(&error) => {
                let ended = self.attempt(&terms, &batch, records.len(), deadline).await;
                ended.map_err(|error| verdict(error, &terms, false))
            }
            ended => ended,
        }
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
            match self.append_with_own_id(&Terms::default(), batch, records, deadline).await {
                Err(error) if is_without(&error) => {}
                ended => return ended,
            }
        }
        self.append_encoded(batch, records, deadline).await
    }

    /// Appends under an id that only this call knows. While it surely does not stand, a long wait goes on under a new one.
    async fn append_with_own_id(
        &self,
        terms: &Terms,
        batch: &Bytes,
        records: usize,
        deadline: Instant,
    ) -> Result<Appended, ClientError> {
        loop {
            let (terms, until) =
                (Terms { once: Some(own_id()?), ..terms.clone() }, deadline.min(Instant::now() + BRIEF));
            let ended = self.append_known(&terms, batch, records, until, false).await;
            let is_early = until < deadline && Instant::now() + NEARLY >= until;
            if !ended.as_ref().is_err_and(|error| is_early && error.is_temporary() && error.is_safe_to_repeat()) {
                return ended;
            }
        }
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
            let error = match self.attempt(terms, batch, records, deadline).await {
                Ok(appended) => return Ok(appended),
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

    /// Sends it again only while it surely does not stand.
    async fn attempt(
        &self,
        terms: &Terms,
        batch: &Bytes,
        records: usize,
        deadline: Instant,
    ) -> Result<Appended, ClientError> {
        let frame = |id: u64, timeout_ms: u32| {
            let append = Append { timeout_ms, hops: 0, on_behalf_of: "".into(), batch: batch.clone() };
            Request::OnTerms(append, Box::new(terms.clone())).encode(id)
        };
        match self.request_of(NEEDED, frame, deadline, false).await? {
            // The answer to a repetition may tell of another batch with the same id.
            Response::Appended(appended) if appended.deduped || fits(&appended, records) => Ok(appended),
            _ => Err(unexpected("append")),
        }
    }
}

/// Might the same append be taken without an id? Not all agents know ids yet, or the log has no room for another one.
fn is_without(error: &ClientError) -> bool {
    matches!(error, ClientError::Failed(Failure { code: Code::Refused, effect: Effect::NotApplied, .. }))
}

/// An id that nobody else has.
fn own_id() -> Result<Once, ClientError> {
    let mut random = [0; 16];
    getrandom::fill(&mut random)
        .map_err(|e| ClientError::Invalid { why: format!("this system has no randomness: {e}") })?;
    Ok(Once::Id { id: hex::encode(random), is_brief: true })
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
        error if may_stand && error.effect() != Effect::Unknown => ClientError::Unknown { why: error.what() },
        error => error,
    }
}
