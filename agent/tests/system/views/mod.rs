//! Tests SQL views with real agents, a real PostgreSQL server and SQLite files, through the library and the command.
#![cfg(unix)]

mod ledger;
mod proxy;
mod subject;

mod connections;
mod crashes;
mod mappings;
mod operations;
mod protocol;
mod replays;
mod retention;
mod values;
