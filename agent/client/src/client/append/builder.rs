//! A builder for an append with an idempotency key, preconditions or a custom timeout.

use crate::client::Client;
use crate::client::error::ClientError;
use quorate_protocol::api::{AppendOptions, Appended, Expect, Idempotency};
use quorate_protocol::record::Record;
use std::time::Duration;

/// A builder for an append, created by [`Client::append_builder`].
#[derive(Clone, Debug)]
#[must_use = "nothing is appended until `send` is awaited"]
pub struct AppendBuilder<'a> {
    client: &'a Client,
    records: &'a [Record],
    options: AppendOptions,
    timeout: Duration,
}

impl Client {
    /// Returns a builder for an atomic append of `records`.
    ///
    /// ```no_run
    /// # mod quorate { pub use {quorate_client::client, quorate_protocol::record}; }
    /// # async fn example(client: quorate::client::Client) -> Result<(), quorate::client::ClientError> {
    /// use quorate::client::Expect;
    /// use quorate::record::Record;
    ///
    /// let records = [Record { stream: "order/7".into(), ..Record::of("created") }];
    /// let is_new = Expect::NextIn { stream: "order/7".into(), number: 1 };
    /// client.append_builder(&records).id("create-order-7").expect(is_new).send().await?;
    /// # Ok(()) }
    /// ```
    pub fn append_builder<'a>(&'a self, records: &'a [Record]) -> AppendBuilder<'a> {
        AppendBuilder { client: self, records, options: AppendOptions::default(), timeout: self.timeout }
    }
}

impl AppendBuilder<'_> {
    /// Sets the idempotency key, as in [`Client::append_once`].
    ///
    /// The key is checked before the preconditions. A retry of a committed append therefore returns the original
    /// offsets, even if the preconditions no longer hold because of that first append.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.options.once = Some(Idempotency::Id { id: id.into(), is_brief: false });
        self
    }

    /// Adds a precondition. All preconditions must hold when the records are assigned their offsets.
    pub fn expect(mut self, condition: Expect) -> Self {
        self.options.expect.push(condition);
        self
    }

    /// Overrides the client's timeout for this append.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sends the append and waits until it is committed.
    ///
    /// # Errors
    /// Returns [`ClientError::Conflict`] if a precondition fails; [`ClientError::conflict`] gives the current value.
    /// With an [`id`](Self::id), returns [`ClientError::Unknown`] only if the cluster stays unavailable until the
    /// timeout.
    ///
    /// # Cancel safety
    /// If the future is dropped, the append may still be committed. With an [`id`](Self::id), it is safe to send it
    /// again.
    pub async fn send(self) -> Result<Appended, ClientError> {
        self.client.append_on_within(self.options, self.records, self.timeout).await
    }
}
