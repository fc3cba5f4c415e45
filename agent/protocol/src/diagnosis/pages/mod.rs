//! The pages that `quorate explain CODE` prints. There is one page per cause, and together they document the error
//! codes.
//! The diagnosis rules, not these pages, decide whether a cause applies.
#![allow(non_upper_case_globals)]

mod access;
mod group;
mod machine;
mod shards;
mod trust;
mod upkeep;

pub(super) use access::*;
pub(super) use group::*;
pub(super) use machine::*;
pub(super) use shards::*;
pub(super) use trust::*;
pub(super) use upkeep::*;

/// The explanation of one cause: what it means, how it is detected, what to do and what to avoid.
#[derive(Clone, Copy)]
pub(super) struct Page {
    pub(super) meaning: &'static str,
    pub(super) detection: &'static str,
    pub(super) steps: &'static [&'static str],
    pub(super) avoid: &'static str,
}
