//! Passes commands and queries to the state machine that they name.

use super::batch::Write;
use super::validator::Validator;
use crate::machine::State;
use crate::machine::internal_command::MachineCommand;
use crate::machine::registry::LEVEL_BASE;
use crate::node::failures::not_applied;
use crate::node::replica::{shares::Share, verdict::Verdict};
use quorate_protocol::api::allowances::AllowanceProtocol;
use quorate_protocol::api::pins::{PinCommand, PinProtocol};
use quorate_protocol::api::{Code, Failure, LevelProtocol, MACHINE_BODY_BYTES_MAX, MachineRequest, Protocol};
use quorate_protocol::codec;

/// Checks the request's size, and returns the feature level that it needs.
pub(super) fn precheck(request: &MachineRequest) -> Result<u32, Failure> {
    if request.body.len() > MACHINE_BODY_BYTES_MAX {
        let what = format!("the request has {} bytes", request.body.len());
        return Err(not_applied(Code::Invalid, what, format!("send at most {MACHINE_BODY_BYTES_MAX}")));
    }
    if (request.machine, request.is_query) == (PinProtocol::ID, false)
        && let Ok(command) = codec::decode::<PinCommand>(&request.body, "command")
    {
        return Ok(command.level());
    }
    if matches!(request.machine, LevelProtocol::ID | AllowanceProtocol::ID) {
        return Ok(LEVEL_BASE);
    }
    State::machine_level(request.machine).ok_or_else(|| unknown_machine(request))
}

/// Returns the encoded response to a query or to a rejected command, or else the command to write.
pub(super) fn validate(validator: &Validator<'_>, request: &MachineRequest) -> Verdict<Vec<u8>, Write> {
    let MachineRequest { machine: id, is_query, body, client, .. } = request;
    let (cx, state, machine) = (validator.cx, validator.state_view(), validator.cx.state.machine(*id));
    let response = match (*id, machine) {
        (LevelProtocol::ID, _) => Ok(Some(codec::encode_named(&cx.state.registry.level()))),
        (AllowanceProtocol::ID, _) => codec::decode(body, "query").map(|(kind, store): (_, String)| {
            let share = Share::of_member(validator.host, client);
            Some(codec::encode_named(&share.map(|share| share.allowances(&cx.state, kind, &store))))
        }),
        (_, Some(machine)) if *is_query => machine.query(state, body),
        (_, Some(machine)) => machine.validate(state, body),
        (_, None) => return Verdict::Refused(unknown_machine(request)),
    };
    match response {
        Ok(None) if *is_query => Verdict::Wait,
        // Commands would use up the reserved space that a trim needs.
        Ok(None) if cx.leading.no_space.is_some() && !machine.is_some_and(|it| it.is_allowed_on_full_disks(body)) => {
            cx.leading.no_space_for_keys().map_or(Verdict::Wait, Verdict::Refused)
        }
        Ok(None) => {
            Verdict::Write(Write::Machine(MachineCommand { machine: *id, client: client.clone(), body: body.clone() }))
        }
        Ok(Some(response)) if response.len() > request.response_bytes_max() => {
            let what = format!("the response has {} bytes, more than {}", response.len(), request.response_bytes_max());
            Verdict::Refused(not_applied(Code::Invalid, what, "request less at a time"))
        }
        Ok(Some(response)) => Verdict::IfLeading(Ok(response)),
        Err(error) => Verdict::Refused(not_applied(Code::Invalid, error.to_string(), "upgrade all agents first")),
    }
}

fn unknown_machine(request: &MachineRequest) -> Failure {
    not_applied(
        Code::Refused,
        format!("the leader has no state machine {}", request.machine),
        "upgrade all agents first",
    )
}
