//! Reports the metrics of users' state machines and of pins.

use super::parts::ReportSources;
use quorate_protocol::api::PinMetrics;

/// Returns the metrics, or `None` if this agent has no current copy of the replicated state.
pub(super) fn metrics(parts: ReportSources<'_>) -> Option<PinMetrics> {
    let ReportSources { cx, now, .. } = parts;
    parts.has_current_state().then(|| {
        let (pins, next) = (&cx.state.pins, cx.state.log.next_offset());
        let mut metrics = PinMetrics { pinned_records: next - pins.clamp(next), ..PinMetrics::default() };
        for machine in pins.machines(&cx.state.view(now.wall, cx.lease_clock.us()), "") {
            metrics.machines += 1;
            metrics.diverged_machines += u64::from(machine.divergence.is_some());
            metrics.stopped_machines += u64::from(machine.stopped.is_some());
        }
        metrics
    })
}
