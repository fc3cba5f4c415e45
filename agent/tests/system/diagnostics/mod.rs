//! Tests what `doctor`, `status`, `top` and the logs report about healthy and broken clusters.

mod doctor;
pub(crate) mod doctor_scenarios;
mod monitoring;
mod mtu_black_hole;
mod notices;
mod repeated_findings;
mod reporting;
mod top;
