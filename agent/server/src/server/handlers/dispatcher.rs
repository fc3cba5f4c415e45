//! The task that runs handlers for events, and turns their output into query responses.

use super::call::{HandlerCall, LocalAgent};
use super::coalesce::Coalescer;
use super::queue::{Queue, Ticket};
use super::reported::ReportedSet;
use super::run::{self, Outcome};
use crate::config::Handler;
use crate::server::lifecycle::shutdown::stopped;
use quorate_node::node::{Input, QueryId, QueryResponse};
use quorate_protocol::api::Member;
use quorate_protocol::duration::DURATION_MAX;
use quorate_protocol::events::{Event, EventMember, MemberChange, QueryEvent};
use quorate_protocol::log;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Maximum number of queued events per command. Events from the log are exempt, because they arrive one at a time. So
/// are changes of members and services, whose loss would leave a script's list wrong for good. While this many of those
/// are pending, further ones are merged into one batch.
const QUEUED_MAX: usize = 1024;
/// Minimum interval between warnings about the dropped events of one command.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

pub(super) enum Message {
    Event(Event),
    Durable(Event, oneshot::Sender<()>),
    Query(QueryId, QueryEvent, mpsc::UnboundedSender<Input>),
    NodeStarted,
    NodeSettled(Vec<Member>),
    Leave,
    Stop,
}

/// A queued invocation of one handler.
struct Job {
    /// The event's key in [`Dispatcher::pending`].
    event: u64,
    handler: Arc<Handler>,
    call: Arc<HandlerCall>,
    me: Arc<LocalAgent>,
}

/// An event whose handlers have not all finished.
struct Pending {
    jobs_left: usize,
    waiter: Waiter,
}

enum Waiter {
    /// An event that does not come from the log. The event may report that a member or service is gone. That member or
    /// service stays in `reported.json` (the items reported to handlers as present) until the handlers have finished,
    /// so that a restarted agent can report the departure again.
    Reported(Arc<HandlerCall>),
    Durable(oneshot::Sender<()>),
    Query {
        id: QueryId,
        node: mpsc::UnboundedSender<Input>,
        deadline: Instant,
        best: Option<Outcome>,
    },
}

/// Counts the events dropped for one command, and rate-limits the warning about them.
#[derive(Default)]
struct Dropped {
    count: u64,
    warned: Option<Instant>,
}

pub(super) struct Dispatcher {
    me: Arc<LocalAgent>,
    /// This agent's own member record, used for its leave event.
    member: Option<EventMember>,
    handlers: Vec<Arc<Handler>>,
    coalescer: Coalescer,
    reported: ReportedSet,
    queue: Queue<Job>,
    running: JoinSet<(Ticket, u64, Outcome)>,
    pending: BTreeMap<u64, Pending>,
    next_event: u64,
    /// The number of pending events that report changes of members or services.
    pending_list_changes: usize,
    dropped: BTreeMap<String, Dropped>,
    cancel: watch::Sender<bool>,
    /// The deadline for the remaining handlers. Set once the agent has left the cluster.
    leave_deadline: Option<Instant>,
}

impl Dispatcher {
    pub(super) fn new(me: LocalAgent, data: &Path) -> Self {
        Self {
            me: Arc::new(me),
            member: None,
            handlers: Vec::new(),
            coalescer: Coalescer::default(),
            reported: ReportedSet::load(data),
            queue: Queue::new(),
            running: JoinSet::new(),
            pending: BTreeMap::new(),
            next_event: 0,
            pending_list_changes: 0,
            dropped: BTreeMap::new(),
            cancel: watch::Sender::new(false),
            leave_deadline: None,
        }
    }

