//! Clients that contend for one lock and fence their writes with its token.
//!
//! A holder ignores the loss of its lock and also writes after the release, as a paused process would.

use super::super::clients::{TIMEOUT_MS, millis};
use super::super::notes::Shared;
use super::super::payload::RECORDS;
use super::super::rng::Rng;
use super::encoding::{KEYS, LOCK, STORE, text};
use super::load::{PACE_MS, record};
use super::recording::FencedRequest;
use quorate_client::client::{AppendOptions, Client, ClientError};
use quorate_client::mutex::lock;
use quorate_protocol::api::Expect;
use quorate_protocol::history::Span;
use quorate_protocol::history::keys::{Request, Response};
use quorate_protocol::history::locks::Grant;
use quorate_protocol::kv::Compare;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Range of the lock's time to live. Many faults outlast the short ones; the long ones suit a slow machine.
const TTL_MS: (u64, u64) = (1_000, 6_000);
/// Maximum number of writes under one grant.
const WRITES_MAX: u64 = 6;
/// Interval at which a holder checks whether it still holds the lock, and a waiter whether the run has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Takes the lock, writes and releases it, until the run ends.
pub(in crate::cli::tools::torture) async fn hold(shared: Arc<Shared>, client: Client, mut rng: Rng) {
    let kv = client.kv(STORE);
    while shared.is_running() {
        sleep(millis(&mut rng, PACE_MS)).await;
        let asked = shared.now();
        let acquired = tokio::select! {
            acquired = kv.lock(LOCK, millis(&mut rng, TTL_MS)) => acquired,
            () = until_stopped(&shared) => break,
        };
        shared.count_operation();
        let held = match acquired {
            Ok(held) => held,
            Err(error) => {
                shared.check_error(&error, "a request for a lock");
                continue;
            }
        };
        let (token, span) = (held.token(), Span { asked, ended: shared.now() });
        let mut held_until = None;
        let observing = async {
            loop {
                // Read the clock first: the lock was held then if it is not lost afterwards.
                let now = shared.now();
                if !held.is_lost() {
                    held_until = Some(now);
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let writing = async {
            for _ in 0..rng.between(1, WRITES_MAX) {
                write(&shared, &client, token, &mut rng).await;
                sleep(millis(&mut rng, PACE_MS)).await;
            }
        };
        tokio::select! {
            () = observing => {}
            () = writing => {}
        }
        lock(&shared.keys).locks_lost += u64::from(held.is_lost());
        let released = held.release().await.inspect_err(|error| shared.check_error(error, "a release"));
        let released = released.ok().map(|()| shared.now());
        lock(&shared.keys).grants.push(Grant { token, span, held_until, released });
        write(&shared, &client, token, &mut rng).await;
    }
}

async fn until_stopped(shared: &Shared) {
    while shared.is_running() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Puts a key or appends a record, on the condition that the lock is held with `token`.
async fn write(shared: &Shared, client: &Client, token: u64, rng: &mut Rng) {
    let value = shared.next_value();
    let (asked, limit) = (shared.now(), millis(rng, TIMEOUT_MS));
    let is_refused = if rng.chance(500) {
        put(shared, client, token, (rng.below(KEYS), value), limit).await
    } else {
        append(shared, client, token, value, limit).await
    };
    lock(&shared.keys).fenced.push(FencedRequest { token, asked, value, is_refused });
}

/// Returns whether the put was refused because of its token.
async fn put(shared: &Shared, client: &Client, token: u64, (key, value): (u64, u64), limit: Duration) -> bool {
    let (kv, mut is_refused) = (client.kv(STORE), false);
    let sending = async {
        let result = kv.txn().when([Compare::held(LOCK, token)]).put(text(key), text(value)).commit().await?;
        is_refused = !result.succeeded;
        Ok(if is_refused { Response::NotApplied } else { Response::Written(result.revision) })
    };
    record(shared, key, Request::Put(value), limit, sending).await;
    is_refused
}

/// Returns whether the append was refused because of its token.
async fn append(shared: &Shared, client: &Client, token: u64, value: u64, limit: Duration) -> bool {
    let options = AppendOptions::new(None, vec![Expect::Held { store: STORE.into(), lock: LOCK.into(), token }]);
    let asked = shared.now();
    let result = client.append_on_within(options, &[RECORDS.record(value)], limit).await;
    shared.record_append(vec![value], asked, shared.outcome(&result, "a fenced append"));
    matches!(result, Err(ClientError::Conflict { .. } | ClientError::LockLost { .. }))
}
