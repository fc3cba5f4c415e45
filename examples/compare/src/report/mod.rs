//! Presents the results.

pub(crate) mod chart;
pub(crate) mod machine;
mod markdown;
mod readers;
pub(crate) mod tables;
