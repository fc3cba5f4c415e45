//! Tests of users' state machines, with replicas in this process and real agent processes.

mod fixture;

mod backup;
mod changes;
mod check;
mod commands;
mod divergence;
mod encoding;
mod events;
mod lifecycle;
mod limits;
mod operator_commands;
mod runtime;
mod snapshots;
mod stops;
mod versions;
