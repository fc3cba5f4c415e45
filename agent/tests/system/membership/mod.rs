//! Tests how agents form a cluster, join it and leave it, and how the cluster identifies its members.

pub(crate) mod bootstrap_expect;
mod clones;
mod crashed_starts;
mod discovery;
mod forget;
mod formation;
mod identity;
mod joining;
mod leave;
mod namesakes;
mod operate;
mod renumbering;
mod tags;
