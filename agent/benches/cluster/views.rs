//! Measures views on three agents: the default table beside the database's own bulk load of the same rows, a mapping,
//! and the lag at 1,000 records a second.
//!
//! `QUORATE_RECORDS` sets the number of records.

use crate::fleet::Fleet;
use crate::harness::postgres_server::PostgresServer;
use crate::settings::{pick, setting};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use quorate::client::Client;
use quorate::record::Record;
use quorate::view::rusqlite::types::Value;
use quorate::view::rusqlite::{Connection, params_from_iter};
use quorate::view::tokio_postgres::{self, NoTls};
use quorate::view::{Database, Mapping, Notice, Postgres, Sqlite, View};
use std::assert_matches;
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

const RECORDS_PER_APPEND: u64 = 1000;
const MAPPING: &str = "
    schema = 'CREATE TABLE mapped (id bigint PRIMARY KEY, customer text, total bigint)'
    [[on]]
    sql = 'INSERT INTO mapped VALUES (:offset, :value.customer, :value.total)'";

pub(crate) fn run(_: &[String]) {
    let records: u64 = setting("QUORATE_RECORDS", 300_000, 1000);
    let (server, cluster) = (PostgresServer::start(), Fleet::of_three());
    let (client, path) = (cluster.client(&cluster.leader()), cluster.path("views.db"));
    let url = server.as_ref().map(|server| format!("{}?sslmode=disable", server.url("postgres")));
    let mapping: Mapping = MAPPING.parse().unwrap();
    cluster.block_on(async {
        let appends = records.div_ceil(RECORDS_PER_APPEND);
        for first in (0..appends).map(|append| append * RECORDS_PER_APPEND) {
            let orders: Vec<Record> = (first..first + RECORDS_PER_APPEND).map(|i| order("orders", i)).collect();
            client.append(&orders).await.unwrap();
        }
        let bench = Bench { client, records: appends * RECORDS_PER_APPEND };
        println!("{} records of about {} bytes", bench.records, order("orders", 0).value.len());
        let sqlite = Sqlite::new(&path);
        let mapped = sqlite.clone().mapping(&mapping).unwrap();
        bench.run("sqlite", sqlite.into(), mapped.into(), async |table| insert_rows(&path, table)).await;
        if let Some(url) = &url {
            let postgres = Postgres::new(url).unwrap();
            let mapped = postgres.clone().mapping(&mapping).unwrap();
            bench.run("postgres", postgres.into(), mapped.into(), async |table| copy_rows(url, table).await).await;
        }
    });
}

fn order(stream: &str, i: u64) -> Record {
    let (customer, total) = (i * 7919 % 10_000, i * 31 % 50_000);
    let value = format!(
        r#"{{"id":{i},"customer":"customer-{customer}","total":{total},"currency":"EUR","items":[{{"sku":"A-17","count":2}}]}}"#
    );
    Record { stream: stream.into(), key: format!("order-{i}"), kind: "placed".into(), ..Record::of(value) }
}

struct Bench {
    client: Client,
    records: u64,
}

impl Bench {
    /// Prints the results for one database. `bulk_load` copies the rows of a table, and returns the time of the load.
    async fn run(&self, kind: &str, default: Database, mapped: Database, bulk_load: impl AsyncFn(&str) -> Duration) {
        let rate = |took: Duration| self.records as f64 / took.as_secs_f64();
        let mut runs = Vec::new();
        for name in (0..pick(3, 1)).map(|run| format!("{kind}{run}")) {
            runs.push((rate(self.load(&name, default.clone()).await), rate(bulk_load(&name).await)));
        }
        runs.sort_by(|a, b| (a.0 / a.1).total_cmp(&(b.0 / b.1)));
        let (view, bulk) = runs[runs.len() / 2];
        println!("{kind}: default table {view:.0} records/s, bulk load {bulk:.0} rows/s, ratio {:.2}", view / bulk);
        println!("{kind}: mapping {:.0} records/s", rate(self.load(&format!("{kind}-mapped"), mapped).await));
        let lags = self.lags(&format!("{kind}-lag"), default).await;
        let [median, p99] = [50, 99].map(|percent| lags[lags.len() * percent / 100]);
        println!("{kind}: lag at 1,000 records/s: median {median:.1?}, p99 {p99:.1?}");
    }

