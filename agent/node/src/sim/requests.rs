//! Sends client requests to agents and handles the responses.
//!
//! Each request must have exactly one outcome, by its deadline. The invariant checker sees all outcomes.

use super::client::{Operation, OperationKind, OperationOutcome, TICK_US};
use super::event::{Event, ProcessEvent};
use super::invariant::Invariant;
use super::logs::LogName;
use super::plan::{MS, SECOND, letter};
use super::script::{Asked, Call};
use super::world::World;
use crate::node::{Input, Reply, Request, RequestBody};
use quorate_protocol::api::{AutopilotResponse, AutopilotState, Code, Effect, Failure, ResponseKind, Status};
use quorate_raft::Mono;

/// The delay before a client retries at another agent.
const RETRY_US: u64 = 20 * MS;

impl World {
    /// Sends a request to an agent. Returns the operation's index, or `None` if the agent is down.
    pub(super) fn send_request(
        &mut self,
        client: Option<usize>,
        machine: usize,
        kind: OperationKind,
        timeout_us: u64,
    ) -> Option<usize> {
        self.send_sized_request(client, machine, kind, timeout_us, 0)
    }

    /// Sends a request whose records are padded to `bytes`. Returns the operation's index, or `None` if the agent is
    /// down.
    pub(super) fn send_sized_request(
        &mut self,
        client: Option<usize>,
        machine: usize,
        kind: OperationKind,
        timeout_us: u64,
        bytes: usize,
    ) -> Option<usize> {
        self.send_body(client, machine, kind, timeout_us, kind.to_request(timeout_us, bytes))
    }

    /// Sends a request that the caller has built. Returns the operation's index, or `None` if the agent is down.
    pub(super) fn send_body(
        &mut self,
        client: Option<usize>,
        machine: usize,
        kind: OperationKind,
        timeout_us: u64,
        what: RequestBody,
    ) -> Option<usize> {
        let number = self.send_body_to_log(machine, LogName::Main, kind, timeout_us, what)?;
        self.operations[number].client = client;
        Some(number)
    }

    /// Sends a request to an agent's replica of `log`. Returns the operation's index, or `None` if the agent is down.
    pub(super) fn send_to_log(
        &mut self,
        machine: usize,
        log: LogName,
        kind: OperationKind,
        timeout_us: u64,
    ) -> Option<usize> {
        self.send_body_to_log(machine, log, kind, timeout_us, kind.to_request(timeout_us, 0))
    }

    pub(super) fn send_body_to_log(
        &mut self,
        machine: usize,
        log: LogName,
        kind: OperationKind,
        timeout_us: u64,
        what: RequestBody,
    ) -> Option<usize> {
        let input =
            |id, deadline| Input::Request(log.log_ref(), Request { id, who: "client sim".into(), deadline, what });
        self.send_input(machine, log, kind, timeout_us, input)
    }

    /// Sends the input that `request` builds from an id and a deadline, and expects one response to it.
    pub(super) fn send_input(
        &mut self,
        machine: usize,
        log: LogName,
        kind: OperationKind,
        timeout_us: u64,
        request: impl FnOnce(u64, Mono) -> Input,
    ) -> Option<usize> {
        let at = self.at;
        let acked_before = self.checker_of(log).map_or(0, |checker| checker.acked_next());
        self.check_log(log, |checker, _| checker.on_request(kind));
        let process = self.machines[machine].process.as_mut()?;
        process.next_request += 1;
        let id = process.next_request;
        let (run_id, deadline) = (process.run_id, process.clock.read(at + timeout_us));
        process.requests.insert(id, self.operations.len());
        let operation = Operation {
            client: None,
            machine,
            log,
            kind,
            deadline,
            acked_before,
            retry: None,
            may_be_committed: false,
            outcome: None,
        };
        self.operations.push(operation);
        self.log(format_args!("{} is asked: {kind:?}", log.on(machine)));
        let number = self.operations.len() - 1;
        self.push_to(at, machine, run_id, ProcessEvent::Input(request(id, deadline)));
        Some(number)
    }

