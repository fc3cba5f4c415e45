//! Tests that the manual and the deployment examples work as written.

mod containers;
mod pasted;
pub(crate) mod references;
mod systemd_unit;
