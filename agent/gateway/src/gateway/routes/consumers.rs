//! Consumers. The agent keeps no state between their requests: each poll commits, renews the lease and reads on.
//!
//! With a topic, one client owns the consumer in all shards. Its cursor then carries each shard's fencing token.

use crate::gateway::call::Call;
#[cfg(test)]
use crate::gateway::call::IdempotencyHeader;
use crate::gateway::cursor::{Cursor, LogTag, Position};
use crate::gateway::logs::TargetParams;
#[cfg(test)]
use crate::gateway::page::PageObject;
use crate::gateway::page::PageParams;
use crate::gateway::problem::{Problem, ProblemCode};
use crate::gateway::query::DurationParam;
use crate::gateway::response::Json;
use crate::gateway::route_table::{Routes, routes};
use crate::gateway::selection::{Located, Selection, check_position, parse_offset};
use crate::json::consumer::{ConsumerObject, describe};
use crate::json::record::Values;
use axum::response::Response;
use futures_util::future::{join_all, try_join_all};
use quorate_client::client::{Client, ClientError, Code, ConsumerInfo, RecordFilter};
use quorate_protocol::api::{Commit, ReadLevel, Start, TailFrom};
use quorate_protocol::consumers::{LEASE_DEFAULT, check_lease};
use quorate_protocol::limits::{check_id, check_readable_stream, shown};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;

const WAIT_MAX: Duration = Duration::from_mins(1);

