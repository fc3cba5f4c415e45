//! What the loads under hard conditions share: long links, many busy shards, a shortage of CPU time, and large records.

pub(crate) mod cpu_limit;
pub(crate) mod delayed_link;
pub(crate) mod generator;
pub(crate) mod old_records;
pub(crate) mod writer;
