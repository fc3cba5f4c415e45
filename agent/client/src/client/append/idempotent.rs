//! Idempotent and conditional appends. The log deduplicates them by key or producer, so the client resends them until
//! their outcome is known.

use super::{encode, matches_record_count};
use crate::client::error::ClientError;
use crate::client::retries::Retries;
use crate::client::session::Expectation;
use crate::client::{Client, bounded, unexpected};
use bytes::Bytes;
use quorate_protocol::api::{Append, AppendOptions, Appended, Code, Effect, Expect, Failure, Idempotency, WriteEffect};
use quorate_protocol::limits::HEADERS_MAX;
use quorate_protocol::record::{Record, outlines};
use quorate_protocol::wire::rpc::{Request, Response};
use std::time::Duration;
use tokio::time::Instant;

/// How long an append is retried under one idempotency key that the client generated. This is half of the ten minutes
/// for which the log remembers such a key.
const GENERATED_KEY_RETRY_WINDOW: Duration = Duration::from_mins(5);
/// An append that fails this close to its deadline is treated as having timed out.
const DEADLINE_SLACK: Duration = Duration::from_secs(1);

impl Client {
    /// Appends `records` atomically, at most once for the idempotency key `id`.
    ///
    /// If an append with this key is already committed, nothing is appended, even if the records differ. The result
    /// then has the original offsets and `deduped` set. It is therefore safe to retry after an unknown outcome, even
    /// from another process.
    ///
    /// Keys are scoped to the client's name. By default the log remembers them for at least 24 hours, counting only
    /// time during which it has a leader.
    ///
    /// # Errors
    /// Returns [`ClientError::Unknown`] only if the cluster stays unavailable until the timeout. Fails with
    /// [`Code::Busy`] if the log has no capacity for another key, which happens after about a million keys in a day.
    ///
    /// # Cancel safety
    /// If the future is dropped, the append may still be committed. Retry with the same key.
    pub async fn append_once(&self, id: &str, records: &[Record]) -> Result<Appended, ClientError> {
        self.append_on(
            AppendOptions::new(Some(Idempotency::Id { id: id.into(), is_brief: false }), Vec::new()),
            records,
        )
        .await
    }

    /// Appends `records` atomically if every precondition in `expect` holds when their offsets are assigned.
    ///
    /// # Errors
    /// Returns [`ClientError::Conflict`] if a precondition fails. Nothing is appended in that case.
    ///
    /// # Cancel safety
    /// If the future is dropped, the append may still be committed, and a retry may then conflict with it. To prevent
    /// that, add an idempotency key with [`append_builder`](Self::append_builder).
    pub async fn append_if(&self, records: &[Record], expect: &[Expect]) -> Result<Appended, ClientError> {
        self.append_on(AppendOptions::new(None, expect.to_vec()), records).await
    }

    /// Appends `records` atomically with the given options.
    ///
    /// If `options` has no idempotency key or producer, the client generates a key for this call so that it can resend
    /// the append safely. If the log refuses that key, the append is sent without one and is not resent after an
    /// unknown outcome.
    ///
    /// # Errors
    /// See [`append_once`](Self::append_once) and [`append_if`](Self::append_if).
    ///
    /// # Cancel safety
    /// If the future is dropped, the append may still be committed. A retry is safe if `options` has an idempotency
    /// key.
    pub async fn append_on(&self, options: AppendOptions, records: &[Record]) -> Result<Appended, ClientError> {
        self.append_on_within(options, records, self.timeout).await
    }

    /// Like [`append_on`](Self::append_on), with `timeout` instead of the client's timeout.
    ///
    /// # Errors
    /// See [`append_on`](Self::append_on).
    ///
    /// # Cancel safety
    /// If the future is dropped, the append may still be committed. A retry is safe if `options` has an idempotency
    /// key.
    pub async fn append_on_within(
        &self,
        options: AppendOptions,
        records: &[Record],
        timeout: Duration,
    ) -> Result<Appended, ClientError> {
        let deadline = Instant::now() + bounded(timeout);
        let batch = encode(records, self.value_max(records).await)?;
        self.append_encoded_on(&options, &batch, records.len(), deadline).await
    }

