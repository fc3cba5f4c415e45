//! The routes that report on the cluster: members, status, topics and the doctor's findings.
//!
//! None of them needs a leader. An unhealthy cluster is the content of a report, not an error.

use crate::gateway::call::Call;
use crate::gateway::logs::{Logs, TargetParams};
use crate::gateway::problem::Problem;
use crate::gateway::response::Json;
use crate::gateway::route_table::{Routes, routes};
use crate::json::doctor::{DoctorObject, Examination, diagnose};
use crate::json::member::{self, MembersObject, STATES};
use quorate_protocol::tag_list;

use crate::json::status::{Gathered, Report};
use crate::json::topic::{TopicObject, TopicsObject, with_current_figures};
use crate::json::warning::Warning;
use crate::json::{matching, time};
use axum::response::{IntoResponse, Response};
use quorate_client::client::ClientError;
use quorate_protocol::diagnosis::Case;
use quorate_protocol::diagnosis::shards::ShardCase;
use quorate_protocol::limits::{check_name, shown};
use quorate_protocol::listing::{Completeness, Listing};

use quorate_protocol::topics::{TopicFilter, check_topic_name};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The maximum size of the compiled expression of `match`. It bounds the time that compiling takes.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// How long the doctor looks for consumers whose records were deleted.
const CONSUMERS_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The interval at which the doctor checks whether it should go on waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) fn routes() -> Routes {
    routes! {
        get "/v1/members" => members,
        get "/v1/status" => status,
        get "/v1/topics" => topics,
        get "/v1/doctor" => doctor,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct MembersParams {
    /// Only this member. The status is 404 if none is left.
    name: Option<String>,
    /// Only members in this state.
    #[cfg_attr(test, param(pattern = "^(alive|suspect|leaving|left|failed|unseen)$"))]
    state: Option<String>,
    /// Only members with the tag `KEY=VALUE`, or with all of several separated by commas. Write a comma in a value as `\,`.
    tag: Option<String>,
    /// `KEY=REGEX`: only members with a tag whose entire value matches the regular expression.
    #[serde(rename = "match")]
    pattern: Option<String>,
}

/// Lists the members, as this agent sees them.
///
/// Unlike the command, it has the lags also if another agent leads. They are then up to a second old.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/members", tag = "cluster", operation_id = "list_members", params(MembersParams),
    responses((status = OK, description = "The members.", body = MembersObject))
))]
async fn members(call: Call<MembersParams>) -> Result<Response, Problem> {
    let MembersParams { name, state, tag, pattern } = &call.params;
    name.as_deref().map(check_name).transpose()?;
    if let Some(state) = state.as_deref().filter(|state| !STATES.contains(state)) {
        return Err(Problem::usage(format!("{} is not a state", shown(state)), format!("use {}", STATES.join(", "))));
    }
    let tags = tag.as_deref().map(tag_list::parse).transpose();
    let tags = tags.map_err(|why| Problem::usage(format!("tag: {why}"), "write it as tag=KEY=VALUE"))?;
    let pattern = pattern.as_deref().map(|text| matching::parse_within(text, PATTERN_BYTES_MAX)).transpose();
    let pattern = pattern.map_err(|why| Problem::usage(format!("match: {why}"), "write it as match=KEY=REGEX"))?;

    let Listing { items: mut members, completeness, .. } = call.members().await?;
    member::select(&mut members, name.as_deref(), state.as_deref(), pattern.as_slice());
    members.retain(|member| member::has_tags(member, tags.as_slice()));
    if let Some(name) = name.as_ref().filter(|_| members.is_empty()) {
        let what = format!("this agent knows no member {name}, or it does not match the other parameters");
        return Err(not_listed(what, "GET /v1/members lists all", completeness));
    }
    Ok(Json(MembersObject::new(&members, completeness)).into_response())
}

/// Returns the problem for a name that a list lacks. The name may still exist if that list is not complete.
pub(super) fn not_listed(what: String, hint: &str, completeness: Completeness) -> Problem {
    match completeness.warning() {
        Some(warning) => Problem::not_found(format!("{what}; {warning}"), hint).with("completeness", &completeness),
        None => Problem::not_found(what, hint),
    }
}

impl Warning {
    fn of_shards(shards: &Result<ShardCase, ClientError>) -> Option<Self> {
        let message = format!("the shards were not checked: {}", shards.as_ref().err()?.what());
        Some(Self { code: "shards_unchecked", message })
    }

    fn of_consumers(streams: usize) -> Option<Self> {
        let message = format!("the consumers of {streams} streams were not checked for deleted records");
        (streams > 0).then_some(Self { code: "consumers_unchecked", message })
    }
}

