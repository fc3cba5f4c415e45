//! `quorate query`: sends a query to members and prints the responses of their handlers.

use super::Global;
use super::event::payload;
use super::find::{self, AgentTarget};
use super::listing;
use super::measuring::query_timeout;
use super::output::{CliError, Exit, Ui};
use clap::Args;
use quorate_client::client::{ClientError, Query, Repeat};
use quorate_gateway::json::matching::{self, Pattern};
use quorate_protocol::api::Member;
use quorate_protocol::cluster_size;
use quorate_protocol::events::{PAYLOAD_BYTES_MAX, PayloadObject, QueryEnd, QueryFailure, QueryReply};
use quorate_protocol::limits::{printable, push_printable};
use serde::Serialize;
use std::ffi::OsString;

/// Arguments of `quorate query`.
#[derive(Debug, Args)]
pub(crate) struct QueryArgs {
    /// The name of the query; members respond by running their handler for query:NAME
    #[arg(value_name = "NAME")]
    name: String,
    /// The payload, up to 64 KiB; - reads it from stdin
    #[arg(value_name = "PAYLOAD|-", allow_negative_numbers = true, default_value = "", hide_default_value = true)]
    payload: OsString,
    /// Query only this member; may be repeated
    #[arg(long, env = "QUORATE_MEMBER", value_name = "NAME", value_parser = super::name)]
    member: Vec<String>,
    /// Query only members with a tag whose entire value matches this regular expression; may be repeated
    #[arg(long = "match", env = "QUORATE_MATCH", value_name = "KEY=REGEX", value_parser = matching::parse)]
    matching: Vec<Pattern>,
    /// Exit with 9 if fewer than N members respond; a failed handler does not count as a response
    #[arg(long, env = "QUORATE_REQUIRE", value_name = "N")]
    require: Option<u32>,
}

#[derive(Serialize)]
struct ReplyObject<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    v: Option<u32>,
    from: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
    #[serde(flatten)]
    payload: PayloadObject<'a>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    truncated: bool,
}

impl<'a> From<&'a QueryReply> for ReplyObject<'a> {
    fn from(reply: &'a QueryReply) -> Self {
        let payload = reply.payload.as_slice().into();
        Self { v: None, from: &reply.from, error: None, payload, truncated: reply.is_truncated }
    }
}

/// The last JSON object in a query's output. It lists the failed handlers. Failures are not printed as they arrive,
/// because programs treat every earlier object as a successful response.
#[derive(Serialize)]
struct EndObject<'a> {
    v: u32,
    answered: u32,
    silent: &'a [String],
    unhandled: &'a [String],
    failed: Vec<ReplyObject<'a>>,
}

/// Sends the query and prints each response as it arrives.
pub(crate) async fn run(global: &Global, args: QueryArgs, ui: &Ui) -> Result<(), CliError> {
    let payload = payload("query", &args.name, args.payload)?;
    let client = find::client(global, AgentTarget::Any)?;
    let failed = |error| find::error(error, false);
    let known = listing::members(&client, ui).await?.items;
    let members = target_members(&known, args.member, &args.matching)?;
    let client = client.with_timeout(query_timeout(global, cluster_size::live(&known)));
    let mut replies = client.query(Query { name: args.name, payload, members }).await.map_err(failed)?;
    // The exit code of --require must not depend on whether stdout is still being read.
    let ignore_closed_stdout = |result: Result<(), CliError>| match result {
        Err(closed) if closed.exit == Exit::Ok && args.require.is_some() => Ok(()),
        result => result,
    };
    let mut is_truncated = false;
    while let Some(reply) = replies.next().await {
        let reply = reply.map_err(|error| match error {
            ClientError::TimedOut { .. } => CliError { hint: Repeat::HANDLERS_MAY_RUN_TWICE.into(), ..failed(error) },
            error => failed(error),
        })?;
        ignore_closed_stdout(print(&reply, ui))?;
        if reply.is_truncated {
            is_truncated = true;
            ui.warn("truncated", &format!("the answer of {} was cut after {PAYLOAD_BYTES_MAX} bytes", reply.from));
        }
    }
    let end = replies.end().cloned().unwrap_or_default();
    client.close().await;
    ignore_closed_stdout(summarize(&end, replies.failures(), ui))?;
    match args.require {
        Some(required) if end.answered < required => {
            let what = format!("{} of the {required} required members answered", end.answered);
            Err(CliError::new(Exit::Unhealthy, what, "see the logs of the others, or wait longer with --timeout"))
        }
        _ if is_truncated => {
            let hint = "let the handler print less, or append its output to the log";
            Err(CliError::new(Exit::Unhealthy, "some answers are incomplete", hint))
        }
        _ => Ok(()),
    }
}

fn print(reply: &QueryReply, ui: &Ui) -> Result<(), CliError> {
    if ui.is_json() {
        ui.json(&ReplyObject { v: Some(1), ..reply.into() })?;
    } else {
        lines(reply).iter().try_for_each(|line| ui.line(line))?;
    }
    ui.flush()
}

/// Returns the lines of a response, each prefixed with the member's name.
fn lines(reply: &QueryReply) -> Vec<String> {
    let line = |line: &str| {
        let mut shown = format!("{}  ", printable(&reply.from));
        push_printable(&mut shown, line);
        shown.trim_end().to_owned()
    };
    // Programs usually end their output with a newline, which should not produce an empty line.
    String::from_utf8_lossy(&reply.payload).trim_end_matches('\n').split('\n').map(line).collect()
}

/// Reports the members that did not respond or whose handler failed.
fn summarize(end: &QueryEnd, failures: &[QueryFailure], ui: &Ui) -> Result<(), CliError> {
    let QueryEnd { answered, silent, unhandled, .. } = end;
    if ui.is_json() {
        let failed = failures.iter().map(|it| ReplyObject { error: Some(&it.error), ..(&it.reply).into() }).collect();
        ui.json(&EndObject { v: 1, answered: *answered, silent, unhandled, failed })?;
        return ui.flush();
    }
    for QueryFailure { reply, error, .. } in failures {
        ui.note(&format!("the handler of {} failed ({})", printable(&reply.from), printable(error)));
        lines(reply).iter().filter(|_| !reply.payload.is_empty()).for_each(|line| ui.note(line));
    }
    let has_failed = |name: &&String| failures.iter().any(|failure| failure.reply.from == **name);
    let unhandled: Vec<String> = unhandled.iter().filter(|name| !has_failed(name)).cloned().collect();
    for (names, what) in
        [(silent, "did not answer in time"), (&unhandled, "have no handler for it, or one that failed")]
    {
        if !names.is_empty() {
            ui.note(&format!("{what}: {}", printable(&names.join(", "))));
        }
    }
    Ok(())
}

/// Returns the names of the members to query. An empty list means all members.
fn target_members(members: &[Member], mut names: Vec<String>, patterns: &[Pattern]) -> Result<Vec<String>, CliError> {
    if patterns.is_empty() {
        return Ok(names);
    }
    let is_match = |name: &String| members.iter().any(|m| m.name == *name && matching::matches_all(patterns, &m.tags));
    if names.is_empty() {
        names = members.iter().filter(|member| member.state == "alive").map(|member| member.name.clone()).collect();
    }
    names.retain(is_match);
    if names.is_empty() {
        let next = "`quorate members` shows the tags";
        return Err(CliError::new(Exit::NotFound, "no member matches --match", next));
    }
    Ok(names)
}