pub(super) fn routes() -> Routes {
    routes! {
        post "/v1/consumers/open" => open,
        post "/v1/consumers/poll" => poll,
        post "/v1/consumers/close" => close,
        post "/v1/consumers/renew" => renew,
        post "/v1/consumers/seek" => seek,
        post "/v1/consumers/drop" => delete,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct NameParams {
    /// The consumer's name.
    name: String,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct OpenParams {
    /// The one stream that a new consumer reads.
    stream: Option<String>,
    /// Where a new consumer starts: `start`, `end`, an offset, `-N` or a time. Without it, the consumer must exist.
    offset: Option<String>,
    /// Fences the current owner, in place of failing or waiting.
    take_over: Option<bool>,
    /// Makes retention spare the records that the consumer has not processed.
    hold_back: Option<bool>,
    /// How long to wait for another owner to release the consumer: at most 60s.
    #[cfg_attr(test, param(inline))]
    wait: Option<DurationParam>,
    /// How long the caller keeps the consumer without a request: 2s to 1h, and 10s by default.
    #[cfg_attr(test, param(inline))]
    lease: Option<DurationParam>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct OwnerParams {
    /// The fencing token from `open`.
    fence: u64,
    /// The cursor from `open`, or of the last page or record that was processed. It is committed.
    cursor: String,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct ValuesParams {
    #[cfg_attr(test, param(inline))]
    values: Option<Values>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct SeekParams {
    /// The new position: `start`, `end`, an offset, `-N` or a time.
    offset: String,
}

/// An open consumer.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct OpenedConsumerObject {
    v: u32,
    /// The fencing token, which is larger than that of every previous owner.
    fence: u64,
    /// The committed position.
    cursor: String,
}

/// The consumer in each log that the request concerns.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ChangedConsumersObject {
    v: u32,
    consumers: Vec<ChangedConsumerObject>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ChangedConsumerObject {
    /// The shard, or 0 for the main log.
    shard: u32,
    #[serde(flatten)]
    consumer: ConsumerObject,
}

/// Returns the logs of the consumer `name`, and their tag.
async fn logs_of<P: Sync>(call: &Call<P>, name: &str, target: &TargetParams) -> Result<(LogTag, Vec<Client>), Problem> {
    check_id("consumer name", name)?;
    LogTag::bind(&call.logs(target).await?.clients()).await
}

fn parse_start(offset: &str, logs: usize) -> Result<Start, Problem> {
    let position = parse_offset(offset)?;
    if position.until.is_some() {
        return Err(Problem::usage("a consumer has no range", "give only its start"));
    }
    check_position(position, logs).map(|()| position.start)
}

/// Opens a consumer, and acquires its lease.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/consumers/open", tag = "consumers", operation_id = "open_consumer",
    params(NameParams, OpenParams, TargetParams, IdempotencyHeader),
    responses((status = OK, description = "The caller owns the consumer.", body = OpenedConsumerObject))
))]
async fn open(call: Call<(NameParams, OpenParams, TargetParams)>) -> Result<Json<OpenedConsumerObject>, Problem> {
    let (NameParams { name }, OpenParams { stream, offset, take_over, hold_back, wait, lease }, target) = &call.params;
    stream.as_deref().map_or(Ok(()), check_readable_stream)?;
    let (wait, claim, started) = (DurationParam::wait(*wait, WAIT_MAX)?, call.claim("")?, Instant::now());
    let lease = lease.map_or(LEASE_DEFAULT, |lease| lease.0);
    check_lease(lease)?;
    let (tag, logs) = logs_of(&call, name, target).await?;
    let (start, takes_over) =
        (offset.as_ref().map(|it| parse_start(it, logs.len())).transpose()?, *take_over == Some(true));
    // The leader would hold the request for some seconds, in case the owner releases the consumer.
    if wait.is_zero() && !takes_over && call.idempotency_key()?.is_none() {
        let info = logs[0].consumer_info(name).await.map_err(Problem::of_read)?;
        if info.is_some_and(|info| info.is_owned) {
            return Err(owned(name));
        }
    }
    let open_in = |log: &Client| {
        let consume = stream.iter().fold(log.consumer(name).lease(lease), |consume, stream| consume.stream(stream));
        let consume = start.into_iter().fold(consume, |consume, start| consume.begin(start));
        let consume = if *hold_back == Some(true) { consume.hold_back() } else { consume };
        consume.open_unmanaged(claim, takes_over, started + wait)
    };
    // Competing clients must not each get some shards, so the first one decides.
    let mut opened = vec![open_in(&logs[0]).await];
    if opened[0].is_ok() {
        opened.extend(join_all(logs[1..].iter().map(open_in).collect::<Vec<_>>()).await);
    }
    let infos = match opened.iter().cloned().collect::<Result<Vec<ConsumerInfo>, ClientError>>() {
        Ok(infos) => infos,
        Err(error) => {
            let acquired = logs.iter().zip(&opened).filter_map(|(log, info)| Some((log, info.as_ref().ok()?)));
            let releases = acquired.map(|(log, info)| log.commit_consumer(commit_of(name, position_of(info)), true));
            let is_partial = !join_all(releases.collect::<Vec<_>>()).await.is_empty() || !error.is_safe_to_repeat();
            if error.is_not_found() && !is_partial {
                check_start(&logs[0], start).await?;
            }
            return Err(open_problem(error, name, is_partial));
        }
    };
    let lease_ms = (lease != LEASE_DEFAULT).then_some(lease.as_millis() as u64);
    let positions = infos.iter().map(|info| Position { lease_ms, ..position_of(info) }).collect();
    let cursor = Cursor { tag, stream: infos[0].stream.clone(), positions };
    // The lease may have begun long before this response, or with an earlier request that this one repeats.
    if started.elapsed() > lease / 10 || call.idempotency_key()?.is_some() {
        commit(&logs, name, &cursor, false).await.map_err(Problem::in_doubt)?;
    }
    Ok(Json(OpenedConsumerObject { v: 1, fence: infos[0].token, cursor: cursor.to_string() }))
}

/// Fails if `start` is an offset that `log` does not have.
async fn check_start(log: &Client, start: Option<Start>) -> Result<(), Problem> {
    let Some(start @ (Start::Offset(_) | Start::AfterFirst(_))) = start else { return Ok(()) };
    let end = log.barrier().await.map_err(Problem::of_read)?;
    let first = log.status().await.map_err(Problem::of_read)?.first;
    let offset = match start {
        Start::AfterFirst(count) => first.saturating_add(count),
        Start::Offset(offset) => offset,
        _ => first,
    };
    if offset > end {
        let what = format!("offset {offset} does not exist yet: the next record gets {end}");
        return Err(Problem::not_found(what, format!("start at {end} or before")));
    }
    if offset >= first {
        return Ok(());
    }
    let problem = Problem::trimmed(offset, first);
    Err(if log.is_compacted() { problem.missing_tombstones() } else { problem })
}

fn owned(name: &str) -> Problem {
    let hint = "add wait or take_over; a dead client owns it until its lease ends";
    Problem::conflict(format!("another client owns the consumer {}", shown(name)), hint)
}

/// `is_partial` means that the consumer may have been created or taken over, at least in some shards.
fn open_problem(error: ClientError, name: &str, is_partial: bool) -> Problem {
    let problem = match error {
        ClientError::Failed(failure) if failure.code == Code::Late => owned(name),
        error if error.is_not_found() => {
            Problem::of_read(error).with_hint("a new consumer needs an offset, such as start")
        }
        error => Problem::of_idempotent_write(error),
    };
    if is_partial { problem.in_doubt() } else { problem }
}

fn position_of(info: &ConsumerInfo) -> Position {
    Position {
        next: info.position,
        next_seq: info.number,
        fence: Some(info.token),
        boundary: info.boundary,
        ..Position::default()
    }
}

fn commit_of(name: &str, at: Position) -> Commit {
    Commit { consumer: name.into(), token: at.fence.unwrap_or(0), position: at.next, number: at.next_seq.unwrap_or(0) }
}

impl OwnerParams {
    /// Returns the cursor, if it belongs to these logs and this fencing token.
    fn cursor(&self, tag: LogTag, logs: usize) -> Result<Cursor, Problem> {
        let cursor = Cursor::parse(&self.cursor)?;
        cursor.check(tag, logs)?;
        if cursor.positions.iter().any(|at| at.fence.is_none()) || cursor.positions[0].fence != Some(self.fence) {
            let hint = "use the cursor that `open` or `poll` has returned with this fence";
            return Err(Problem::usage("the cursor does not belong to this fence", hint));
        }
        Ok(cursor)
    }
}

/// Finds the records after `cursor`. Fails if it is beyond the end, because the leader would commit it unchecked.
async fn locate(logs: &[Client], cursor: &Cursor) -> Result<Located, Problem> {
    let from = TailFrom { stream: cursor.stream.clone(), read: ReadLevel::Linear, ..TailFrom::default() };
    Selection { logs: logs.to_vec(), from, filter: RecordFilter::default() }.resume(cursor.tag, cursor.clone()).await
}

async fn commit(logs: &[Client], name: &str, cursor: &Cursor, releases: bool) -> Result<(), Problem> {
    let commits =
        logs.iter().zip(&cursor.positions).map(|(log, at)| log.commit_consumer(commit_of(name, *at), releases));
    all_applied(join_all(commits.collect::<Vec<_>>()).await)
}

/// Returns the first error of the writes to several logs. Its outcome is certain only if all have failed for certain.
fn all_applied(results: Vec<Result<(), ClientError>>) -> Result<(), Problem> {
    let may_be_applied = |result: &Result<(), ClientError>| {
        result.as_ref().err().is_none_or(|error| error.is_temporary() || !error.is_safe_to_repeat())
    };
    let is_in_doubt = results.iter().any(may_be_applied);
    let result = results.into_iter().collect::<Result<(), _>>().map_err(Problem::of_idempotent_write);
    result.map_err(|problem| if is_in_doubt { problem.in_doubt() } else { problem })
}

/// Commits a cursor, renews the lease, and reads the next page.
///
/// Process the records, and poll again with the page's cursor before the lease ends. If they take longer, renew it with
/// the cursor of the last processed record. A repeated poll returns the same records.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/consumers/poll", tag = "consumers", operation_id = "poll_consumer",
    params(NameParams, OwnerParams, PageParams, ValuesParams, TargetParams),
    responses((status = OK, description = "The cursor is committed, and these records follow it.", body = PageObject))
))]
async fn poll(
    call: Call<(NameParams, OwnerParams, PageParams, ValuesParams, TargetParams)>,
) -> Result<Response, Problem> {
    let (NameParams { name }, owner, page, ValuesParams { values }, target) = &call.params;
    let lease_ms = Cursor::parse(&owner.cursor)?.positions.first().and_then(|position| position.lease_ms);
    // The client needs the other half of the lease for its records.
    let wait_max = lease_ms.map_or(LEASE_DEFAULT, Duration::from_millis) / 2;
    let mut page = page.start((&call.caller.quota, call.client.timeout()), wait_max.min(WAIT_MAX), *values)?;
    page.is_for_consumer = true;
    call.check_serves_reads()?;
    let (tag, logs) = logs_of(&call, name, target).await?;
    let cursor = owner.cursor(tag, logs.len())?;
    let located = locate(&logs, &cursor).await?;
    let read = async { Ok(page.read(located).await) };
    // A failed commit ends the read at once. A failed read waits for the commit, whose result matters more.
    let ((), page) = tokio::try_join!(commit(&logs, name, &cursor, false), read)?;
    page.map_err(|problem: Problem| match problem.code() {
        ProblemCode::Trimmed if !logs[0].is_compacted() => {
            problem.with_hint("close the consumer, and seek it to `first` or `start`").in_doubt()
        }
        _ => problem.in_doubt(),
    })
}

