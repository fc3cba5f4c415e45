//! SQL views: tables in PostgreSQL or SQLite that follow a log or a topic.
//!
//! The documentation for users is in `quorate::view`.

// Each database uses only some of the shared items.
#![cfg_attr(not(all(feature = "postgres", feature = "sqlite")), allow(dead_code))]

mod cursor;
mod database;
mod definition;
mod effect;
mod error;
mod feed;
mod follow;
mod handle;
mod json;
mod mapping;
mod parameter;
#[cfg(feature = "postgres")]
mod postgres;
mod progress;
mod redirect;
mod replay;
mod report;
mod resume;
mod shared;
mod sources;
#[cfg(feature = "sqlite")]
mod sqlite;
mod statement;
mod topic;

pub use cursor::Position;
pub use database::Database;
pub use error::{BoxError, ViewError};
pub use handle::View;
pub use mapping::Mapping;
#[cfg(feature = "postgres")]
pub use postgres::{Postgres, Transaction};
pub use report::{Comparison, Notice, TableComparison, TopicComparison};
#[cfg(feature = "sqlite")]
pub use rusqlite;
#[cfg(feature = "sqlite")]
pub use sqlite::Sqlite;
#[cfg(feature = "postgres")]
pub use tokio_postgres;
pub use topic::TopicView;
