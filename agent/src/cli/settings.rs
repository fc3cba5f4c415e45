//! Prints settings of the cluster.

use super::output::{CliError, Ui};
use quorate_protocol::limits::printable;
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Serialize)]
struct ConfigObject<'a> {
    v: u32,
    settings: BTreeMap<&'a str, &'a str>,
}

/// Prints each key with its value.
pub(super) fn print(settings: &[(impl AsRef<str>, String)], ui: &Ui) -> Result<(), CliError> {
    let pairs = || settings.iter().map(|(key, value)| (key.as_ref(), value.as_str()));
    if ui.is_json() {
        return ui.json(&ConfigObject { v: 1, settings: pairs().collect() });
    }
    let widest = pairs().map(|(key, _)| key.len()).max().unwrap_or(0);
    pairs().try_for_each(|(key, value)| ui.line(&format!("{key:widest$}  {}", printable(value))))
}