/// Commits a cursor and renews the lease, without reading.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/consumers/renew", tag = "consumers", operation_id = "renew_consumer",
    params(NameParams, OwnerParams, TargetParams),
    responses((status = OK, description = "The caller still owns the consumer.", body = OpenedConsumerObject))
))]
async fn renew(call: Call<(NameParams, OwnerParams, TargetParams)>) -> Result<Json<OpenedConsumerObject>, Problem> {
    commit_requested(&call, false).await?;
    let OwnerParams { fence, cursor } = call.params.1;
    Ok(Json(OpenedConsumerObject { v: 1, fence, cursor }))
}

/// Commits the request's cursor, and returns its logs.
async fn commit_requested(
    call: &Call<(NameParams, OwnerParams, TargetParams)>,
    releases: bool,
) -> Result<Vec<Client>, Problem> {
    let (NameParams { name }, owner, target) = &call.params;
    let (tag, logs) = logs_of(call, name, target).await?;
    let cursor = owner.cursor(tag, logs.len())?;
    locate(&logs, &cursor).await?;
    commit(&logs, name, &cursor, releases).await.map(|()| logs)
}

/// Commits a cursor, and releases the lease.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/consumers/close", tag = "consumers", operation_id = "close_consumer",
    params(NameParams, OwnerParams, TargetParams),
    responses((status = OK, description = "The consumer has no owner.", body = ChangedConsumersObject))
))]
async fn close(call: Call<(NameParams, OwnerParams, TargetParams)>) -> Result<Json<ChangedConsumersObject>, Problem> {
    let logs = commit_requested(&call, true).await?;
    state_of(&logs, &call.params.0.name).await.map(Json).map_err(|error| Problem::unknown(error.what()))
}

