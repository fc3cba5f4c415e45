//! Finds state machines that have diverged or stopped, and pins that block retention, for `quorate doctor`.
//!
//! A running replica or view moves its pin soon after retention has reached it. A pin is therefore reported only if it
//! does not move while the doctor watches it.

use super::pins::{self, Pin};
use quorate_client::client::{Client, MachineInfo};
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::diagnosis::reported::PIN_GRACE;
use quorate_protocol::diagnostics::Problem;
use quorate_protocol::limits::printable;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of machines that are reported by name for each cause.
const NAMED_MAX: usize = 8;

/// Returns the problems of machines and pins. Returns `None` if the log does not support them, or if no leader responds
/// before `deadline`.
pub(super) async fn find(client: &Client, deadline: Instant) -> Option<Vec<Problem>> {
    let read = async { tokio::try_join!(client.machines(), client.pins()) };
    let (machines, named) = timeout_at(deadline, read).await.ok()?.ok()?;
    let (diverged, others): (Vec<_>, Vec<_>) = machines.into_iter().partition(|machine| machine.divergence.is_some());
    let problem = |cause: Cause, text| Problem { code: Some(cause.code()), text };
    let of_machines = |cause, mut texts: Vec<String>| {
        if texts.len() > NAMED_MAX {
            let more = texts.drain(NAMED_MAX..).count();
            texts.push(format!("{more} more machines, which `quorate machine list` shows"));
        }
        texts.into_iter().map(move |text| problem(cause, text))
    };
    let reports = of_machines(Cause::ReplicaDiverged, diverged.iter().filter_map(describe_divergence).collect())
        .chain(of_machines(Cause::ReplicaStopped, others.iter().filter_map(describe_stop).collect()));
    let stuck = stuck(client, pins::merge(&others, named), deadline).await;
    let stuck = (!stuck.is_empty()).then(|| {
        let text = format!("retention would delete records that are pinned by {}", pins::summary(&stuck).join(", "));
        problem(Cause::PinBlocksRetention, text)
    });
    Some(reports.chain(stuck).collect())
}

fn describe_divergence(machine: &MachineInfo) -> Option<String> {
    let divergence = machine.divergence.as_ref()?;
    Some(printable(&format!(
        "the replica {} of the machine {} disagrees with the record at offset {} ({}), so the pin stays at offset {}",
        divergence.client, machine.name, divergence.offset, divergence.detail, machine.pin
    )))
}

fn describe_stop(machine: &MachineInfo) -> Option<String> {
    let (stopped, name) = (machine.stopped.as_ref()?, &machine.name);
    Some(printable(&format!("the replica {} of the machine {name} has stopped: {}", stopped.client, stopped.detail)))
}

/// Returns those of `pins` that block retention and do not move within [`PIN_GRACE`].
async fn stuck(client: &Client, mut pins: Vec<Pin>, deadline: Instant) -> Vec<Pin> {
    pins.retain(|pin| pin.blocks_retention);
    let until = deadline.min(Instant::now() + PIN_GRACE);
    while !pins.is_empty() && Instant::now() + POLL_INTERVAL < until {
        sleep(POLL_INTERVAL).await;
        if let Some(current) = pins::read_within(client, until.saturating_duration_since(Instant::now())).await {
            pins.retain(|pin| current.contains(pin));
        }
    }
    pins
}
