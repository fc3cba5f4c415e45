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

pub use quorate_view::view::{
    BoxError, Comparison, Database, Mapping, Notice, Position, TableComparison, TopicComparison, TopicView, View,
    ViewError,
};
#[cfg(feature = "postgres")]
pub use quorate_view::view::{Postgres, Transaction, tokio_postgres};
#[cfg(feature = "sqlite")]
pub use quorate_view::view::{Sqlite, rusqlite};
