//! The routes that list streams and consumers in pages, for one log or for all shards of a topic.

use crate::gateway::call::Call;
use crate::gateway::logs::TargetParams;
use crate::gateway::problem::{Problem, ProblemCode};
use crate::gateway::response::Json;
use crate::gateway::route_table::{Routes, routes};
use crate::json::consumer::{self, ConsumerObject, ShardConsumerObject};
use crate::json::stream::{self, StreamObject};
use futures_util::future::join_all;
use quorate_client::client::{Client, ClientError};
use quorate_protocol::api::{ConsumerInfo, StreamInfo};
use serde::{Deserialize, Serialize};

const ROWS_DEFAULT: u32 = 100;
const ROWS_MAX: u32 = 10_000;
/// The number of rows that are fetched from all shards together, to choose a page from them.
const CANDIDATES_MAX: usize = 2 * ROWS_MAX as usize;

pub(super) fn routes() -> Routes {
    routes! {
        get "/v1/streams" => streams,
        get "/v1/consumers" => consumers,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct PageParams {
    /// Only names that sort after this one: the last name of the previous page.
    after: Option<String>,
    /// The maximum number of rows. The rows of one name in the shards of a topic are never split between pages, even if
    /// they exceed it. Only `more` says whether the list goes on.
    #[cfg_attr(test, param(minimum = 1, maximum = 10_000, default = 100))]
    limit: Option<u32>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct StreamsParams {
    /// Only streams whose names begin with this.
    prefix: Option<String>,
}

/// A shard whose rows are missing from a page.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct FailedShard {
    shard: u32,
    code: ProblemCode,
    message: String,
    /// Always `none`, because a list changes nothing.
    outcome: &'static str,
}

/// A page of streams, sorted by name and then by shard.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct StreamsPage {
    v: u32,
    streams: Vec<StreamRow>,
    /// With `topic`: the shards that did not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    failed: Option<Vec<FailedShard>>,
    /// Whether there are streams after the last one of this page.
    more: bool,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct StreamRow {
    /// With `topic`: the shard that the row describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    shard: Option<u32>,
    #[serde(flatten)]
    stream: StreamObject,
}

/// A page of consumers, sorted by name and then by shard.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ConsumersPage {
    v: u32,
    consumers: Vec<ConsumerRow>,
    /// With `topic`: the shards that did not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    failed: Option<Vec<FailedShard>>,
    /// Whether there are consumers after the last one of this page.
    more: bool,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ConsumerRow {
    /// With `topic`: the shard that the row describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    shard: Option<u32>,
    #[serde(flatten)]
    consumer: ConsumerObject,
    /// With `topic`: the id of the group's worker that owns the consumer, or null.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(value_type = Option<String>))]
    worker: Option<Option<String>>,
}

/// Lists streams with their record counts and sizes.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/streams", tag = "cluster", operation_id = "list_streams",
    params(StreamsParams, TargetParams, PageParams),
    responses((status = OK, description = "A page of streams.", body = StreamsPage))
))]
async fn streams(call: Call<(StreamsParams, TargetParams, PageParams)>) -> Result<Json<StreamsPage>, Problem> {
    let (StreamsParams { prefix }, target, page) = &call.params;
    let table = Streams { prefix: prefix.as_deref().unwrap_or_default() };
    let Page { rows, failed, more } = read_page(&call, &table, target, page).await?;
    Ok(Json(StreamsPage { v: 1, streams: rows, failed, more }))
}

/// Lists consumers with their positions and lag.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/consumers", tag = "consumers", operation_id = "list_consumers", params(TargetParams, PageParams),
    responses((status = OK, description = "A page of consumers.", body = ConsumersPage))
))]
async fn consumers(call: Call<(TargetParams, PageParams)>) -> Result<Json<ConsumersPage>, Problem> {
    let (target, page) = &call.params;
    let Page { mut rows, failed, more } = read_page(&call, &Consumers, target, page).await?;
    // An idle time needs all shards, and one that has just failed would only delay the response.
    if failed.as_ref().is_none_or(Vec::is_empty)
        && let Some(log) = call.logs(target).await?.clients().first()
    {
        consumer::add_idle_times(log, rows.iter_mut().map(|row| &mut row.consumer).collect()).await;
    }
    Ok(Json(ConsumersPage { v: 1, consumers: rows, failed, more }))
}

/// A table that each log has, sorted by name. Describing an entry may read the log, so only those of the page are.
trait Table {
    type Entry;
    type Row;

    fn name(entry: &Self::Entry) -> &str;

    async fn list(&self, log: &Client, after: &str, limit: usize) -> Result<Vec<Self::Entry>, ClientError>;

    /// Returns one row for each entry, in the same order. `shard` is set if the log is listed as part of a topic.
    async fn describe(log: &Client, shard: Option<u32>, all: Vec<Self::Entry>) -> Result<Vec<Self::Row>, ClientError>;
}

struct Streams<'a> {
    prefix: &'a str,
}

