//! Reports to the agents that a replica has diverged or stopped, and that another one has passed that record.

use super::error::StopReason;
use crate::client::Client;
use quorate_protocol::api::pins::PinCommand;
use quorate_protocol::api::{Divergence, MachineInfo};

/// Reports `reason` if the replica's program has caused it. Returns `false` if the report must be repeated.
pub(super) async fn stop(client: &Client, machine: &MachineInfo, reason: &StopReason) -> bool {
    let (name, id) = (machine.name.clone(), machine.id);
    let report = match *reason {
        StopReason::Diverged { offset, ref detail } => PinCommand::Report { name, id, offset, detail: cut(detail) },
        StopReason::Panicked { offset, .. }
        | StopReason::Undecodable { offset, .. }
        | StopReason::TooOld { offset, .. }
        | StopReason::BadSnapshot { offset, .. } => {
            PinCommand::ReportStop { name, id, offset, detail: cut(&reason.to_string()) }
        }
        StopReason::Gap { .. } | StopReason::Dropped | StopReason::OtherLog | StopReason::Unreadable(_) => return true,
    };
    !client.pin_command(&report).await.is_err_and(|error| error.is_temporary())
}

/// Clears the machine's reported stop if it is before `position`, which a replica has reached.
pub(super) async fn progress(client: &Client, machine: &MachineInfo, position: u64) {
    if let Some(stopped) = machine.stopped.as_ref().filter(|stopped| stopped.offset < position) {
        let clear = PinCommand::ClearStop { name: machine.name.clone(), id: machine.id, offset: stopped.offset };
        // The replica's next poll tries again.
        let _ = client.pin_command(&clear).await;
    }
}

fn cut(detail: &str) -> String {
    let mut ends = (0..=detail.len().min(Divergence::DETAIL_BYTES_MAX)).rev();
    ends.find_map(|end| detail.get(..end)).unwrap_or_default().into()
}
