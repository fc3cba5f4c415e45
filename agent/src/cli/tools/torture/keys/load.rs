//! Clients that get, put, swap, delete and watch a few keys, and record every request and response.

use super::super::clients::{Clients, TIMEOUT_MS, millis};
use super::super::notes::Shared;
use super::super::rng::Rng;
use super::encoding::{KEYS, STORE, number, text, version};
use quorate_client::client::{Client, ClientError, KeyWatch, Kv, Start};
use quorate_client::mutex::lock;
use quorate_protocol::api::Effect;
use quorate_protocol::history::Span;
use quorate_protocol::history::keys::{Change, Operation, Request, Response, Watch};
use quorate_protocol::kv::ChangeKind;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Range of delays between a client's operations.
pub(super) const PACE_MS: (u64, u64) = (2, 80);
/// Interval at which an idle watcher checks whether the run has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the watcher may take to catch up after the run, when the cluster is healthy.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(1);

/// Performs random operations until the run ends.
pub(in crate::cli::tools::torture) async fn operate(shared: Arc<Shared>, clients: Clients, mut rng: Rng) {
    // The revision of each key as this client last saw it.
    let mut revisions = [None; KEYS as usize];
    let mut key = 0;
    while shared.is_running() {
        // Often stay with a key, so that a swap has a chance to know its revision.
        if rng.chance(400) {
            key = rng.below(KEYS);
        }
        let known = &mut revisions[key as usize];
        let value = shared.next_value();
        let request = match rng.below(10) {
            0..4 => Request::Get,
            4..6 => Request::Put(value),
            6..9 => Request::Swap { expected: *known, value },
            _ => Request::Delete,
        };
        let kv = clients.pick(&mut rng).0.kv(STORE);
        let limit = millis(&mut rng, TIMEOUT_MS);
        *known = match record(&shared, key, request, limit, send(&kv, text(key), request)).await {
            Response::Read(found) => found.map(|version| version.revision),
            Response::Written(revision) => request.value().map(|_| revision),
            Response::Conflict(current) => current,
            Response::NotApplied | Response::Unknown => *known,
        };
        sleep(millis(&mut rng, PACE_MS)).await;
    }
}

async fn send(kv: &Kv, key: String, request: Request) -> Result<Response, ClientError> {
    Ok(match request {
        Request::Get => Response::Read(kv.get(key).await?.as_ref().map(version)),
        Request::Put(value) => Response::Written(kv.put(key, text(value)).await?),
        Request::Swap { expected: None, value } => Response::Written(kv.create(key, text(value)).await?),
        Request::Swap { expected: Some(at), value } => Response::Written(kv.update(key, text(value), at).await?),
        Request::Delete => match kv.delete(key).await? {
            deleted if deleted.count == 0 => Response::Read(None),
            deleted => Response::Written(deleted.revision),
        },
    })
}

/// Runs `sending`, cancels it after `limit`, and adds the operation to the history.
pub(super) async fn record(
    shared: &Shared,
    key: u64,
    request: Request,
    limit: Duration,
    sending: impl Future<Output = Result<Response, ClientError>>,
) -> Response {
    let asked = shared.now();
    let response = match timeout(limit, sending).await {
        Ok(Ok(response)) => response,
        Ok(Err(ClientError::KeyConflict { current, .. })) => Response::Conflict(current),
        Ok(Err(error)) => {
            shared.check_error(&error, "an operation on a key");
            if error.effect() == Effect::Unknown { Response::Unknown } else { Response::NotApplied }
        }
        Err(_) => Response::Unknown,
    };
    let response =
        if (request, response) == (Request::Get, Response::Unknown) { Response::NotApplied } else { response };
    let span = Span { asked, ended: shared.now() };
    shared.count_operation();
    lock(&shared.keys).history.operations.push(Operation { key, span, request, response });
    response
}

/// Watches the whole store until the run ends. A watch that a trim has overtaken is replaced by a new one.
pub(in crate::cli::tools::torture) async fn watch(shared: Arc<Shared>, client: Client) {
    let mut start = Start::Offset(0);
    while shared.is_running() {
        match client.kv(STORE).watch("", start).await {
            Ok(changes) => {
                let watch = follow(&shared, changes).await;
                lock(&shared.keys).history.watches.push(watch);
                start = Start::End;
            }
            Err(error) => shared.check_error(&error, "a watch"),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Records the changes of one watch until it fails, or the run has ended and it has reported every change.
async fn follow(shared: &Shared, mut changes: KeyWatch) -> Watch {
    let mut watch = Watch { from: changes.position().unwrap_or(0), changes: Vec::new() };
    let mut stopped = None;
    let failure = loop {
        match timeout(POLL_INTERVAL, changes.next()).await {
            Ok(Some(Ok(change))) => {
                let value = (change.kind != ChangeKind::Delete).then(|| number(&change.value));
                watch.changes.push((change.revision, Change { key: number(change.key.as_bytes()), value }));
            }
            Ok(Some(Err(ClientError::Trimmed { .. }))) => {
                lock(&shared.keys).watches_trimmed += 1;
                return watch;
            }
            Ok(Some(Err(error))) => break format!("a watch failed: {error}"),
            Ok(None) => break "a watch ended without an error".into(),
            Err(_) if shared.is_running() => {}
            Err(_) => {
                let next = watch.changes.last().map_or(watch.from, |(revision, _)| revision + 1);
                let Some(missing) = lock(&shared.keys).history.log.range(next..).next().map(|(at, _)| *at) else {
                    return watch;
                };
                if stopped.get_or_insert_with(Instant::now).elapsed() > CATCH_UP_TIMEOUT {
                    break format!("a watch never reported the change at {missing}");
                }
            }
        }
    };
    lock(&shared.unexpected).push(failure);
    watch
}
