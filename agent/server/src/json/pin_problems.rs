//! Finds state machines that have diverged and pins that block retention, for `quorate doctor`.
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
/// The maximum number of diverged machines that are reported by name.
const NAMED_MAX: usize = 8;

/// Returns the problems of machines and pins. Returns `None` if the log does not support them, or if no leader responds
/// before `deadline`.
pub(super) async fn find(client: &Client, deadline: Instant) -> Option<Vec<Problem>> {
    let read = async { tokio::try_join!(client.machines(), client.pins()) };
    let (machines, named) = timeout_at(deadline, read).await.ok()?.ok()?;
    let (diverged, others): (Vec<_>, Vec<_>) = machines.into_iter().partition(|machine| machine.divergence.is_some());
    let mut texts: Vec<String> = diverged.iter().take(NAMED_MAX).filter_map(describe_divergence).collect();
    if diverged.len() > NAMED_MAX {
        texts.push(format!("{} more machines have diverged", diverged.len() - NAMED_MAX));
    }
    let problem = |cause: Cause, text| Problem { code: Some(cause.code()), text };
    let stuck = stuck(client, pins::merge(&others, named), deadline).await;
    let stuck = (!stuck.is_empty()).then(|| {
        let text = format!("retention would delete records that are pinned by {}", pins::summary(&stuck).join(", "));
        problem(Cause::PinBlocksRetention, text)
    });
    Some(texts.into_iter().map(|text| problem(Cause::ReplicaDiverged, text)).chain(stuck).collect())
}

fn describe_divergence(machine: &MachineInfo) -> Option<String> {
    let divergence = machine.divergence.as_ref()?;
    Some(printable(&format!(
        "the replica {} of the machine {} disagrees with the record at offset {} ({}), so the pin stays at offset {}",
        divergence.client, machine.name, divergence.offset, divergence.detail, machine.pin
    )))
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