    /// Appends an encoded and validated batch of `records` records, like [`append_on`](Self::append_on) or, without
    /// options, like [`append`](Self::append).
    #[doc(hidden)]
    pub async fn append_batch(
        &self,
        options: &AppendOptions,
        batch: &Bytes,
        records: usize,
    ) -> Result<Appended, ClientError> {
        let deadline = Instant::now() + self.timeout;
        if *options == AppendOptions::default() {
            return self.append_encoded(batch, records, deadline).await;
        }
        self.append_encoded_on(options, batch, records, deadline).await
    }

    async fn append_encoded_on(
        &self,
        options: &AppendOptions,
        batch: &Bytes,
        records: usize,
        deadline: Instant,
    ) -> Result<Appended, ClientError> {
        if options.once.is_some() {
            return self.append_with_options(options, batch, records, deadline, WriteEffect::NotApplied).await;
        }
        match self.append_with_generated_key(options, batch, records, deadline).await {
            // The log refused the generated idempotency key, so append without a key. This append must not be resent
            // after an unknown outcome. If the first attempt was committed, the retry could fail its preconditions
            // because of that attempt.
            Err(error) if should_retry_without_key(&error) => {
                self.append_with_options(options, batch, records, deadline, WriteEffect::NotApplied).await
            }
            result => result,
        }
    }

    /// Appends `records` if the preconditions hold, without an idempotency key. The append is not resent after an unknown
    /// outcome.
    pub(crate) async fn append_unkeyed(
        &self,
        records: &[Record],
        expect: Vec<Expect>,
    ) -> Result<Appended, ClientError> {
        let (options, deadline) = (AppendOptions::new(None, expect), Instant::now() + self.timeout);
        let batch = encode(records, self.value_max(records).await)?;
        self.append_with_options(&options, &batch, records.len(), deadline, WriteEffect::NotApplied).await
    }

    /// Like a plain append, but with a generated idempotency key if the cluster accepts one. With a key, the outcome is
    /// unknown only if the cluster stays unavailable until the timeout.
    #[doc(hidden)]
    pub async fn append_deduplicated(&self, records: &[Record], timeout: Duration) -> Result<Appended, ClientError> {
        let batch = encode(records, self.value_max(records).await)?;
        self.append_encoded_deduplicated(&batch, records.len(), timeout).await
    }

    pub(super) async fn append_encoded_deduplicated(
        &self,
        batch: &Bytes,
        records: usize,
        timeout: Duration,
    ) -> Result<Appended, ClientError> {
        let deadline = Instant::now() + timeout;
        let headers = outlines(batch).ok().and_then(|mut all| all.next()?.ok()).map_or(0, |first| first.headers());
        if headers < HEADERS_MAX {
            match self.append_with_generated_key(&AppendOptions::default(), batch, records, deadline).await {
                Err(error) if should_retry_without_key(&error) => {}
                result => return result,
            }
        }
        self.append_encoded(batch, records, deadline).await
    }

    /// Appends with an idempotency key that the client generates. Each key is used for at most
    /// `GENERATED_KEY_RETRY_WINDOW`. If the append was certainly not applied by then and `deadline` has not passed, the
    /// client continues with a new key.
    async fn append_with_generated_key(
        &self,
        options: &AppendOptions,
        batch: &Bytes,
        records: usize,
        deadline: Instant,
    ) -> Result<Appended, ClientError> {
        loop {
            let (options, until) = (
                AppendOptions { once: Some(generate_key()?), ..options.clone() },
                deadline.min(Instant::now() + GENERATED_KEY_RETRY_WINDOW),
            );
            let result = self.append_with_options(&options, batch, records, until, WriteEffect::NotApplied).await;
            let window_expired = until < deadline && Instant::now() + DEADLINE_SLACK >= until;
            if !result.as_ref().is_err_and(|error| window_expired && error.is_temporary() && error.is_safe_to_repeat())
            {
                // Only an earlier attempt of this call can have used the key.
                return result.map(|appended| Appended { deduped: false, ..appended });
            }
        }
    }

