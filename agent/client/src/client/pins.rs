//! Client methods that manage pins and the agents' records of state machines.

use super::error::ClientError;
use super::retries::Retries;
use super::{Client, unexpected};
use quorate_protocol::api::pins::{
    MACHINES_MAX, MachineInfo, PINS_MAX, PinCommand, PinError, PinInfo, PinProtocol, PinQuery, PinResponse,
    check_machine_name, check_pin_name,
};
use quorate_protocol::api::{Code, not_applied};
use quorate_protocol::limits::{Illegal, printable, shown};
use tokio::time::Instant;

impl Client {
    /// Protects the records from `offset` on against retention and trims. A pin with this name is moved.
    ///
    /// A pin never expires, not even when disks are full. Move it as you process records, and remove it with
    /// [`unpin`](Self::unpin) when you no longer need it.
    ///
    /// # Errors
    /// Fails with [`ClientError::Trimmed`] if `offset` was trimmed already.
    ///
    /// # Cancel safety
    /// If the future is dropped, the pin may still be set. It is safe to repeat the call.
    pub async fn pin(&self, name: &str, offset: u64) -> Result<(), ClientError> {
        check_pin_name(name).map_err(invalid)?;
        match self.pin_command(&PinCommand::Pin { name: name.into(), offset }).await? {
            Err(PinError::Trimmed { first }) => Err(ClientError::Trimmed { position: offset, first }),
            result => result.map(drop).map_err(|error| pin_error(error, name)),
        }
    }

    /// Removes the pin `name`, if it exists.
    ///
    /// # Cancel safety
    /// If the future is dropped, the pin may still be removed. It is safe to repeat the call.
    pub async fn unpin(&self, name: &str) -> Result<(), ClientError> {
        check_pin_name(name).map_err(invalid)?;
        self.checked_pin_command(name, &PinCommand::Unpin { name: name.into() }).await.map(drop)
    }

    /// Returns all named pins, sorted by name. The pins of state machines are in [`machines`](Self::machines).
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn pins(&self) -> Result<Vec<PinInfo>, ClientError> {
        let mut all: Vec<PinInfo> = Vec::new();
        loop {
            let after = all.last().map(|last| last.name.clone()).unwrap_or_default();
            let PinResponse::Pins { pins, more } = self.query_machine::<PinProtocol>(&PinQuery::Pins { after }).await?
            else {
                return Err(unexpected("pins"));
            };
            all.extend(pins);
            if !more {
                return Ok(all);
            }
        }
    }

    /// Returns all state machines, sorted by name.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn machines(&self) -> Result<Vec<MachineInfo>, ClientError> {
        let mut all: Vec<MachineInfo> = Vec::new();
        loop {
            let query = PinQuery::Machines { after: all.last().map(|last| last.name.clone()).unwrap_or_default() };
            let PinResponse::Machines { machines, more } = self.query_machine::<PinProtocol>(&query).await? else {
                return Err(unexpected("machines"));
            };
            all.extend(machines);
            if !more {
                return Ok(all);
            }
        }
    }

    /// Returns the state machine `name`, or `None` if there is none. The read is linearizable.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn machine_info(&self, name: &str) -> Result<Option<MachineInfo>, ClientError> {
        check_machine_name(name).map_err(invalid)?;
        match self.query_machine::<PinProtocol>(&PinQuery::Machine(name.into())).await? {
            PinResponse::Machine(machine) => Ok(machine.map(|machine| *machine)),
            _ => Err(unexpected("machine")),
        }
    }

    /// Accepts the events and snapshots that the machine has published so far, although a replica has disagreed with
    /// them. This releases the pin, and asks the running replicas for a snapshot.
    ///
    /// # Cancel safety
    /// If the future is dropped, the request may still be carried out.
    pub async fn accept_machine(&self, name: &str) -> Result<MachineInfo, ClientError> {
        check_machine_name(name).map_err(invalid)?;
        self.checked_pin_command(name, &PinCommand::Accept { name: name.into() })
            .await?
            .ok_or_else(|| unexpected("accept"))
    }

    /// Asks the machine's running replicas for a snapshot, and returns without waiting for it.
    ///
    /// # Cancel safety
    /// If the future is dropped, the request may still be carried out.
    pub async fn request_snapshot(&self, name: &str) -> Result<MachineInfo, ClientError> {
        check_machine_name(name).map_err(invalid)?;
        let command = PinCommand::RequestSnapshot { name: name.into() };
        self.checked_pin_command(name, &command).await?.ok_or_else(|| unexpected("snapshot"))
    }

    /// Removes the state machine `name` and its pin, and returns whether it existed. Its replicas stop. Its records
    /// stay in the log until they are trimmed, and then its state is lost.
    ///
    /// # Cancel safety
    /// If the future is dropped, the machine may still be removed.
    pub async fn drop_machine(&self, name: &str) -> Result<bool, ClientError> {
        let Some(MachineInfo { id, .. }) = self.machine_info(name).await? else { return Ok(false) };
        match self.pin_command(&PinCommand::Drop { name: name.into(), id }).await? {
            Ok(_) | Err(PinError::NoMachine) => Ok(true),
            Err(error) => Err(pin_error(error, name)),
        }
    }

    async fn checked_pin_command(&self, name: &str, command: &PinCommand) -> Result<Option<MachineInfo>, ClientError> {
        self.pin_command(command).await?.map_err(|error| pin_error(error, name))
    }

    /// Sends `command` until its outcome is known or the timeout expires. All commands are idempotent.
    pub(crate) async fn pin_command(
        &self,
        command: &PinCommand,
    ) -> Result<Result<Option<MachineInfo>, PinError>, ClientError> {
        let mut retries = Retries::idempotent(Instant::now() + self.timeout).with_short_attempts();
        let result = self.submit::<PinProtocol>(command, &mut retries).await;
        result.map_err(|error| error.after(retries.effect))
    }
}

fn invalid(illegal: Illegal) -> ClientError {
    ClientError::Invalid { why: illegal.to_string() }
}

/// Converts the error of a command for the machine or pin `name`.
pub(crate) fn pin_error(error: PinError, name: &str) -> ClientError {
    let (code, what, hint) = match error {
        PinError::Invalid(why) => return ClientError::Invalid { why },
        PinError::NoMachine => {
            (Code::NotFound, format!("there is no machine {}", shown(name)), "see `quorate machine list`")
        }
        PinError::StreamInUse(stream) => (
            Code::Refused,
            format!("the stream {} has records, but there is no machine {}", printable(&stream), shown(name)),
            "choose another name, or open the machine with `start_at_end` to begin with an empty state",
        ),
        PinError::StreamHasPolicy(stream) => (
            Code::Refused,
            format!("the stream {} has its own retention policy", printable(&stream)),
            "remove that policy, or choose another name",
        ),
        PinError::Trimmed { first } => {
            (Code::NotFound, format!("the records before offset {first} were trimmed"), "begin there")
        }
        PinError::BeyondEnd { next } => (
            Code::NotFound,
            format!("the offset does not exist yet; the next record gets {next}"),
            "give an offset up to that",
        ),
        PinError::Full => (
            Code::Refused,
            format!("a log has at most {MACHINES_MAX} machines and {PINS_MAX} pins"),
            "drop those that are no longer needed",
        ),
    };
    ClientError::Failed(not_applied(code, what, hint))
}
