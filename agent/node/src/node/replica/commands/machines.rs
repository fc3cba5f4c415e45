//! Validates the commands for the state machine that they name.

use super::batch::Write;
use super::validator::Validator;
use crate::machine::State;
use crate::machine::command::Validation;
use crate::machine::internal_command::MachineCommand;
use crate::node::failures::not_applied;
use crate::node::replica::verdict::Verdict;
use quorate_protocol::api::pins::{PinCommand, PinProtocol};
use quorate_protocol::api::{Code, Failure, MACHINE_BODY_BYTES_MAX, MachineRequest, Protocol};
use quorate_protocol::codec::{self, Malformed};
use quorate_protocol::compaction::{self, RoundProtocol};

/// Checks the command's size, and that its machine exists.
pub(super) fn precheck(request: &MachineRequest) -> Result<(), Failure> {
    check_size(request)?;
    State::command_handler(request.machine).map(drop).ok_or_else(|| unknown_machine(request))
}

/// Returns the command to write, or else its encoded result.
pub(super) fn validate(validator: &Validator<'_>, request: &MachineRequest) -> Verdict<Vec<u8>, Write> {
    let MachineRequest { machine, body, client, .. } = request;
    let Some(handler) = State::command_handler(*machine) else {
        return Verdict::Refused(unknown_machine(request));
    };
    let creates_machine = || matches!(codec::decode(body, "command"), Ok(PinCommand::Create { .. }));
    match (*machine, validator.cx.is_compacted()) {
        (PinProtocol::ID, true) if creates_machine() => {
            return Verdict::Refused(compaction::unsupported("state machines"));
        }
        (RoundProtocol::ID, false) => return Verdict::Refused(compaction::not_compacted()),
        _ => {}
    }
    let leading = &validator.cx.leading;
    match (handler.validate)(&validator.cx.state, validator.state_view(), body) {
        // Commands would use up the reserved space that a trim needs.
        Ok(Validation::Write { is_allowed_on_full_disks: false }) if leading.no_space.is_some() => {
            leading.no_space_for_keys().map_or(Verdict::Wait, Verdict::Refused)
        }
        Ok(Validation::Write { .. }) => {
            let command = MachineCommand { machine: *machine, client: client.clone(), body: body.clone() };
            Verdict::Write(Write::Machine(command))
        }
        Ok(Validation::Respond(response)) => respond(request, response),
        Err(error) => Verdict::Refused(undecodable(error)),
    }
}

pub(super) fn check_size(request: &MachineRequest) -> Result<(), Failure> {
    if request.body.len() <= MACHINE_BODY_BYTES_MAX {
        return Ok(());
    }
    let what = format!("the request has {} bytes", request.body.len());
    Err(not_applied(Code::Invalid, what, format!("send at most {MACHINE_BODY_BYTES_MAX}")))
}

/// Sends `response` once the leader is confirmed, unless it exceeds the memory that `request` has reserved.
pub(super) fn respond(request: &MachineRequest, response: Vec<u8>) -> Verdict<Vec<u8>, Write> {
    if response.len() <= request.response_bytes_max() {
        return Verdict::IfLeading(Ok(response));
    }
    let what = format!("the response has {} bytes, more than {}", response.len(), request.response_bytes_max());
    Verdict::Refused(not_applied(Code::Invalid, what, "request less at a time"))
}

pub(super) fn undecodable(error: Malformed) -> Failure {
    not_applied(Code::Invalid, error.to_string(), "upgrade all agents first")
}

pub(super) fn unknown_machine(request: &MachineRequest) -> Failure {
    let what = format!("the leader has no state machine {}", request.machine);
    not_applied(Code::Refused, what, "upgrade all agents first")
}
