//! Presents the results.

pub(crate) mod chart;
pub(crate) mod machine;
pub(crate) mod tables;
