//! Answers the query for a stream's last deleted record, also while a trim is not reported yet.

use super::deletions::Deletions;
use crate::machine::command::{CommandContext, CommandMachine, StateView};
use quorate_protocol::api::ages::NoCommand;
use quorate_protocol::api::deletions::{DeletedEnd, DeletionProtocol};

impl CommandMachine for Deletions {
    type Protocol = DeletionProtocol;

    fn validate(&self, _: &StateView<'_>, command: &NoCommand) -> Result<(), ()> {
        match *command {}
    }

    fn execute(&mut self, _: &StateView<'_>, _: &CommandContext<'_>, command: NoCommand) -> Result<(), ()> {
        match command {}
    }

    fn query(&self, state: &StateView<'_>, stream: String) -> Option<DeletedEnd> {
        let (reported, log_first) = (self.end(&stream), state.retention.first());
        let (min, max) = match state.log.stream(&stream).map_or(0, |stream| stream.end_max()) {
            end if self.unreported.is_none_or(|from| end <= from) => (reported, reported),
            end if end <= log_first => (end, end),
            _ => (reported, log_first),
        };
        Some(DeletedEnd { min, max, log_first })
    }
}
