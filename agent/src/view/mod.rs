//! SQL views: tables in PostgreSQL or SQLite that follow a log or a topic.
//!
//! Each record's effect on the database is committed exactly once, because the effect and the view's position are
//! committed in one transaction of that database. The effect is a row in a default table, the statements of a
//! [`Mapping`], or whatever a closure does with the transaction.
//!
//! ```no_run
//! # #[cfg(feature = "postgres")]
//! # async fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use quorate::record::Record;
//! use quorate::view::{Postgres, View};
//!
//! let schema = "CREATE TABLE visits (page text PRIMARY KEY, count bigint NOT NULL)";
//! let database = Postgres::new("postgres://app@db.internal/shop")?.handler(schema, |tx, batch| async move {
//!     let sql = "INSERT INTO visits VALUES ($1, 1) ON CONFLICT (page) DO UPDATE SET count = visits.count + 1";
//!     let count = tx.prepare_cached(sql).await?;
//!     for item in &batch {
//!         tx.execute(&count, &[&item.stored.record.key]).await?;
//!     }
//!     Ok(())
//! });
//! let view = View::new(&client, "visits", database)?.stream("visits");
//! let running = view.clone();
//! tokio::spawn(async move { running.run().await });
//!
//! let visit = Record { stream: "visits".into(), key: "/prices".into(), ..Record::default() };
//! view.wait_for(client.append(&[visit]).await?.first).await?;
//! // Queries see the visit from here on.
//! # Ok(()) }
//! ```
//!
//! The cargo features `postgres` and `sqlite` enable the two databases. `docs/views.md` is the manual.

// Each database uses only some of the shared items.
#![cfg_attr(not(all(feature = "postgres", feature = "sqlite")), allow(dead_code))]

mod cursor;
mod database;
mod definition;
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
mod replay;
mod report;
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
