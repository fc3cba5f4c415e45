//! Sends the requests of administration tools.

use super::connection::{Connection, Outcome, outcome};
use super::requests::{self, LONG_MS, Partition, create_topic, text};
use kafka_protocol::ResponseError::InvalidConfig;
use kafka_protocol::messages::create_topics_request::CreatableTopicConfig;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use kafka_protocol::messages::{
    AlterConfigsRequest, DeleteRecordsRequest, DeleteTopicsRequest, DescribeConfigsRequest,
    IncrementalAlterConfigsRequest, OffsetDeleteRequest, alter_configs_request as whole,
    incremental_alter_configs_request as incremental,
};
use std::collections::BTreeMap;

pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;

pub(super) fn create(kafka: &mut Connection, name: &str, partitions: i32, settings: &[(&str, &str)]) -> Outcome<()> {
    let mut request = create_topic(name, partitions, 1);
    for (key, value) in settings {
        let config = CreatableTopicConfig::default().with_name(text(key)).with_value(Some(text(value)));
        request.topics[0].configs.push(config);
    }
    let created = kafka.call(&request).topics.remove(0);
    if outcome(created.error_code) == Err(InvalidConfig) {
        assert!(created.error_message.as_deref().unwrap().contains(settings[0].0), "{created:?}");
    }
    outcome(created.error_code)
}

pub(super) fn describe(kafka: &mut Connection, kind: i8, name: &str) -> Outcome<BTreeMap<String, String>> {
    let resource = DescribeConfigsResource::default().with_resource_type(kind).with_resource_name(text(name));
    let result = kafka.call(&DescribeConfigsRequest::default().with_resources(vec![resource])).results.remove(0);
    outcome(result.error_code)?;
    Ok(result.configs.into_iter().map(|it| (it.name.to_string(), it.value.unwrap().to_string())).collect())
}

pub(super) fn retention(kafka: &mut Connection, name: &str) -> [i64; 2] {
    let settings = describe(kafka, TOPIC, name).unwrap();
    ["retention.ms", "retention.bytes"].map(|key| settings[key].parse().unwrap())
}

#[track_caller]
pub(super) fn delete(kafka: &mut Connection, name: &str) -> Outcome<()> {
    let request = DeleteTopicsRequest::default().with_topic_names(vec![text(name)]).with_timeout_ms(LONG_MS);
    outcome(kafka.call(&request).responses[0].error_code)
}

/// Returns the number of partitions, from a request that allows the creation of the topic.
#[track_caller]
pub(super) fn partitions(kafka: &mut Connection, name: &str) -> Outcome<usize> {
    let topic = kafka.call(&requests::metadata(&[name])).topics.remove(0);
    outcome(topic.error_code).map(|()| topic.partitions.len())
}

/// Returns whether Metadata knows the topic, without creating it.
pub(super) fn look_up(kafka: &mut Connection, name: &str) -> Outcome<()> {
    outcome(kafka.call(&requests::metadata(&[name]).with_allow_auto_topic_creation(false)).topics[0].error_code)
}

/// Builds a request that leaves the topic with only this setting.
pub(super) fn replace_settings(name: &str, key: &str, value: &str) -> AlterConfigsRequest {
    let setting = whole::AlterableConfig::default().with_name(text(key)).with_value(Some(text(value)));
    let topic = whole::AlterConfigsResource::default().with_resource_type(TOPIC).with_resource_name(text(name));
    AlterConfigsRequest::default().with_resources(vec![topic.with_configs(vec![setting])])
}

/// Builds a request that sets one setting, or resets it.
pub(super) fn change_setting(name: &str, key: &str, value: Option<&str>) -> IncrementalAlterConfigsRequest {
    let setting = incremental::AlterableConfig::default().with_name(text(key)).with_value(value.map(text));
    let topic = incremental::AlterConfigsResource::default().with_resource_type(TOPIC).with_resource_name(text(name));
    let topic = topic.with_configs(vec![setting.with_config_operation(value.is_none().into())]);
    IncrementalAlterConfigsRequest::default().with_resources(vec![topic])
}

pub(super) fn alter(kafka: &mut Connection, name: &str, key: &str, value: Option<&str>) -> Outcome<()> {
    outcome(kafka.call(&change_setting(name, key, value)).responses[0].error_code)
}

pub(super) fn delete_records((topic, index): Partition, before: i64) -> DeleteRecordsRequest {
    let partition = DeleteRecordsPartition::default().with_partition_index(index).with_offset(before);
    let topic = DeleteRecordsTopic::default().with_name(text(topic)).with_partitions(vec![partition]);
    DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(LONG_MS)
}

/// Deletes records, and returns the partition's first offset.
pub(super) fn trim(kafka: &mut Connection, partition: Partition, before: i64) -> Outcome<i64> {
    let trimmed = kafka.call(&delete_records(partition, before)).topics.remove(0).partitions.remove(0);
    outcome(trimmed.error_code).map(|()| trimmed.low_watermark)
}

pub(super) fn delete_offset(kafka: &mut Connection, group: &str, (topic, index): Partition) -> Outcome<()> {
    let partition = OffsetDeleteRequestPartition::default().with_partition_index(index);
    let topic = OffsetDeleteRequestTopic::default().with_name(text(topic)).with_partitions(vec![partition]);
    let response = kafka.call(&OffsetDeleteRequest::default().with_group_id(text(group)).with_topics(vec![topic]));
    outcome(response.error_code).and_then(|()| outcome(response.topics[0].partitions[0].error_code))
}
