//! Checks rules about the source code itself.
#![allow(clippy::unwrap_used)]

mod cancel_safety;
mod imports;
mod profiles;
mod wildcards;
