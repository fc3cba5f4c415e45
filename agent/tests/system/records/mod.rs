//! Tests appending records to the log, reading them, and deleting them through trims and retention policies.

mod deleting;
mod idempotence;
mod interfaces;
mod internal_streams;
mod limits;
mod many_readers;
mod merged_appends;
mod order;
mod readers;
mod reading;
mod retention;
mod retention_origins;
mod spreading;
mod streams;
mod values;