/// The status of the cluster or of one shard, as one agent sees it.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct StatusReport<'a> {
    #[serde(flatten)]
    report: Report<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schema(required = false))]
    warnings: Vec<Warning>,
}

/// Reports the state of the cluster, or with `shard` that of one shard.
///
/// The status is 200 also if the cluster is unhealthy or has no leader: see `healthy` and `state`.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/status", tag = "cluster", operation_id = "get_status", params(TargetParams),
    responses((status = OK, description = "The report.", body = StatusReport))
))]
async fn status(call: Call<TargetParams>) -> Result<Response, Problem> {
    let Logs::One(client) = call.logs(&call.params).await? else {
        return Err(Problem::usage("a status describes one log", "add `shard`; GET /v1/topics?name= lists the shards"));
    };
    let gathered = Gathered::read(&client, client.timeout() / 2).await.map_err(Problem::of_read)?;
    let warnings = Warning::of_shards(&gathered.shards).into_iter().collect();
    Ok(Json(StatusReport { report: gathered.report(), warnings }).into_response())
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct TopicsParams {
    /// Describe this topic and its shards, in place of the list.
    name: Option<String>,
}

/// The list of topics, or with `name` one topic.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(untagged)]
enum TopicsReport<'a> {
    List(TopicsObject<'a>),
    One(TopicObject<'a>),
}

/// Lists the topics, or describes one.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/topics", tag = "cluster", operation_id = "list_topics", params(TopicsParams),
    responses((status = OK, description = "The topics, or the named one.", body = TopicsReport))
))]
async fn topics(call: Call<TopicsParams>) -> Result<Response, Problem> {
    let Some(name) = &call.params.name else {
        let topics = call.client.topics().await.map_err(Problem::of_read)?;
        return Ok(Json(TopicsReport::List(TopicsObject::of(&topics))).into_response());
    };
    check_topic_name(name).map_err(|failure| Problem::usage(failure.what, "GET /v1/topics lists the topics"))?;
    let listed = match call.client.list_topics(TopicFilter::Name(name.clone()), false).await {
        Ok(mut response) => response.topics.pop(),
        Err(error) if error.is_not_found() => None,
        Err(error) => return Err(Problem::of_read(error)),
    };
    let unknown = || Problem::not_found(format!("there is no topic {name}"), "GET /v1/topics lists the topics");
    let topic = with_current_figures(&call.client, listed.ok_or_else(unknown)?).await;
    Ok(Json(TopicsReport::One(TopicObject::of(&topic))).into_response())
}

/// What is wrong with the cluster, and what to do about it.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct DoctorReport<'a> {
    #[serde(flatten)]
    report: DoctorObject<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schema(required = false))]
    warnings: Vec<Warning>,
}

/// Asks all agents for their diagnostics, and explains what is wrong.
///
/// The status is 200 also if the cluster is unhealthy or has no leader. A silent agent delays the answer by 2 s. A pin
/// that blocks retention delays it by up to 6 s, because it is reported only if it does not move.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/doctor", tag = "cluster", operation_id = "diagnose",
    responses((status = OK, description = "The report.", body = DoctorReport))
))]
async fn doctor(call: Call<()>) -> Result<Response, Problem> {
    let client = &call.client;
    let deadline = Instant::now() + client.timeout();
    let (mut examination, now_us) = loop {
        let now_us = time::now();
        let examination = Examination::read(client).await.map_err(Problem::of_read)?;
        if examination.has_asked_others() {
            break (examination, now_us);
        }
        if Instant::now() + POLL_INTERVAL > deadline {
            return Err(Problem::busy("this agent is busy with other diagnoses", "retry later, or use another agent"));
        }
        sleep(POLL_INTERVAL).await;
    };
    // The agent may have lost its leader since it wrote its diagnostics. The checks would then wait in vain.
    let leader_lost = async {
        while client.status().await.is_ok_and(|status| status.leader.is_some()) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let unchecked = tokio::select! {
        unchecked = examination.check_logs(client, CONSUMERS_TIMEOUT.min(client.timeout() / 2), deadline) => unchecked,
        () = leader_lost => 0,
    };
    let Examination { picture, shards } = examination;
    let warnings = Warning::of_shards(&shards).into_iter().chain(Warning::of_consumers(unchecked)).collect();
    let case = Case { picture: Some(picture), now_us, ..Case::default() };
    let (diagnosis, counts) = diagnose(&case, &shards.unwrap_or_default(), call.authority_kind());
    Ok(Json(DoctorReport { report: DoctorObject::of(&diagnosis, counts), warnings }).into_response())
}