impl Table for Streams<'_> {
    type Entry = StreamInfo;
    type Row = StreamRow;

    fn name(entry: &StreamInfo) -> &str {
        &entry.name
    }

    async fn list(&self, log: &Client, after: &str, limit: usize) -> Result<Vec<StreamInfo>, ClientError> {
        stream::list(log, self.prefix, after, limit).await
    }

    async fn describe(log: &Client, shard: Option<u32>, all: Vec<StreamInfo>) -> Result<Vec<StreamRow>, ClientError> {
        Ok(stream::describe(log, all).await?.into_iter().map(|stream| StreamRow { shard, stream }).collect())
    }
}

struct Consumers;

impl Table for Consumers {
    type Entry = ConsumerInfo;
    type Row = ConsumerRow;

    fn name(entry: &ConsumerInfo) -> &str {
        &entry.name
    }

    async fn list(&self, log: &Client, after: &str, limit: usize) -> Result<Vec<ConsumerInfo>, ClientError> {
        log.consumers_after(after, limit).await
    }

    async fn describe(
        log: &Client,
        shard: Option<u32>,
        all: Vec<ConsumerInfo>,
    ) -> Result<Vec<ConsumerRow>, ClientError> {
        Ok(if shard.is_some() {
            let row = |ShardConsumerObject { consumer, worker }| ConsumerRow { shard, consumer, worker: Some(worker) };
            consumer::describe_in_shard(log, all).await.into_iter().map(row).collect()
        } else {
            let row = |consumer| ConsumerRow { shard, consumer, worker: None };
            consumer::describe(log, all).await.into_iter().map(row).collect()
        })
    }
}

struct Page<R> {
    rows: Vec<R>,
    failed: Option<Vec<FailedShard>>,
    more: bool,
}

/// Reads one page from the selected logs. Fails only if none of them answers.
async fn read_page<T: Table, P: Sync>(
    call: &Call<P>,
    table: &T,
    target @ TargetParams { topic, .. }: &TargetParams,
    PageParams { after, limit }: &PageParams,
) -> Result<Page<T::Row>, Problem> {
    let Some(limit) = Some(limit.unwrap_or(ROWS_DEFAULT)).filter(|limit| (1..=ROWS_MAX).contains(limit)) else {
        return Err(Problem::usage("limit is out of range", format!("use 1 to {ROWS_MAX}")));
    };
    let (limit, after) = (limit as usize, after.as_deref().unwrap_or_default());
    let _reader = call.caller.quota.reader()?;
    let logs = call.logs(target).await?.clients();
    let share = limit.min(CANDIDATES_MAX.div_ceil(logs.len().max(1)));
    let lists = join_all(logs.iter().map(|log| table.list(log, after, share + 1))).await;
    let names: Vec<Vec<&str>> = lists.iter().flatten().map(|list| list.iter().map(T::name).collect()).collect();
    let end = first_beyond_page(&names, share, limit).map(str::to_owned);

    let mut descriptions = Vec::new();
    for (log, list) in logs.iter().zip(lists) {
        let end = end.as_deref();
        descriptions.push(async move {
            let mut entries = list?;
            entries.retain(|entry| end.is_none_or(|end| T::name(entry) < end));
            let names: Vec<String> = entries.iter().map(|entry| T::name(entry).to_owned()).collect();
            let rows = T::describe(log, topic.is_some().then(|| log.shard_number()), entries).await?;
            Ok::<_, ClientError>((names, rows))
        });
    }
    let (mut rows, mut errors) = (Vec::new(), Vec::new());
    for (result, log) in join_all(descriptions).await.into_iter().zip(&logs) {
        match result {
            Ok((names, described)) => rows.extend(names.into_iter().zip(described)),
            Err(error) => errors.push((log.shard_number(), error)),
        }
    }
    if let Some((_, error)) = errors.first().filter(|_| errors.len() == logs.len()) {
        return Err(Problem::of_read(error.clone()));
    }
    rows.sort_by(|(a, _), (b, _)| a.cmp(b));
    let failed = errors.into_iter().map(|(shard, error)| FailedShard {
        shard,
        message: error.what(),
        code: Problem::of_read(error).code(),
        outcome: "none",
    });
    let (rows, failed) = (rows.into_iter().map(|(_, row)| row).collect(), topic.is_some().then(|| failed.collect()));
    Ok(Page { rows, failed, more: end.is_some() })
}

/// Returns the first name that belongs to the next page, if there is one.
///
/// Each of `lists` has the first names of one log, sorted. A list with more than `share` names may be incomplete.
fn first_beyond_page<'a>(lists: &[Vec<&'a str>], share: usize, limit: usize) -> Option<&'a str> {
    let mut all = lists.concat();
    all.sort_unstable();
    let beyond_limit = all.iter().skip(limit).find(|name| Some(*name) != all.first());
    lists.iter().filter_map(|list| list.get(share)).chain(beyond_limit).min().copied()
}
