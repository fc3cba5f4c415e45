//! An agent's list of members or services, and whether that list can be relied on.

use serde::{Deserialize, Serialize};

/// Whether an agent's lists of members and services describe the whole cluster as it is now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Completeness {
    /// The agent is in contact with its cluster, or is its only member. Changes still take a moment to spread.
    Complete,
    /// The agent has not synchronized with its cluster since it started. What it does not list may exist.
    Incomplete,
    /// The agent is cut off from its cluster, or was until a moment ago. What it lists as failed may be running.
    Stale,
    /// No agent has reported this yet.
    Unknown,
}

impl Completeness {
    /// Returns the name in lower case, as in JSON.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::Incomplete => "incomplete",
            Self::Stale => "stale",
            Self::Unknown => "unknown",
        }
    }

    /// Returns a warning for the reader of a list that is known to be incomplete or stale.
    #[must_use]
    pub fn warning(self) -> Option<&'static str> {
        match self {
            Self::Complete | Self::Unknown => None,
            Self::Incomplete => Some(
                "this agent has not synchronized with its cluster since it started, so members and services may be missing",
            ),
            Self::Stale => Some(
                "this agent has lost contact with its cluster, so its lists of members and services may be out of date",
            ),
        }
    }
}

/// One agent's list of members or services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Listing<T> {
    /// The members or the service instances.
    pub items: Vec<T>,
    /// Whether `items` can be relied on.
    pub completeness: Completeness,
}

impl<T> Listing<T> {
    #[doc(hidden)]
    pub fn new(items: Vec<T>, completeness: Completeness) -> Self {
        Self { items, completeness }
    }
}
