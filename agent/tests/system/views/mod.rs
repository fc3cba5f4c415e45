//! Tests SQL views with real agents, a real PostgreSQL server and SQLite files, through the library and the command.
#![cfg(unix)]

mod ledger;
mod pgbouncer;
mod proxy;
mod subject;

mod connections;
mod crashes;
mod dead_letters;
mod libpq;
mod mappings;
mod operations;
mod pooling;
mod protocol;
mod replays;
mod restores;
mod retention;
mod schemas;
mod values;
