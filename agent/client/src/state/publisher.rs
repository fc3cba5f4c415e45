//! Decides when a replica publishes its events.
//!
//! Every append of events requires their numbers in the stream, so each is published once even if all replicas try. To
//! avoid futile appends, a replica that loses such a race waits, and tries again only when no events have appeared for a
//! while.

use super::encoding::Streams;
use super::outbox::Outbox;
use super::task::{Task, finished};
use crate::client::{Client, ClientError, Code, Conflict, Expect, backoff};
use quorate_protocol::api::MachineInfo;
use quorate_protocol::log;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long the active publisher collects events. Each append of events takes a log entry, which delays commands.
const LINGER: Duration = Duration::from_millis(10);
/// How long the others wait for it, at least. Each adds up to the same again, so that they do not all try at once.
const TAKEOVER_DELAY: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Active,
    Standby,
    ReadOnly,
    /// The client's certificate does not allow appends.
    Denied,
}

/// The publishing side of a replica.
#[derive(Debug)]
pub(super) struct Publisher {
    role: Role,
    takeover_delay: Duration,
    /// The client's count of identity changes when the replica last left [`Role::Denied`].
    identity_changes: usize,
    /// The number after the last event that this replica has published.
    own_end: u64,
    /// The number after the last event that is known to be published.
    published_end: u64,
    due: Option<Instant>,
    /// The append in flight. It returns the number after its last event.
    append: Option<Task<Result<u64, ClientError>>>,
}

impl Publisher {
    pub(super) fn new(is_read_only: bool, random: u64) -> Self {
        Self {
            role: if is_read_only { Role::ReadOnly } else { Role::Active },
            takeover_delay: TAKEOVER_DELAY + TAKEOVER_DELAY * (random % 1000) as u32 / 1000,
            identity_changes: 0,
            own_end: 0,
            published_end: 0,
            due: None,
            append: None,
        }
    }

    pub(super) fn is_unable(&self) -> bool {
        matches!(self.role, Role::ReadOnly | Role::Denied)
    }

    /// Stops publishing if `error` shows that the certificate does not allow appends.
    pub(super) fn check_permission(&mut self, error: &ClientError) {
        if matches!(error, ClientError::Failed(failure) if failure.code == Code::NotAuthorised) {
            (self.role, self.due) = (Role::Denied, None);
        }
    }

    /// Tries to publish again if the client has a new certificate. A replica that has dropped unpublished events from
    /// its outbox waits until another one has published them, because its snapshots would lack them.
    pub(super) fn check_identity(&mut self, client: &Client, first_in_outbox: u64) {
        let changes = client.identity_changes();
        if self.role == Role::Denied && changes != self.identity_changes && first_in_outbox <= self.published_end {
            (self.role, self.identity_changes) = (Role::Standby, changes);
        }
    }

    /// Returns the number after the last event that is known to be published.
    pub(super) fn published_end(&self) -> u64 {
        self.published_end
    }

    /// Records that the events before the number `end` are published.
    pub(super) fn observe(&mut self, end: u64) {
        self.published_end = self.published_end.max(end);
    }

    /// Records that the replica has just read published events up to the number `end`.
    pub(super) fn confirm(&mut self, end: u64) {
        self.observe(end);
        if self.role == Role::Standby {
            self.due = None;
        }
    }

    /// Returns the number of the next event to publish. A replica must have compared all earlier ones.
    fn next(&self, outbox: &Outbox) -> Option<u64> {
        let next = outbox.first().max(self.own_end);
        (!self.is_unable() && self.append.is_none() && (self.published_end..outbox.end()).contains(&next))
            .then_some(next)
    }

    /// Sets the timer, or starts an append if it has expired.
    pub(super) fn schedule(&mut self, client: &Client, info: &MachineInfo, outbox: &Outbox) {
        let Some(number) = self.next(outbox) else { return self.due = None };
        let now = Instant::now();
        let delay = match self.role {
            Role::Active if outbox.is_full() => Duration::ZERO,
            Role::Active => LINGER,
            Role::Standby | Role::ReadOnly | Role::Denied => self.takeover_delay,
        };
        if *self.due.get_or_insert(now + delay) > now {
            return;
        }
        let (client, stream) = (client.clone(), Streams::of(&info.name).events);
        let records = outbox.records(number, &stream);
        let expect = vec![Expect::Machine { name: info.name.clone(), id: info.id }, Expect::NextIn { stream, number }];
        self.due = None;
        self.append = Some(Task::spawn(async move {
            let result = client.append_unkeyed(&records, expect).await;
            if result.as_ref().is_err_and(|error| error.conflict().is_none()) {
                backoff::pause().await;
            }
            result.map(|_| number + records.len() as u64)
        }));
    }

    /// Waits until [`schedule`](Self::schedule) has something to do. Cancel safe.
    pub(super) async fn changed(&mut self) {
        if let Some(due) = self.due {
            return sleep_until(due).await;
        }
        match finished(&mut self.append).await {
            Ok(end) => {
                (self.role, self.own_end) = (Role::Active, end);
                self.observe(end);
            }
            Err(error) => match error.conflict() {
                Some(Conflict::NextIn { current, .. }) => {
                    self.role = Role::Standby;
                    self.observe(current);
                }
                _ => {
                    log::debug!(%error, "a replica cannot publish its events");
                    self.check_permission(&error);
                }
            },
        }
    }
}