    /// Handles an agent's response, and reports a violation if the request was already answered.
    pub(super) fn on_response(&mut self, machine: usize, request: u64, outcome: OperationOutcome) {
        let process = self.machines[machine].process.as_mut();
        let Some(operation) = process.and_then(|p| p.requests.remove(&request)) else {
            return self.checker.report_violation(
                Invariant::OneAnswer,
                format!("{} answered request {request} twice", letter(machine)),
            );
        };
        self.finish_operation(operation, outcome);
    }

    pub(super) fn finish_operation(&mut self, number: usize, outcome: OperationOutcome) {
        let operation = &self.operations[number];
        let (kind, machine, client) = (operation.kind, operation.machine, operation.client);
        let (log, deadline, acked_before) = (operation.log, operation.deadline, operation.acked_before);
        let late = self.lateness(machine, deadline);
        if late > TICK_US + self.plan.knobs.turn_us && outcome != OperationOutcome::Died && !self.was_paused(machine) {
            let ms = late / MS;
            let what = format!("{} answered a request {ms} ms after its deadline", letter(machine));
            self.checker.report_violation(Invariant::OneAnswer, what);
        }
        self.log(format_args!("{} answers {kind:?}: {}", log.on(machine), outcome.label()));
        if !matches!(kind, OperationKind::Status | OperationKind::Autopilot) {
            self.counters.count(match (kind, outcome.label()) {
                (OperationKind::Append { .. }, "ok") => "appends acked",
                (OperationKind::Append { .. }, "unknown") => "appends unknown",
                (OperationKind::Append { .. }, "not-applied") => "appends refused",
                (OperationKind::IdempotentAppend { .. }, "ok") => "appends with an id",
                (OperationKind::ConditionalAppend { .. }, "ok") => "conditions that held",
                (OperationKind::Read, "ok") => "reads",
                (OperationKind::Leave, "ok") => "leaves",
                (OperationKind::Transfer { .. }, "ok") => "transfers",
                (OperationKind::Drain { undo: false, .. }, "ok") => "drains done",
                (OperationKind::Drain { undo: true, .. }, "ok") => "drains taken back",
                (OperationKind::Remove { .. }, "ok") => "removals done",
                (OperationKind::Promote { .. }, "ok") => "promotions done",
                (OperationKind::Demote { .. }, "ok") => "demotions done",
                (OperationKind::CreateTopic { .. }, "ok") => "topics created",
                (OperationKind::DeleteTopic { .. }, "ok") => "topics deleted",
                (_, "not-applied") if kind.is_operator_command() => "operators refused",
                (_, "died") => "requests orphaned",
                _ => "other answers",
            });
        }
        match (kind, &outcome) {
            (OperationKind::Append { first, count }, OperationOutcome::Answered(result)) => {
                self.check_append_result(log, first, count, acked_before, result)
            }
            (OperationKind::IdempotentAppend { first, count }, OperationOutcome::Answered(result)) => {
                // Check a failure only if it is final. It is final if no retry follows, and if it is certain that no
                // earlier attempt was committed.
                let is_last = self.operations[number].retry.as_ref().is_none_or(|call| call.retries == 0);
                if result.is_ok() || (is_last && !self.operations[number].may_be_committed) {
                    self.check_append_result(log, first, count, acked_before, result);
                }
            }
            (OperationKind::ConditionalAppend { first, next }, OperationOutcome::Answered(result)) => {
                // Record a conflict only if the requested offset is not past the acknowledged end of the log. An offset
                // past the end also causes a conflict, but does not show that another record has that offset.
                if next <= acked_before && result.as_ref().is_err_and(|failure| failure.code == Code::Conflict) {
                    self.checker.on_offset_conflict(next);
                }
                self.check_append_result(log, first, 1, acked_before, result);
            }
            (OperationKind::Program(_), outcome) => self.on_program_outcome(number, outcome),
            (OperationKind::Store, outcome) => self.on_store_outcome(number, outcome),
            (OperationKind::Access, outcome) => self.on_access_outcome(number, outcome),
            (OperationKind::Pins, outcome) => self.on_pin_outcome(number, outcome),
            // The check waits for the end of the agent's tick, by which the agent has reported what it has applied.
            (OperationKind::DeleteTopic { first_shard, .. }, OperationOutcome::Answered(Ok(_))) => {
                self.push(self.at, Event::TopicDeleted { first_shard });
            }
            (OperationKind::Read, outcome) => {
                if let Some(next) = outcome.readable() {
                    self.check_log(log, |checker, _| checker.read(next, acked_before));
                }
            }
            (OperationKind::Await { next }, outcome) => {
                if let Some(readable) = outcome.readable() {
                    self.check_log(log, |checker, _| checker.read(readable, next));
                }
            }
            _ => {}
        }
        self.operations[number].outcome = Some(outcome);
        if let Some(client) = client {
            self.continue_client(client, number);
        }
    }

