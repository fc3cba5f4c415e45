//! Tests of the Kafka port, with real agent processes.

mod admin;
mod batch;
pub(crate) mod compaction;
mod connection;
pub(crate) mod fixture;
mod requests;
pub(crate) mod rows;

mod access;
mod copies;
mod creation;
mod deletion;
mod delivery;
mod failures;
mod group_admin;
mod groups;
mod idle;
mod idle_offsets;
mod keys;
mod limits;
mod metrics;
mod offset_admin;
mod offsets;
mod producers;
mod reads;
mod reconciling;
mod records;
mod settings;
mod shared_commits;
mod shares;
mod teams;
mod timestamps;
mod topics;
mod unsupported;
mod versions;