    /// Returns the time from a new view's first read to its last commit.
    async fn load(&self, name: &str, database: Database) -> Duration {
        let started = Arc::new(OnceLock::new());
        let start = Arc::clone(&started);
        let view = View::new(&self.client, name, database).unwrap().stream("orders").on_notice(move |notice| {
            assert_matches!(notice, Notice::Started { .. }, "{notice}");
            start.get_or_init(Instant::now);
        });
        let (running, (stop, stopped)) = (view.clone(), tokio::sync::oneshot::channel::<()>());
        let task = tokio::spawn(async move { running.run_until(async { drop(stopped.await) }).await.unwrap() });
        view.wait_for_number(self.records).await.unwrap();
        let took = started.get().unwrap().elapsed();
        drop(stop);
        task.await.unwrap();
        took
    }

    /// Returns, sorted, the times from the acknowledgement of an append to the commit of its row.
    async fn lags(&self, name: &str, database: Database) -> Vec<Duration> {
        let view = View::new(&self.client, name, database).unwrap().stream(name);
        view.catch_up().await.unwrap();
        let measure = |i: u64| {
            let (client, view, record) = (self.client.clone(), view.clone(), order(name, i));
            tokio::spawn(async move {
                let offset = client.append(&[record]).await.unwrap().first;
                let acknowledged = Instant::now();
                view.wait_for(offset).await.unwrap();
                acknowledged.elapsed()
            })
        };
        let mut lags = Vec::new();
        let load = async {
            measure(0).await.unwrap();
            let (mut ticks, mut pending) = (tokio::time::interval(Duration::from_millis(1)), Vec::new());
            for i in 0..pick(4000, 20) {
                ticks.tick().await;
                pending.push(measure(i));
            }
            for lag in pending {
                lags.push(lag.await.unwrap());
            }
        };
        view.run_until(load).await.unwrap();
        lags.sort();
        lags
    }
}

/// Inserts a table's rows from memory into an equal table, in one durable transaction.
fn insert_rows(path: &Path, table: &str) -> Duration {
    let connection = Connection::open(path).unwrap();
    let mut select = connection.prepare(&format!("SELECT * FROM {table}")).unwrap();
    let rows = select.query_map([], |row| (0..7).map(|column| row.get(column)).collect::<Result<Vec<Value>, _>>());
    let rows: Vec<_> = rows.unwrap().map(Result::unwrap).collect();
    let schema: String =
        connection.query_row("SELECT sql FROM sqlite_schema WHERE name = ?1", [table], |row| row.get(0)).unwrap();
    connection
        .execute_batch(&format!("PRAGMA synchronous = FULL; {}", schema.replace(table, &format!("{table}_bulk"))))
        .unwrap();
    let started = Instant::now();
    connection.execute_batch("BEGIN").unwrap();
    let mut insert = connection.prepare(&format!("INSERT INTO {table}_bulk VALUES (?, ?, ?, ?, ?, ?, ?)")).unwrap();
    for row in &rows {
        insert.execute(params_from_iter(row)).unwrap();
    }
    connection.execute_batch("COMMIT").unwrap();
    started.elapsed()
}

/// Copies a table's rows from memory into an equal table, with one binary `COPY`.
async fn copy_rows(url: &str, table: &str) -> Duration {
    let (client, io) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(io);
    let mut rows = Vec::new();
    let mut chunks = pin!(client.copy_out(&format!("COPY {table} TO STDOUT (FORMAT binary)")).await.unwrap());
    while let Some(chunk) = chunks.next().await {
        rows.extend_from_slice(&chunk.unwrap());
    }
    let rows = Bytes::from(rows);
    client.batch_execute(&format!("CREATE TABLE {table}_bulk (LIKE {table} INCLUDING ALL)")).await.unwrap();
    let started = Instant::now();
    let mut sink = pin!(client.copy_in(&format!("COPY {table}_bulk FROM STDIN (FORMAT binary)")).await.unwrap());
    for chunk in rows.chunks(64 << 10) {
        sink.send(rows.slice_ref(chunk)).await.unwrap();
    }
    sink.finish().await.unwrap();
    started.elapsed()
}
