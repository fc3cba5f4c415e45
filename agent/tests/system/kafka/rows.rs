//! The Kafka rows of the table in [`crate::outcomes`]. Like a client, they repeat a request after a retriable error.

use super::admin;
use super::batch::Batch;
use super::connection::{Connection, Outcome, SERVED, outcome};
use super::fixture::log_in;
use super::requests::{self, EARLIEST, LATEST, Member, Partition, retry, text, values};
use crate::harness::cluster::{Cluster, wait_until, wait_within};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, DeleteGroupsRequest, DeleteTopicsRequest, DescribeConfigsRequest,
    DescribeGroupsRequest, ListGroupsRequest,
};
use std::time::Duration;

/// For how long a row is repeated. With syncs of 2 s, one attempt of a group's member can take a minute.
const ROW_TIMEOUT: Duration = Duration::from_mins(3);

pub(crate) struct Row {
    pub(crate) requests: &'static [ApiKey],
    /// The Kafka topics on which the row runs.
    pub(crate) topics: &'static [&'static str],
    /// Why the row is exempt for a team's member, who must be refused instead.
    pub(crate) no_team: Option<&'static str>,
    call: Call,
}

type Call = fn(&mut Connection, Partition<'static>) -> Outcome<()>;

/// Returns a row for a stream of the main log and for a topic. Both begin with records whose value is `seed`.
const fn row(requests: &'static [ApiKey], call: Call) -> Row {
    Row { requests, topics: &["default", "events"], no_team: None, call }
}

pub(crate) const ROWS: &[Row] = {
    use ApiKey::*;
    &[
        row(&[SaslHandshake, SaslAuthenticate, ApiVersions, Metadata], list),
        row(&[InitProducerId, Produce], produce),
        row(&[ListOffsets, Fetch], read),
        row(&[FindCoordinator, JoinGroup, SyncGroup, Heartbeat, OffsetCommit, OffsetFetch, LeaveGroup], consume),
        row(&[DescribeConfigs], settings),
        row(&[ListGroups, DescribeGroups, OffsetDelete, DeleteGroups], delete_group),
        Row { topics: &["Deleted"], no_team: Some("it needs the role admin"), ..row(&[DeleteTopics], delete) },
        Row {
            topics: &["events"],
            no_team: Some("it needs the role admin"),
            ..row(&[AlterConfigs, IncrementalAlterConfigs, DeleteRecords], change)
        },
        Row { topics: &["kafka"], no_team: Some("it needs the role admin"), ..row(&[CreateTopics], create) },
    ]
};

impl Row {
    /// Runs the row through `agent`. Returns false if it is not authorized, and panics after other errors.
    pub(crate) fn run(&self, cluster: &Cluster, agent: &str, token: &str, topic: &'static str) -> bool {
        // The agent closes the connection after a failed lookup, so each attempt has its own.
        let attempt = || Some((self.call)(&mut log_in(cluster, agent, token), (topic, 0)));
        let result =
            wait_within(ROW_TIMEOUT, "the row succeeds", || attempt().filter(|it| !requests::is_retriable(it)));
        match result {
            Ok(()) => true,
            Err(ResponseError::TopicAuthorizationFailed) => false,
            Err(error) => panic!("{error:?}"),
        }
    }
}

fn list(kafka: &mut Connection, (topic, _): Partition) -> Outcome<()> {
    outcome(kafka.call(&ApiVersionsRequest::default()).error_code)?;
    assert!(kafka.topic_names().iter().any(|name| name == topic), "{topic} is not listed");
    retry("the topic is described", || outcome(kafka.call(&requests::metadata(&[topic])).topics[0].error_code))
}

fn produce(kafka: &mut Connection, partition: Partition) -> Outcome<()> {
    let batch = Batch::of(&["seed"]).by(kafka.new_producer(), 0, 0);
    retry("the batch is appended", || kafka.produce(partition, &batch)).map(drop)
}

fn read(kafka: &mut Connection, partition: Partition) -> Outcome<()> {
    let first = retry("the start is listed", || kafka.list_offset(partition, EARLIEST))?;
    assert!(first < retry("the end is listed", || kafka.list_offset(partition, LATEST))?);
    let page = wait_until("records arrive", || kafka.fetch(partition, first).ok().filter(|it| !it.records.is_empty()));
    assert_eq!(values(&page.records)[0], "seed");
    Ok(())
}

/// Stays in a group for two commits. On slow disks, the coordinator must renew its lock meanwhile.
fn consume(kafka: &mut Connection, partition: Partition<'static>) -> Outcome<()> {
    let group = partition.0;
    kafka.coordinator(group)?;
    // A static member needs no member id. It also replaces the member of a failed attempt, for which it would wait otherwise.
    let joined = kafka.call_at(5, &requests::join(group, "first").with_group_instance_id(Some(text("row"))));
    outcome(joined.error_code)?;
    let member = Member::joined(group, &joined);
    outcome(kafka.call(&member.sync(&[(&member, "all")])).error_code)?;
    let worked = (11..=12).try_for_each(|offset| {
        kafka.commit(&member, partition, offset)?;
        assert_eq!(kafka.committed(group, partition)?, offset);
        kafka.heartbeat(&member)
    });
    worked.and(outcome(kafka.call(&member.leave()).error_code))
}

fn create(kafka: &mut Connection, (topic, _): Partition) -> Outcome<()> {
    let request = requests::create_topic(topic, 2, 3);
    match retry("the topic is created", || outcome(kafka.call(&request).topics[0].error_code)) {
        // An attempt that timed out has created it.
        Err(ResponseError::TopicAlreadyExists) => Ok(()),
        result => result,
    }
}

fn delete(kafka: &mut Connection, (topic, _): Partition) -> Outcome<()> {
    // The deletion also reports a failed creation.
    kafka.call(&requests::create_topic(topic, 1, -1));
    let request = DeleteTopicsRequest::default().with_topic_names(vec![text(topic)]).with_timeout_ms(requests::LONG_MS);
    outcome(kafka.call(&request).responses[0].error_code)
}

/// Keeps all records, which other rows read.
fn change(kafka: &mut Connection, partition @ (topic, _): Partition) -> Outcome<()> {
    outcome(kafka.call(&admin::replace_settings(topic, "retention.ms", "86400000")).responses[0].error_code)?;
    admin::alter(kafka, topic, "retention.ms", None)?;
    admin::trim(kafka, partition, 0).map(drop)
}

fn settings(kafka: &mut Connection, (topic, _): Partition) -> Outcome<()> {
    let topic = DescribeConfigsResource::default().with_resource_type(2).with_resource_name(text(topic));
    let result = kafka.call(&DescribeConfigsRequest::default().with_resources(vec![topic])).results.remove(0);
    outcome(result.error_code)?;
    assert!(result.configs.iter().any(|setting| &*setting.name == "retention.ms"));
    Ok(())
}

fn delete_group(kafka: &mut Connection, partition: Partition) -> Outcome<()> {
    let group = if partition.0 == "default" { "idle-stream" } else { "idle-topic" };
    kafka.coordinator(group)?;
    let mut commit = || kafka.commit(&Member::outsider(group), partition, 11);
    match commit() {
        // If the deletion of an earlier attempt has timed out, it can still be applied, and refuses a commit in flight.
        Err(ResponseError::RebalanceInProgress) => commit()?,
        result => result?,
    }
    admin::delete_offset(kafka, group, ("unread", 0))?;
    // Another broker may be the one that lists the group.
    outcome(kafka.call(&ListGroupsRequest::default()).error_code)?;
    let described = kafka.call(&DescribeGroupsRequest::default().with_groups(vec![text(group)])).groups.remove(0);
    outcome(described.error_code)?;
    assert_eq!(&*described.group_state, "Empty");
    outcome(kafka.call(&DeleteGroupsRequest::default().with_groups_names(vec![text(group)])).results[0].error_code)
}

#[test]
fn every_request_has_a_row() {
    for (key, _) in SERVED {
        assert!(ROWS.iter().any(|row| row.requests.contains(&key)), "add {key:?} to ROWS");
    }
}
