//! Tests of users' state machines, with replicas in this process and real agent processes.

mod fixture;

mod changes;
mod check;
mod commands;
mod divergence;
mod encoding;
mod events;
mod lifecycle;
mod limits;
mod runtime;
mod snapshots;
mod stops;
mod versions;
