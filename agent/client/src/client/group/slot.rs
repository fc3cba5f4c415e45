//! The state of one shard that a worker shares with its background task, including the open consumer.

use crate::client::Client;
use crate::client::closing::CloseGuard;
use crate::client::consumer::Consumer;
use crate::client::error::ClientError;
use crate::client::item::Item;
use quorate_protocol::api::{Directive, Reason};
use quorate_protocol::log;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// How long a shard that should be released returns no records. If the program has not marked the returned ones as done
/// by then, it gets more, because it may be waiting for them. The shard is never released with records in progress.
const WITHHOLD_FOR: Duration = Duration::from_secs(5);

/// One shard of a worker.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) client: Client,
    state: watch::Sender<State>,
    /// Wakes the worker while it waits for records.
    wake: Arc<Notify>,
}

#[derive(Debug)]
pub(super) struct State {
    /// The open consumer, unless it is borrowed or being closed.
    consumer: Option<Consumer>,
    /// The fencing token, from the opening of the consumer until it is closed.
    pub(super) token: Option<u64>,
    /// The leader's last directive.
    pub(super) directive: Directive,
    withheld_until: Instant,
    /// The consumer is not opened before this time.
    paused_until: Instant,
    /// Whether the consumer is closed even if returned records are not done.
    must_close: bool,
    /// Whether the worker has stopped taking part in this shard.
    pub(super) is_leaving: bool,
    /// Whether the end that `until_end` sets is reached.
    is_finished: bool,
    /// Whether the worker has skipped this shard for a reason that passes with time, and must be woken to try again.
    needs_wake: bool,
    /// Whether a full disk has refused a request since the consumer was last opened.
    lacks_space: bool,
    /// The first such refusal, until the program has taken it.
    no_space: Option<ClientError>,
    /// The error that ended the background task.
    failure: Option<ClientError>,
    /// Makes `Client::close` wait for the background task of a dropped worker.
    close_guard: Option<CloseGuard>,
}

/// The result of polling one shard for records.
#[expect(clippy::large_enum_variant, reason = "it is never stored, and a box would cost an allocation for each poll")]
pub(super) enum Polled {
    /// The consumer has a record in its buffer.
    Ready(BorrowedConsumer),
    Pending,
    Finished,
    Failed(ClientError),
}

impl State {
    pub(super) fn should_open(&self) -> bool {
        self.directive == Directive::Yours && self.paused_until <= Instant::now()
    }

    fn is_releasing(&self) -> bool {
        self.must_close || self.is_leaving || self.directive == Directive::Release
    }

    fn should_close(&self) -> bool {
        self.consumer.as_ref().is_some_and(|consumer| {
            self.must_close || consumer.check_lease().is_err() || self.is_releasing() && consumer.is_all_done()
        })
    }

    /// Returns whether the consumer is open and has returned `item`, or was opened behind it.
    fn has_passed(&self, item: &Item) -> bool {
        self.consumer.as_ref().is_some_and(|consumer| item.offset < consumer.position())
    }

    fn finish(&mut self) {
        // Leaving lets a worker with a later end, or with none, take the shard.
        (self.is_finished, self.is_leaving) = (true, true);
    }

    fn poll(&mut self, slot: &Arc<Slot>, context: &mut Context<'_>) -> Polled {
        if let Some(failure) = &self.failure {
            return Polled::Failed(failure.clone());
        }
        if self.is_finished {
            return Polled::Finished;
        }
        let Some(consumer) = self.consumer.as_mut().filter(|_| !self.must_close && !self.is_leaving) else {
            return Polled::Pending;
        };
        let now = Instant::now();
        let is_withheld = self.directive == Directive::Release && (now < self.withheld_until || consumer.is_all_done());
        // After a long pause of this process, another worker may be ahead of the buffered records.
        if is_withheld || !consumer.is_lease_certain() {
            self.needs_wake = true;
            return Polled::Pending;
        }
        match consumer.poll_fill(context) {
            Poll::Pending => Polled::Pending,
            Poll::Ready(Ok(())) if consumer.has_buffered() => {
                self.withheld_until = now + WITHHOLD_FOR;
                Polled::Ready(BorrowedConsumer { consumer: self.consumer.take(), slot: Arc::clone(slot) })
            }
            Poll::Ready(Ok(())) => {
                self.finish();
                Polled::Finished
            }
            // If the cause is the deletion of the topic, the next heartbeat reports that.
            Poll::Ready(Err(error))
                if error.is_temporary()
                    || matches!(error, ClientError::Fenced { .. } | ClientError::Expired { .. }) =>
            {
                self.must_close = true;
                Polled::Pending
            }
            Poll::Ready(Err(error)) => Polled::Failed(error),
        }
    }
}

