//! Tests how agents form a cluster, join it and leave it, and how the cluster identifies its members.

pub(crate) mod bootstrap_expect;
mod clones;
mod crashed_starts;
mod discovery;
mod forget;
mod formation;
mod identity;
mod join_command;
mod joining;
mod leave;
mod light;
mod namesakes;
mod operate;
mod renumbering;
mod second_log;
mod tags;
mod templates;
