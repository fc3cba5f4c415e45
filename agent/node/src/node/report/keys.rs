//! Reports the size of the key-value store, and the problems of keys and locks.

use super::parts::ReportSources;
use crate::node::context::Context;
use crate::node::replica::keys;
use quorate_protocol::api::KeyMetrics;
use quorate_protocol::kv::Usage;

/// Returns the size of all stores, or `None` if this agent has no current copy of them.
fn usage(parts: ReportSources<'_>) -> Option<Usage> {
    parts.has_current_state().then(|| keys::usage(parts.cx))
}

pub(super) fn metrics(parts: ReportSources<'_>) -> KeyMetrics {
    KeyMetrics { usage: usage(parts), ..parts.cx.counts.keys }
}

/// Returns a warning if the keys are near their limit. `status` does not list this as a problem, because readiness
/// probes would then take every agent out of service.
pub(super) fn near_limit(parts: ReportSources<'_>) -> Option<String> {
    let Usage { bytes, bytes_max, .. } = usage(parts).filter(Usage::is_near_limit)?;
    Some(format!("the keys take {bytes} of at most {bytes_max} bytes; a write that would exceed the limit is refused"))
}

/// On the leader, explains what full disks mean for keys and locks, if there are any.
pub(super) fn frozen(cx: &Context) -> Option<String> {
    let Usage { keys, locks, .. } = keys::usage(cx);
    (cx.leading.no_space.is_some() && keys + locks > 0).then(|| {
        "until the disks have space again, keys cannot be written, and locks cannot be taken, renewed or released; free space with `quorate log trim`, which deletes no key, or delete keys if they take more than 1 MiB".to_owned()
    })
}