    /// Sends an append with options. If they make it idempotent, it is resent until its outcome is known or `deadline`
    /// passes. `earlier` is the effect of earlier calls that have sent this append.
    pub(super) async fn append_with_options(
        &self,
        options: &AppendOptions,
        batch: &Bytes,
        records: usize,
        deadline: Instant,
        earlier: WriteEffect,
    ) -> Result<Appended, ClientError> {
        let frame = |id: u64, timeout_ms: u32, _| {
            let append =
                Append { timeout_ms, hops: 0, on_behalf_of: self.producer_scope.claim().into(), batch: batch.clone() };
            Request::OnTerms(append, Box::new(options.clone())).encode(id)
        };
        let mut retries = match options.once {
            Some(_) => Retries::idempotent(deadline).expecting(Expectation::Repeatable),
            None => Retries::once(deadline),
        };
        retries.effect.raise(earlier);
        match self.retry(&mut retries, frame).await.map_err(|error| classify_error(error, options, retries.effect))? {
            // Do not check the record count of a deduplicated response. Such a response describes the first append with
            // this idempotency key, which may have had a different number of records if it has no fingerprint.
            Response::Appended(appended) if appended.deduped || matches_record_count(&appended, records) => {
                Ok(appended)
            }
            _ => Err(unexpected("append")),
        }
    }
}

/// Returns `true` if the append might succeed without an idempotency key: either some agents do not support keys yet,
/// or the log has no capacity for another one.
fn should_retry_without_key(error: &ClientError) -> bool {
    matches!(error, ClientError::Failed(Failure { code: Code::Refused, effect: Effect::NotApplied, .. }))
}

/// Generates a random, short-lived idempotency key.
fn generate_key() -> Result<Idempotency, ClientError> {
    let mut random = [0; 16];
    getrandom::fill(&mut random)
        .map_err(|e| ClientError::Invalid { why: format!("the system random number generator failed: {e}") })?;
    Ok(Idempotency::Id { id: hex::encode(random), is_brief: true })
}

/// Converts an append failure into the error for the caller. `of_attempts` is the effect of all attempts.
fn classify_error(error: ClientError, options: &AppendOptions, of_attempts: WriteEffect) -> ClientError {
    let is_producer = matches!(options.once, Some(Idempotency::Producer { .. }));
    match error {
        // This append also commits a consumer's position, and that consumer now has a new owner. No earlier attempt was
        // committed either. The leader checks for a duplicate before it checks the consumer's owner, so it would have
        // acknowledged a committed append instead of refusing it.
        ClientError::Failed(Failure { code: Code::Refused, what, effect, .. }) if options.commit.is_some() => {
            ClientError::Fenced { what, effect }
        }
        ClientError::Failed(Failure { code: Code::Conflict, what, effect, .. })
            if is_producer && (options.expect.is_empty() || effect == Effect::Unknown) =>
        {
            ClientError::Fenced { what, effect }.after(of_attempts)
        }
        ClientError::Failed(Failure { code: Code::NotFound, what, effect, .. }) if is_producer => {
            ClientError::Expired { what, effect }.after(of_attempts)
        }
        // The leader checks for a duplicate before it checks the preconditions, so it would have recognised an earlier
        // attempt that was committed. The conflict was therefore caused by another write.
        ClientError::Failed(Failure { code: Code::Conflict, what, .. }) => ClientError::Conflict { what },
        error @ (ClientError::Invalid { .. } | ClientError::Failed(Failure { code: Code::Invalid, .. })) => error,
        error if of_attempts.is_possible() && error.effect() != Effect::Unknown => {
            ClientError::Unknown { why: error.what() }
        }
        error => error,
    }
}
