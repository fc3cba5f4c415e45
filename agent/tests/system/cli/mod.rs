//! Tests of the commands that need no cluster, or start their own.

mod bench;
mod demo;
mod dev;
mod offline;
mod torture;
