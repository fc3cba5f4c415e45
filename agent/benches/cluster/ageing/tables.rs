//! The agent's CPU time and written bytes for one more row of a table: nearly empty, at 95 %, and while it evicts.

use super::agent;
use super::rows::{Table, Writer};
use crate::fleet::{RUNTIME, cpu_ns};
use crate::settings::{pause, pick, setting};
use futures_util::{StreamExt, stream};
use quorate_protocol::access::OwnerRole;
use std::fs;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The time for a checkpoint to end, and for rows to expire.
const SETTLE: Duration = Duration::from_secs(3);
const ROUNDS: usize = 3;

/// A table that is being filled.
struct Filling<'a> {
    table: &'a Table,
    writers: Vec<Writer>,
    pid: u32,
    rows: usize,
}

impl Filling<'_> {
    /// Returns the writer of the request that starts with `row`. The writers take turns.
    fn writer(&self, row: usize) -> &Writer {
        &self.writers[row / self.table.rows_per_request % self.writers.len()]
    }

    async fn fill_to(&mut self, percent: usize) {
        let until = Instant::now() + Duration::from_secs(setting("QUORATE_AGEING_FILL_S", 120, 120));
        let table = self.table;
        // A table that does not evict must have space for the rows that are measured.
        let reserved = if table.evicts { 0 } else { ROUNDS * table.rows_per_round };
        let end = pick((table.capacity * percent / 100).min(table.capacity - reserved), self.rows + 1);
        let firsts = (self.rows..end).step_by(table.rows_per_request).take_while(|_| Instant::now() < until);
        let requests = stream::iter(firsts).map(async |first| {
            let rows = first..end.min(first + table.rows_per_request);
            self.writer(first).add(table.name, rows.clone()).await;
            rows.len()
        });
        self.rows += requests.buffer_unordered(table.in_flight).fold(0, async |sum, rows| sum + rows).await;
        sleep(pause(SETTLE)).await;
    }

    /// Adds rows one at a time. Returns the microseconds and the bytes for each, as the medians of three rounds.
    async fn cost(&mut self) -> [f64; 2] {
        let count = pick(self.table.rows_per_round, 1);
        let mut rounds = Vec::new();
        for _ in 0..pick(ROUNDS, 1) {
            let before = usage(self.pid);
            for row in self.rows..self.rows + count {
                self.writer(row).add(self.table.name, row..row + 1).await;
            }
            self.rows += count;
            let after = usage(self.pid);
            rounds.push([0, 1].map(|kind| after[kind].saturating_sub(before[kind])));
        }
        [0, 1].map(|kind| {
            rounds.sort_by_key(|round| round[kind]);
            rounds[rounds.len() / 2][kind] as f64 / count as f64
        })
    }
}

/// Returns the CPU time of a process in microseconds, and the bytes that it has written to files.
fn usage(pid: u32) -> [u64; 2] {
    let io = fs::read_to_string(format!("/proc/{pid}/io")).unwrap();
    [cpu_ns(pid) / 1000, io.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok()).unwrap()]
}

pub(super) fn measure(table: &Table) {
    let cluster = agent::start_with_authority();
    let identities: Vec<_> =
        table.clients.iter().map(|name| agent::log_in(&cluster, name, OwnerRole::Append)).collect();
    let admin = agent::log_in(&cluster, "operator", OwnerRole::Admin);
    RUNTIME.block_on(async {
        let admin = Writer::connect(cluster.addr("n1"), admin).await;
        admin.shorten_deduplication().await;
        let mut writers = Vec::new();
        for identity in identities {
            writers.push(Writer::connect(cluster.addr("n1"), identity).await);
        }
        if writers.is_empty() {
            writers.push(admin);
        }
        let mut filling = Filling { table, writers, pid: cluster.pid("n1"), rows: 0 };
        let [empty_us, empty_bytes] = filling.cost().await;
        print!("{:16} empty: {empty_us:5.0} µs, {empty_bytes:5.0} B", table.name);
        for percent in [95].into_iter().chain(table.evicts.then_some(100)) {
            filling.fill_to(percent).await;
            let reached = 100.0 * filling.rows as f64 / table.capacity as f64;
            let [us, bytes] = filling.cost().await;
            print!(
                " | {reached:.0} %: {us:5.0} µs ({:.1}x), {bytes:5.0} B ({:.1}x)",
                us / empty_us,
                bytes / empty_bytes
            );
        }
        println!();
    });
}
