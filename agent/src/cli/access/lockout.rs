//! Names the clients and agents that a rotation of the authority locks out.

use crate::cli::output::Ui;
use quorate_protocol::access::{AUTHORITIES_MAX, CredentialInfo, CredentialKind, CredentialState, OwnerRole};
use quorate_protocol::limits::printable;
use std::collections::BTreeSet;

/// Warns of the keys whose authority is no longer trusted from `generation` on.
pub(super) fn warn_of_outdated(listed: &[CredentialInfo], generation: u32, ui: &Ui) {
    if let Some(dropped) = generation.checked_sub(AUTHORITIES_MAX as u32) {
        warn(listed, |key| key.generation == Some(dropped), "no renewal during the last four rotations", ui);
    }
}

/// Warns of all clients, after a rotation without the previous signing key.
pub(super) fn warn_of_clients(listed: &[CredentialInfo], ui: &Ui) {
    warn(listed, |key| key.role != Some(OwnerRole::Agent), "the previous signing key was lost", ui);
}

fn warn(listed: &[CredentialInfo], selects: impl Fn(&CredentialInfo) -> bool, why: &str, ui: &Ui) {
    let keys = listed.iter().filter(|it| it.kind == CredentialKind::Key && it.state == CredentialState::Active);
    let names: BTreeSet<&str> = keys.filter(|key| selects(key)).map(|key| key.name.as_str()).collect();
    if !names.is_empty() {
        let names = printable(&Vec::from_iter(names).join(", "));
        ui.warn(
            "locked_out",
            &format!("this rotation locks out {names} ({why}); each must join again with a new token"),
        );
    }
}
