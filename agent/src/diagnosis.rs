//! Derives causes from diagnostics: why there is no leader, why an agent is not a member, and what is about to fail.
//!
//! [`quorate_protocol::diagnosis`] has the details.

pub use quorate_protocol::diagnosis::{
    Case, Cause, Diagnosis, Finding, LocalFacts, LocalTrouble, Severity, diagnose, nearest, page,
};
