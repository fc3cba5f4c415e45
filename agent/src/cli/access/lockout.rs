//! Describes the clients, agents and copies of `ca.pem` that rotations of the authority lock out.

use crate::cli::output::Ui;
use quorate_protocol::access::{
    AUTHORITIES_MAX, AuthorityInfo, CredentialInfo, CredentialKind, CredentialState, OwnerRole, outdated_generation,
};
use quorate_protocol::limits::printable;
use std::collections::BTreeSet;

/// The next step after every rotation.
pub(super) const DISTRIBUTE_CA: &str = "give HTTP and Kafka clients the new ca.pem, which `quorate ca show` prints";

/// Describes how many more rotations the current `ca.pem` and the oldest usable one survive.
pub(super) fn remaining_rotations(open: &AuthorityInfo) -> String {
    let of_current = AUTHORITIES_MAX as u32 - 1;
    let current = format!("this ca.pem works for {of_current} more rotations");
    let Some(oldest) = open.oldest_generation.filter(|oldest| *oldest < open.generation) else { return current };
    let of_oldest = match of_current.saturating_sub(open.generation - oldest) {
        0 => "stops working at the next one".to_owned(),
        count => format!("works for {count} more"),
    };
    format!("{current}; the oldest usable one, of generation {oldest}, {of_oldest}")
}

/// Warns of the copies of `ca.pem` that stop working with the rotation to `generation`.
pub(super) fn warn_of_ca_files(generation: u32, is_linked: bool, ui: &Ui) {
    if let Some(outdated) = outdated_generation(generation, is_linked) {
        let what = format!("a ca.pem of generation {outdated} or older cannot verify the agents");
        ui.warn("ca_outdated", &format!("after this rotation to generation {generation}, {what}; {DISTRIBUTE_CA}"));
    }
}

/// Warns of a rotation whose generation the command could not read.
pub(super) fn warn_of_unknown_rotation(ui: &Ui) {
    let what = "revoking a present or former voter rotates the authority, so an older ca.pem may stop working";
    ui.warn("ca_outdated", &format!("{what}; {DISTRIBUTE_CA}"));
}

/// Warns of the keys whose authority is no longer trusted from `generation` on.
pub(super) fn warn_of_outdated(listed: &[CredentialInfo], generation: u32, ui: &Ui) {
    if let Some(dropped) = outdated_generation(generation, true) {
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
