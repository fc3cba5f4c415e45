//! A warning that accompanies a report or a list in JSON.

use quorate_protocol::listing::Completeness;
use serde::Serialize;

/// A part of a report that could not be checked. The command prints it as a warning.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Warning {
    /// `shards_unchecked`, `consumers_unchecked`, `incomplete` or `stale`.
    pub(crate) code: &'static str,
    pub(crate) message: String,
}

impl Warning {
    /// Returns the warning for a list of members or services that is incomplete or stale.
    pub(super) fn of_list(completeness: Completeness) -> Option<Self> {
        Some(Self { code: completeness.word(), message: completeness.warning()?.to_owned() })
    }
}