impl Slot {
    pub(super) fn new(client: Client, wake: Arc<Notify>) -> Self {
        let now = Instant::now();
        let state = State {
            consumer: None,
            token: None,
            directive: Directive::Wait,
            withheld_until: now,
            paused_until: now,
            must_close: false,
            is_leaving: false,
            is_finished: false,
            needs_wake: false,
            lacks_space: false,
            no_space: None,
            failure: None,
            close_guard: None,
        };
        Self { client, state: watch::Sender::new(state), wake }
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.state.borrow())
    }

    /// Waits for `condition`. It is evaluated at least after each heartbeat.
    pub(super) async fn wait_for(&self, condition: impl FnMut(&State) -> bool) {
        // Waiting cannot fail, because the sender lives as long as `self`.
        let _ = self.state.subscribe().wait_for(condition).await;
    }

    /// Changes the state for each record, so it wakes the background task only if that has the consumer to close.
    fn update(&self, change: impl FnOnce(&mut State)) {
        self.state.send_if_modified(|state| {
            change(state);
            state.is_releasing()
        });
    }

    // Called by the worker.

    pub(super) fn poll(self: &Arc<Self>, context: &mut Context<'_>) -> Polled {
        let mut polled = Polled::Pending;
        self.update(|state| polled = state.poll(self, context));
        polled
    }

    pub(super) fn done(&self, item: &Item) {
        self.update(|state| {
            if let Some(consumer) = state.consumer.as_ref().filter(|_| state.has_passed(item)) {
                consumer.done(item);
            }
        });
    }

    /// Borrows the consumer, if it can commit `item`. Waits for a close that is in progress.
    pub(super) async fn borrow_for(self: &Arc<Self>, item: &Item) -> Option<BorrowedConsumer> {
        self.wait_for(|state| state.consumer.is_some() || state.token.is_none()).await;
        let mut consumer = None;
        self.update(|state| consumer = if state.has_passed(item) { state.consumer.take() } else { None });
        consumer.is_some().then(|| BorrowedConsumer { consumer, slot: Arc::clone(self) })
    }

    pub(super) fn pause(&self, until: Instant) {
        self.state.send_modify(|state| (state.paused_until, state.must_close) = (until, true));
    }

    /// Leaves the group. The consumer is closed once the returned records are done.
    pub(super) fn leave(&self) {
        self.state.send_modify(|state| state.is_leaving = true);
    }

    /// Leaves the group, and closes the consumer without waiting for the returned records.
    pub(super) fn close(&self) {
        let guard = self.client.shared.closing.guard();
        self.state.send_modify(|state| {
            (state.is_leaving, state.must_close, state.close_guard) = (true, true, Some(guard));
        });
    }

    /// Leaves the group, and counts the shard as read to its end.
    pub(super) fn finish(&self) {
        self.state.send_modify(State::finish);
        self.wake.notify_one();
    }

    /// Returns the refusal of a full disk, once for each time that the worker begins to wait for space.
    pub(super) fn take_no_space(&self) -> Option<ClientError> {
        let mut refusal = None;
        self.update(|state| refusal = state.no_space.take());
        refusal
    }

    // Called by the background task.

    /// Records an error that the task outlasts. Only an operator can end the wait for a full disk, so that is reported.
    pub(super) fn retries_after(&self, error: ClientError) {
        if error.is_no_space() && !self.read(|state| state.lacks_space) {
            log::warn!(shard = self.client.shard_number(), "the worker waits for disk space: {error}");
            self.update(|state| (state.lacks_space, state.no_space) = (true, Some(error)));
        }
    }

    pub(super) fn direct(&self, directive: Directive) {
        self.state.send_modify(|state| {
            if directive == Directive::Release && state.directive != directive {
                state.withheld_until = Instant::now() + WITHHOLD_FOR;
            }
            state.directive = directive;
            if std::mem::take(&mut state.needs_wake) {
                self.wake.notify_one();
            }
        });
    }

    pub(super) fn opened(&self, consumer: Consumer) {
        self.state.send_modify(|state| {
            (state.lacks_space, state.no_space) = (false, None);
            state.must_close = state.paused_until > Instant::now();
            (state.token, state.consumer) = (Some(consumer.token()), Some(consumer));
        });
        self.wake.notify_one();
    }

    /// Waits until the consumer should be closed, and takes it.
    pub(super) async fn take_for_close(&self) -> Consumer {
        loop {
            self.wait_for(State::should_close).await;
            let mut taken = None;
            self.state.send_if_modified(|state| {
                taken = if state.should_close() { state.consumer.take() } else { None };
                false
            });
            if let Some(consumer) = taken {
                return consumer;
            }
        }
    }

    /// Records that no consumer is open. Only a new directive opens one again.
    pub(super) fn closed(&self) {
        self.state.send_modify(|state| (state.token, state.directive) = (None, Directive::Wait));
    }

    pub(super) fn fail(&self, mut error: ClientError) {
        // The agent names whichever shard the client first found deleted. A recovery has the same code.
        if let (ClientError::Failed(failure), Some(route)) = (&mut error, self.client.shared.route())
            && route.routes.deleted.get().is_some()
            && Reason::ShardRecovered.details(failure).is_none()
        {
            failure.what = format!("the topic {} was deleted", route.routes.topic().name);
        }
        self.state.send_modify(|state| {
            state.failure.get_or_insert(error);
            state.is_leaving = true;
        });
        self.wake.notify_one();
    }
}

/// Exclusive access to the consumer of one shard. The shard is not released while this exists.
#[derive(Debug)]
pub struct BorrowedConsumer {
    /// `None` only during the drop.
    consumer: Option<Consumer>,
    slot: Arc<Slot>,
}

impl Deref for BorrowedConsumer {
    type Target = Consumer;

    fn deref(&self) -> &Consumer {
        self.consumer.as_ref().unwrap_or_else(|| unreachable!("only the drop takes the consumer"))
    }
}

impl DerefMut for BorrowedConsumer {
    fn deref_mut(&mut self) -> &mut Consumer {
        self.consumer.as_mut().unwrap_or_else(|| unreachable!("only the drop takes the consumer"))
    }
}

impl Drop for BorrowedConsumer {
    fn drop(&mut self) {
        self.slot.update(|state| state.consumer = self.consumer.take());
    }
}
