//! Tests of authentication, joining, renewal, revocation and teams, with real agent processes.

mod authority;
mod certificate_expiry;
mod certificates;
mod clocks;
mod cluster_token;
mod commands;
mod departures;
mod init_safeguards;
mod joining;
mod mistakes;
mod naming;
mod operations;
mod released;
mod renewal;
mod restoring;
mod revocation;
mod rotation;
mod second_cluster;
mod secrets;
mod shares;
mod table;
mod teams;
mod trust;
