//! Tests service discovery, DNS, and the events and queries that agents gossip.

mod balancer;
mod consul;
mod details;
mod discovery;
mod dns;
mod events;
mod registration;
mod side_ports;
mod ways;
