//! The report of `quorate doctor` as JSON.

use super::shard_health::ShardCounts;
use crate::diagnosis::{Finding, Severity};
use serde::Serialize;

#[derive(Serialize)]
pub(crate) struct DoctorObject<'a> {
    pub(crate) v: u32,
    pub(crate) agent: Option<&'a str>,
    pub(crate) leader: Option<&'a str>,
    pub(crate) healthy: bool,
    pub(crate) state: &'a [String],
    pub(crate) findings: Vec<FindingObject<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shards: Option<ShardCounts>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) catalogs: Vec<CatalogObject<'a>>,
}

/// One copy of the catalog in the inspected data directory.
#[derive(Serialize)]
pub(crate) struct CatalogObject<'a> {
    pub(crate) file: &'a str,
    pub(crate) version: Option<String>,
    /// The reason why the copy is unusable.
    pub(crate) error: Option<&'a String>,
}

#[derive(Serialize)]
pub(crate) struct FindingObject<'a> {
    code: String,
    severity: Severity,
    title: &'a str,
    about: &'a str,
    evidence: String,
    next: &'a [String],
}

pub(crate) fn finding(finding: &Finding) -> FindingObject<'_> {
    FindingObject {
        code: finding.cause.code(),
        severity: finding.severity,
        title: &finding.title,
        about: &finding.about,
        evidence: finding.evidence.join("; "),
        next: &finding.next,
    }
}
