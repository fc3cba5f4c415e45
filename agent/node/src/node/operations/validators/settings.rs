//! Validates an operator's change to the cluster-wide autopilot settings.

use crate::machine::registry::Command;
use crate::machine::settings::AllSettings;
use crate::node::context::Context;
use crate::node::failures::not_applied;
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::message::LeaderResponse;
use crate::node::queue::Verdict;
use quorate_protocol::api::{AutopilotResponse, Code, Failure};

/// Builds the response that lists all current settings.
pub(in super::super) fn answer(host: &Host, cx: &Context) -> LeaderResponse {
    let settings = cx.all_settings(host).pairs().into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
    LeaderResponse::Autopilot(Box::new(AutopilotResponse::Config { settings }))
}

/// Returns the current settings with the changes in `set` applied.
pub(in super::super) fn with_changes(
    host: &Host,
    cx: &Context,
    set: &[(String, String)],
) -> Result<AllSettings, Failure> {
    let mut settings = cx.all_settings(host);
    for (key, value) in set {
        settings.set(key, value).map_err(|bad| not_applied(Code::Invalid, bad.what, bad.next))?;
    }
    Ok(settings)
}

pub(in super::super) fn configure(group: &Group<'_>, set: &[(String, String)]) -> Verdict {
    let updated = match with_changes(group.host, group, set) {
        Ok(updated) => updated,
        Err(failure) => return Verdict::Refused(failure),
    };
    let current = group.all_settings(group.host);
    if updated == current {
        return Verdict::Done(answer(group.host, group));
    }
    let is_changed = |key: &str| set.iter().any(|(k, _)| k == key);
    let changed = updated.pairs().into_iter().filter(|(key, _)| is_changed(key));
    let changed: Vec<String> = changed.map(|(key, value)| format!("{key}={value}")).collect();
    let why = format!("the autopilot uses {}, as an operator asked", changed.join(", "));
    let AllSettings { base, replace_urgent_after_ms } = updated;
    let command = if replace_urgent_after_ms == current.replace_urgent_after_ms {
        Command::Configure(base)
    } else {
        Command::ConfigureUrgent { settings: base, replace_urgent_after_ms }
    };
    Verdict::Write(command, why)
}