    pub(super) fn check_append_result(
        &mut self,
        log: LogName,
        first: u64,
        count: u64,
        acked_before: u64,
        result: &Result<Reply, Failure>,
    ) {
        self.check_log(log, |checker, _| match result {
            Ok(Reply::Appended(a)) if a.deduped => checker.on_duplicate(first, count, a.first),
            Ok(Reply::Appended(a)) => checker.acked(first, count, a.first, a.last, acked_before),
            Ok(
                Reply::Answer(_)
                | Reply::Notification(_)
                | Reply::Overview(_)
                | Reply::Members(_)
                | Reply::Kept(_)
                | Reply::Opened(_)
                | Reply::Producers(_)
                | Reply::Consumers(_)
                | Reply::Machine(_)
                | Reply::State(_)
                | Reply::Topics(_)
                | Reply::Streams(_),
            ) => {
                checker.report_violation(Invariant::HonestFailure, "an append got a response of the wrong type".into());
            }
            Err(f) if f.effect == Effect::NotApplied => checker.failed(first, count),
            Err(f) if f.effect == Effect::None => {
                let what = format!("an append failed without reporting whether it was applied: {f}");
                checker.report_violation(Invariant::HonestFailure, what);
            }
            Err(_) => {}
        });
    }

    /// Retries a client's failed request at the next agent, or continues with the client's script.
    fn continue_client(&mut self, client: usize, number: usize) {
        let failed = self.operations[number].outcome.as_ref().is_none_or(|e| e.label() != "ok");
        match self.operations[number].retry.take().filter(|_| failed && self.clients_run) {
            Some(call) if call.retries > 0 => {
                self.counters.count("retried elsewhere");
                let agent = (self.operations[number].machine + 1) % self.machines.len();
                let call = Call { at_us: self.at + RETRY_US, agent, retries: call.retries - 1, ..call };
                let is_idempotent = matches!(self.operations[number].kind, OperationKind::IdempotentAppend { .. });
                self.push(
                    call.at_us,
                    if is_idempotent { Event::Retry { client, call, number } } else { Event::Call { client, call } },
                );
            }
            _ => self.next_call(client),
        }
    }

    /// Returns how many microseconds ago `deadline` passed on the agent's clock.
    pub(super) fn lateness(&self, machine: usize, deadline: Mono) -> u64 {
        let process = self.machines[machine].process.as_ref();
        process.map_or(0, |p| p.clock.read(self.at).0.saturating_sub(deadline.0))
    }

    fn was_paused(&self, machine: usize) -> bool {
        let process = self.machines[machine].process.as_ref();
        process.is_some_and(|p| p.paused_until > 0 && self.at <= p.paused_until + SECOND)
    }

    /// Schedules the next request in a client's script.
    pub(super) fn next_call(&mut self, client: usize) {
        let next = self.calls_made[client];
        let Some(call) = self.plan.script[client].get(next).cloned() else { return };
        self.calls_made[client] += 1;
        let at = call.at_us.max(self.at + MS);
        self.push(at, Event::Call { client, call });
    }

