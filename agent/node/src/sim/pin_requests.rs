//! Sends requests about users' state machines and pins, and checks their responses.

use super::client::{OperationKind, OperationOutcome};
use super::invariant::Invariant;
use super::logs::LogName;
use super::pin_request::{PinRequest, SentPinRequest};
use super::plan::MS;
use super::store_request::decode;
use super::world::World;
use crate::node::RequestBody;
use quorate_protocol::api::pins::{PinProtocol, PinQuery, PinResponse};
use quorate_protocol::api::{Code, MachineRequest, RequestKind};
use quorate_protocol::retention::{Policy, RetentionRequest};

impl World {
    /// Sends a request. Returns the operation's index, or `None` if the agent is down.
    pub(super) fn send_pin_request(&mut self, agent: usize, request: PinRequest, timeout_us: u64) -> Option<usize> {
        self.log(format_args!("a client of machines sends {request:?}"));
        let timeout_ms = u32::try_from(timeout_us / MS).unwrap_or(u32::MAX);
        let machine = |request| RequestBody::Ask(RequestKind::Machine { request, timeout_ms });
        let (body, sent) = match request {
            PinRequest::Command(command) => (machine(MachineRequest::command::<PinProtocol>(&command)), None),
            PinRequest::Query(name) => {
                let before = self.checker.pins().machine(name).map(|row| (row.id, row.pin));
                let query = MachineRequest::query::<PinProtocol>(&PinQuery::Machine(name.into()));
                (machine(query), Some(SentPinRequest::Query { before }))
            }
            PinRequest::Append(append) => {
                let value = self.next_value;
                self.next_value += 1;
                if let Some(machine) = append.replica_of {
                    self.checker.on_replica_append(value, machine);
                }
                (append.into_body(value, timeout_ms), Some(SentPinRequest::Append { value }))
            }
            PinRequest::StreamPolicy { stream, is_on } => {
                let ask = RetentionRequest::Stream { stream, policy: Policy::new(None, None, is_on.then_some(1)) };
                (RequestBody::Ask(RequestKind::Keep { ask, timeout_ms }), None)
            }
        };
        let operation = self.send_body(None, agent, OperationKind::Pins, timeout_us, body)?;
        self.pin_requests.extend(sent.map(|sent| (operation, sent)));
        Some(operation)
    }

    pub(super) fn on_pin_outcome(&mut self, operation: usize, outcome: &OperationOutcome) {
        let (Some(sent), OperationOutcome::Answered(result)) = (self.pin_requests.remove(&operation), outcome) else {
            return;
        };
        match (sent, decode(outcome)) {
            (SentPinRequest::Append { value }, _) => {
                let is_refused = result.as_ref().is_err_and(|failure| failure.code == Code::Refused);
                self.counters.add("machine appends refused", u64::from(is_refused));
                self.check_append_result(LogName::Main, value, 1, self.operations[operation].acked_before, result);
            }
            (SentPinRequest::Query { before: Some((id, pin)) }, Some(PinResponse::Machine(Some(now))))
                if now.id == id && now.pin < pin =>
            {
                let what = format!("the pin of {} is reported as {} after it was {pin}", now.name, now.pin);
                self.checker.report_violation(Invariant::PinAdvances, what);
            }
            (SentPinRequest::Query { .. }, _) => {}
        }
    }
}
