//! Fixtures that the tests of several subjects share. There are no tests here.

pub(crate) mod data;
pub(crate) mod doctor_report;
pub(crate) mod history;
pub(crate) mod network;
pub(crate) mod shim;