/// Moves a consumer that has no owner.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/consumers/seek", tag = "consumers", operation_id = "seek_consumer",
    params(NameParams, SeekParams, TargetParams),
    responses((status = OK, description = "The consumer is moved.", body = ChangedConsumersObject))
))]
async fn seek(call: Call<(NameParams, SeekParams, TargetParams)>) -> Result<Json<ChangedConsumersObject>, Problem> {
    let (NameParams { name }, SeekParams { offset }, target) = &call.params;
    let (_, logs) = logs_of(&call, name, target).await?;
    let start = parse_start(offset, logs.len())?;
    let logs = unowned(logs, name).await?;
    check_start(&logs[0], Some(start)).await?;
    all_applied(join_all(logs.iter().map(|log| log.seek_consumer(name, start)).collect::<Vec<_>>()).await)?;
    state_of(&logs, name).await.map(Json).map_err(|error| Problem::unknown(error.what()))
}

/// Deletes a consumer that has no owner.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/consumers/drop", tag = "consumers", operation_id = "drop_consumer",
    params(NameParams, TargetParams),
    responses((status = OK, description = "The consumer is deleted.", body = ChangedConsumersObject))
))]
async fn delete(call: Call<(NameParams, TargetParams)>) -> Result<Json<ChangedConsumersObject>, Problem> {
    let (NameParams { name }, target) = &call.params;
    let logs = unowned(logs_of(&call, name, target).await?.1, name).await?;
    all_applied(join_all(logs.iter().map(|log| log.drop_consumer(name)).collect::<Vec<_>>()).await)?;
    Ok(Json(ChangedConsumersObject { v: 1, consumers: Vec::new() }))
}

/// Returns the logs that have the consumer. Fails if there is none, or if it has an owner in any.
async fn unowned(logs: Vec<Client>, name: &str) -> Result<Vec<Client>, Problem> {
    let infos = try_join_all(logs.iter().map(|log| log.consumer_info(name)).collect::<Vec<_>>()).await;
    let infos = infos.map_err(Problem::of_read)?;
    if infos.iter().flatten().any(|info| info.is_owned) {
        return Err(owned(name).with_hint("close it first; a dead client owns it until its lease ends"));
    }
    let logs: Vec<Client> = logs.into_iter().zip(infos).filter_map(|(log, info)| info.map(|_| log)).collect();
    if logs.is_empty() {
        return Err(Problem::not_found(
            format!("there is no consumer {}", shown(name)),
            "GET /v1/consumers lists them",
        ));
    }
    Ok(logs)
}

async fn state_of(logs: &[Client], name: &str) -> Result<ChangedConsumersObject, ClientError> {
    let mut consumers = Vec::new();
    for log in logs {
        let described = describe(log, log.consumer_info(name).await?.into_iter().collect()).await;
        consumers
            .extend(described.into_iter().map(|it| ChangedConsumerObject { shard: log.shard_number(), consumer: it }));
    }
    Ok(ChangedConsumersObject { v: 1, consumers })
}
