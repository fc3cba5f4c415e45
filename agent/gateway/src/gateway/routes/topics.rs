//! The routes that create topics, change their settings and start their compaction.

use crate::gateway::call::Call;
use crate::gateway::problem::Problem;
use crate::gateway::query::DurationParam;
use crate::gateway::response::Json;
use crate::gateway::route_table::{Routes, routes};
use crate::json::topic::{CreatedObject, RoundsObject, TopicObject};
use axum::response::{IntoResponse, Response};
use quorate_certs::Role;
use quorate_protocol::compaction::{Compaction, CompactionChange};
use quorate_protocol::topics::TopicOptions;
use serde::Deserialize;

pub(super) fn routes() -> Routes {
    routes! {
        post "/v1/topics/create" => create,
        post "/v1/topics/alter" => alter,
        post "/v1/topics/compact" => compact,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct CreateParams {
    /// The name of the topic: lower-case letters, digits and hyphens.
    name: String,
    /// The number of shards, which never changes.
    #[cfg_attr(test, param(minimum = 1, maximum = 128))]
    shards: u32,
    /// The number of replicas of each shard: 3, the default, or 5.
    replicas: Option<u32>,
    /// Delete the records whose keys have newer ones.
    compact: Option<bool>,
    /// With `compact`: how long every record is kept; a minute by default.
    #[cfg_attr(test, param(inline))]
    min_lag: Option<DurationParam>,
    /// With `compact`: after how long new records are compacted, even if they are few; seven days by default.
    #[cfg_attr(test, param(inline))]
    max_lag: Option<DurationParam>,
    /// With `compact`: how long a tombstone is kept after its first round; a day by default.
    #[cfg_attr(test, param(inline))]
    tombstone_retention: Option<DurationParam>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct AlterParams {
    /// The name of a compacted topic.
    name: String,
    /// How long every record is kept.
    #[cfg_attr(test, param(inline))]
    min_lag: Option<DurationParam>,
    /// After how long new records are compacted, even if they are few.
    #[cfg_attr(test, param(inline))]
    max_lag: Option<DurationParam>,
    /// How long a tombstone is kept after its first round.
    #[cfg_attr(test, param(inline))]
    tombstone_retention: Option<DurationParam>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct CompactParams {
    /// The name of a compacted topic.
    name: String,
}

impl CreateParams {
    fn options(&self) -> Result<TopicOptions, Problem> {
        let options = TopicOptions::new(self.shards);
        let options = options.replicas(self.replicas.unwrap_or(options.replicas));
        let given = [self.min_lag, self.max_lag, self.tombstone_retention].map(|param| Some(param?.0));
        match (self.compact, given) {
            (Some(true), [min_lag, max_lag, retention]) => {
                Ok(options.compact(Compaction::or_defaults(min_lag, max_lag, retention)))
            }
            (_, [None, None, None]) => Ok(options),
            _ => Err(Problem::usage("lags and tombstone_retention apply only to compaction", "add compact=true")),
        }
    }
}

/// Creates a topic.
///
/// It needs the role `admin`. Repeating the request changes nothing.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/topics/create", tag = "cluster", operation_id = "create_topic", params(CreateParams),
    responses((status = OK, description = "Each shard has a leader.", body = CreatedObject))
))]
async fn create(call: Call<CreateParams>) -> Result<Response, Problem> {
    let options = call.params.options()?;
    call.require(Role::Admin)?;
    let created = call.client.create_topic(&call.params.name, options).await.map_err(Problem::of_write)?;
    Ok(Json(CreatedObject::of(&created)).into_response())
}

/// Changes the settings of a compacted topic.
///
/// It needs the role `admin`. The settings that are not given stay as they are.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/topics/alter", tag = "cluster", operation_id = "alter_topic", params(AlterParams),
    responses((status = OK, description = "The topic, with its new settings.", body = TopicObject))
))]
async fn alter(call: Call<AlterParams>) -> Result<Response, Problem> {
    let AlterParams { name, min_lag, max_lag, tombstone_retention } = &call.params;
    let change = CompactionChange::of([*min_lag, *max_lag, *tombstone_retention].map(|param| Some(param?.0)));
    if change == CompactionChange::default() {
        return Err(Problem::usage("the request changes nothing", "add min_lag, max_lag or tombstone_retention"));
    }
    call.require(Role::Admin)?;
    let topic = call.client.alter_compaction(name, change).await.map_err(Problem::of_write)?;
    Ok(Json(TopicObject::of(&topic)).into_response())
}

/// Starts a round of compaction in each shard of a topic.
///
/// It needs the role `admin`. `GET /v1/topics?name=` shows the progress.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/topics/compact", tag = "cluster", operation_id = "compact_topic", params(CompactParams),
    responses((status = OK, description = "Each shard has stored the request.", body = RoundsObject))
))]
async fn compact(call: Call<CompactParams>) -> Result<Response, Problem> {
    call.require(Role::Admin)?;
    let topic = call.client.topic(&call.params.name).await.map_err(Problem::of_read)?;
    topic.compact().await.map_err(Problem::of_write)?;
    Ok(Json(RoundsObject::of(&topic, false)).into_response())
}