    pub(super) async fn run(
        mut self,
        mut messages: mpsc::UnboundedReceiver<Message>,
        mut handlers: watch::Receiver<Vec<Handler>>,
        mut stop: watch::Receiver<bool>,
    ) {
        self.configure(&handlers.borrow_and_update());
        while self.leave_deadline.is_none() || !self.queue.is_idle() {
            tokio::select! {
                biased;
                () = stopped(&mut stop) => break,
                () = sleep_until_deadline(self.leave_deadline) => break,
                Ok(()) = handlers.changed() => self.configure(&handlers.borrow_and_update()),
                Some(Ok((ticket, event, outcome))) = self.running.join_next() => {
                    if outcome.is_interrupted {
                        break;
                    }
                    self.queue.finish(&ticket);
                    self.finish(event, Some(outcome).filter(|outcome| !outcome.is_silent_catch_all));
                }
                () = sleep_until_deadline(self.coalescer.due()) => self.flush(Instant::now()),
                message = messages.recv() => match message {
                    Some(Message::Event(event)) => self.handle_event(event),
                    Some(Message::Durable(event, done)) => self.enqueue(&Arc::new(HandlerCall::Event(event)), Waiter::Durable(done), |_| true),
                    Some(Message::Query(id, query, node)) => {
                        let deadline = Instant::now() + Duration::from_millis(query.timeout_ms.into());
                        let waiter = Waiter::Query { id, node, deadline, best: None };
                        self.enqueue(&Arc::new(HandlerCall::Event(Event::Query(query))), waiter, |_| true);
                    }
                    Some(Message::NodeStarted) => self.reported.await_confirmation(),
                    Some(Message::NodeSettled(members)) => {
                        for departure in self.reported.take_unconfirmed(&members) {
                            self.coalescer.push_inherited(Instant::now(), departure);
                        }
                    }
                    Some(Message::Leave) => self.leave(),
                    Some(Message::Stop) | None => break,
                },
            }
            self.reported.save(&self.handlers);
            self.start_ready();
            self.coalescer.holds_lists = self.pending_list_changes >= QUEUED_MAX;
        }
        self.shut_down().await;
    }

    /// Replaces the handlers. Invocations that are queued or running are not affected. A new handler first gets the
    /// present members and the healthy services, as at a start.
    fn configure(&mut self, handlers: &[Handler]) {
        let added = handlers.iter().filter(|handler| !self.handlers.iter().any(|known| **known == **handler));
        for warning in added.flat_map(Handler::warnings) {
            log::warn!("{warning}");
        }
        let previous = std::mem::replace(&mut self.handlers, handlers.iter().cloned().map(Arc::new).collect());
        self.dropped.retain(|command, _| handlers.iter().any(|handler| handler.command == *command));
        let is_new = |new: &Handler| !previous.iter().any(|old| old.command == new.command && old.on == new.on);
        for call in self.coalescer.members.current().into_iter().chain(self.coalescer.services.current()) {
            self.report(call, is_new);
        }
    }

    /// Processes an event. Events are tracked even if there are no handlers, because a configuration reload may add a
    /// handler.
    fn handle_event(&mut self, event: Event) {
        if let Event::Member { change: MemberChange::Joined | MemberChange::Updated, member } = &event
            && member.name == self.me.name
            && self.member.as_ref().is_none_or(|me| me.id == member.id)
        {
            Arc::make_mut(&mut self.me).tags.clone_from(&member.tags);
            self.member = Some(member.clone());
        }
        let now = Instant::now();
        for departure in self.reported.confirm(&event) {
            self.coalescer.push_inherited(now, departure);
        }
        if let Some(call) = self.coalescer.push(now, event) {
            self.report(call, |_| true);
        }
    }

    fn flush(&mut self, now: Instant) {
        self.coalescer.flush_due(now).into_iter().for_each(|call| self.report(call, |_| true));
    }

    /// Queues the calls of all open batches.
    fn flush_all(&mut self) {
        self.coalescer.holds_lists = false;
        while let Some(due) = self.coalescer.due() {
            self.flush(due);
        }
    }

    fn report(&mut self, call: HandlerCall, is_for: impl Fn(&Handler) -> bool) {
        let call = Arc::new(call);
        self.reported.add_arrivals(&call);
        self.pending_list_changes += usize::from(call.changes_list());
        self.enqueue(&call, Waiter::Reported(Arc::clone(&call)), is_for);
    }

    fn leave(&mut self) {
        self.reported.delete();
        if let Some(member) = self.member.clone() {
            self.handle_event(Event::Member { change: MemberChange::Left, member });
        }
        self.flush_all();
        // Allow enough time for the invocation in progress to finish, and for each handler to run once more.
        let timeouts = self.handlers.iter().map(|handler| handler.timeout.min(DURATION_MAX));
        self.leave_deadline = Some(Instant::now() + timeouts.clone().max().unwrap_or_default() + timeouts.sum());
    }