    /// Sends a client's request to the planned agent, or to the next running one.
    pub(super) fn call(&mut self, client: usize, call: Call) {
        if !self.clients_run {
            return;
        }
        let count = self.machines.len();
        let up = (0..count).map(|more| (call.agent + more) % count).find(|m| self.machines[*m].accepts_requests());
        let Some(machine) = up else {
            // No agent is up, so retry the same call later.
            return self.push(self.at + 100 * MS, Event::Call { client, call });
        };
        let (kind, bytes) = match call.what {
            Asked::Append { count, bytes } => {
                let first = self.next_value;
                self.next_value += count;
                // Some clients use idempotency keys, and some use an offset precondition.
                let kind = match client % 4 {
                    1 => OperationKind::IdempotentAppend { first, count },
                    3 if count == 1 => OperationKind::ConditionalAppend { first, next: self.checker.acked_next() },
                    _ => OperationKind::Append { first, count },
                };
                (kind, usize::try_from(bytes).unwrap_or(0))
            }
            Asked::Read => (OperationKind::Read, 0),
            Asked::Await => (OperationKind::Await { next: self.checker.acked_next() }, 0),
            Asked::Transfer { to } => (OperationKind::Transfer { to }, 0),
        };
        if let Some(number) = self.send_sized_request(Some(client), machine, kind, call.timeout_us, bytes) {
            self.operations[number].retry = Some(call);
        }
    }

    /// Resends the idempotent append of operation `number` to the planned agent, or to the next running one.
    pub(super) fn retry_call(&mut self, client: usize, call: Call, number: usize) {
        let count = self.machines.len();
        let up = (0..count).map(|more| (call.agent + more) % count).find(|m| self.machines[*m].accepts_requests());
        let Some(machine) = up else {
            return self.push(self.at + 100 * MS, Event::Retry { client, call, number });
        };
        let Asked::Append { bytes, .. } = call.what else { return };
        let before = &self.operations[number];
        let is_unknown = before.outcome.as_ref().is_none_or(|outcome| matches!(outcome.label(), "unknown" | "died"));
        let (kind, acked_before, may_be_committed) =
            (before.kind, before.acked_before, before.may_be_committed || is_unknown);
        let bytes = usize::try_from(bytes).unwrap_or(0);
        if let Some(number) = self.send_sized_request(Some(client), machine, kind, call.timeout_us, bytes) {
            let operation = &mut self.operations[number];
            (operation.retry, operation.acked_before, operation.may_be_committed) =
                (Some(call), acked_before, may_be_committed);
        }
    }

    /// Writes the leader's autopilot state and decisions to the trace, to help diagnose a failure.
    pub(super) fn trace_autopilot(&mut self) {
        let Some(state) = self.autopilot_state() else { return };
        for member in state.members {
            self.log(format_args!("{member:?}"));
        }
        for decision in state.decisions {
            self.log(format_args!("{decision:?}"));
        }
    }

    /// Whether a learner's promotion is delayed because the learner has failed repeatedly (flapped).
    pub(super) fn has_flapping_learner(&mut self) -> bool {
        let state = self.autopilot_state();
        state.is_some_and(|state| state.members.iter().any(|member| member.flaps > 0 && member.raft == "learner"))
    }

    /// Returns the leader's autopilot state, if there is a leader and it responds within one tick.
    pub(super) fn autopilot_state(&mut self) -> Option<AutopilotState> {
        let leader = self.leader()?;
        let number = self.send_request(None, leader, OperationKind::Autopilot, SECOND)?;
        self.run_to(self.at + self.plan.knobs.turn_us);
        match self.operations[number].outcome.clone()? {
            OperationOutcome::Answered(Ok(Reply::Answer(ResponseKind::Autopilot(answer)))) => match *answer {
                AutopilotResponse::State(state) => Some(state),
                _ => None,
            },
            _ => None,
        }
    }

    /// Requests an agent's status through the client API. Returns `None` unless it responds within one tick.
    pub(super) fn status(&mut self, machine: usize) -> Option<Status> {
        self.status_of(machine, LogName::Main)
    }

    /// Requests the status of an agent's replica of `log`.
    pub(super) fn status_of(&mut self, machine: usize, log: LogName) -> Option<Status> {
        let number = self.send_to_log(machine, log, OperationKind::Status, SECOND)?;
        let at = self.at;
        self.run_to(at + self.plan.knobs.turn_us);
        match self.operations[number].outcome.clone() {
            Some(OperationOutcome::Answered(Ok(Reply::Answer(ResponseKind::Status(status))))) => Some(*status),
            _ => None,
        }
    }
}