    /// Queues `call` for the handlers that subscribe to it and that `is_for` selects.
    fn enqueue(&mut self, call: &Arc<HandlerCall>, waiter: Waiter, is_for: impl Fn(&Handler) -> bool) {
        let event = self.next_event;
        self.next_event += 1;
        // Start the count at one, so that the event stays pending until all its jobs are queued.
        let mut pending = Pending { jobs_left: 1, waiter };
        let mut refusal = None;
        let may_drop = !call.changes_list() && !matches!(pending.waiter, Waiter::Durable(_));
        for handler in self.handlers.iter().filter(|handler| is_for(handler)) {
            let Some(call) = call.for_handler(handler) else { continue };
            if may_drop && self.queue.len_of(&handler.command) >= QUEUED_MAX {
                self.dropped.entry(handler.command.clone()).or_default().add(handler, &call);
                refusal = Some(Outcome::failed(format!("{QUEUED_MAX} events are waiting for the handler")));
                continue;
            }
            let is_serial = call.is_serial() && !handler.parallel;
            let job = Job { event, handler: Arc::clone(handler), call, me: Arc::clone(&self.me) };
            self.queue.push(&handler.command, is_serial, job);
            pending.jobs_left += 1;
        }
        self.pending.insert(event, pending);
        self.finish(event, refusal);
    }

    fn start_ready(&mut self) {
        while let Some((ticket, Job { event, handler, call, me })) = self.queue.pop() {
            if let Some(Pending { waiter: Waiter::Query { deadline, .. }, .. }) = self.pending.get(&event)
                && *deadline <= Instant::now()
            {
                log::debug!("the handler {} is not run for {}, which has expired", handler.shown(), call.title());
                self.queue.finish(&ticket);
                self.finish(event, Some(Outcome::failed("the query expired before the handler could run".into())));
                continue;
            }
            let cancel = self.cancel.subscribe();
            self.running.spawn(async move { (ticket, event, run::run(&handler, &call, &me, cancel).await) });
        }
    }

    /// Records that one job of `event` has finished, and completes the event after the last one.
    fn finish(&mut self, event: u64, outcome: Option<Outcome>) {
        let Some(pending) = self.pending.get_mut(&event) else { return };
        pending.jobs_left -= 1;
        if let Waiter::Query { id, node, best, .. } = &mut pending.waiter {
            let was_answered = best.as_ref().is_some_and(Outcome::is_answer);
            *best = Outcome::better(best.take(), outcome);
            if !was_answered && (pending.jobs_left == 0 || best.as_ref().is_some_and(Outcome::is_answer)) {
                let _ = node.send(query_response(*id, best.clone()));
            }
        }
        if pending.jobs_left > 0 {
            return;
        }
        match self.pending.remove(&event).map(|pending| pending.waiter) {
            Some(Waiter::Reported(call)) => {
                self.pending_list_changes -= usize::from(call.changes_list());
                self.reported.remove_departures(&call, &self.coalescer);
            }
            Some(Waiter::Durable(done)) => drop(done.send(())),
            Some(Waiter::Query { .. }) | None => {}
        }
    }

    /// Terminates the running handlers, and logs the events that no handler will see.
    async fn shut_down(mut self) {
        self.cancel.send_replace(true);
        while let Some(joined) = self.running.join_next().await {
            if let Ok((_, event, outcome)) = joined
                && !outcome.is_interrupted
            {
                self.finish(event, Some(outcome).filter(|outcome| !outcome.is_silent_catch_all));
            }
        }
        self.flush_all();
        self.reported.save(&self.handlers);
        let mut missed: BTreeMap<String, usize> = BTreeMap::new();
        for job in self.queue.waiting().filter(|job| job.call.is_lost_on_shutdown()) {
            *missed.entry(job.call.kind().to_owned()).or_default() += 1;
        }
        if !missed.is_empty() {
            let kinds: Vec<String> = missed.iter().map(|(kind, count)| format!("{count} for {kind}")).collect();
            log::warn!("the agent is stopping, so queued handler runs are dropped: {}", kinds.join(", "));
        }
    }
}

impl Dropped {
    fn add(&mut self, handler: &Handler, call: &HandlerCall) {
        self.count += 1;
        if self.warned.is_none_or(|warned| warned.elapsed() >= WARNING_INTERVAL) {
            self.warned = Some(Instant::now());
            let (name, count, last) = (handler.shown(), self.count, call.title());
            log::warn!(
                "the handler {name} is too slow: {QUEUED_MAX} events wait for it, and {count} were dropped, {last} last"
            );
        }
    }
}

fn query_response(id: QueryId, outcome: Option<Outcome>) -> Input {
    let response = match outcome {
        Some(Outcome { output, error, is_truncated, .. }) if error.is_some() || is_truncated => {
            QueryResponse::Partial { output, error, is_truncated }
        }
        outcome => QueryResponse::Complete(outcome.map(|outcome| outcome.output)),
    };
    Input::QueryAnswered { id, response }
}

async fn sleep_until_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
