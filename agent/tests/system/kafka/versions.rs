//! Tests the negotiation of versions, and every served version of every request against an independent codec.

use super::admin;
use super::batch::Batch;
use super::connection::{Connection, Request, SERVED, encoded, frame, outcome};
use super::fixture::{cluster_of, connect, dev_agent, kafka_addr, log_in, stored_values, token};
use super::requests::{self, LATEST, Member, commit_outcome, committed, fetched, listed, produced, text, values};
use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::ResponseError::{
    InvalidTopicException, MemberIdRequired, NonEmptyGroup, UnknownMemberId, UnsupportedVersion,
};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    AlterConfigsRequest, ApiKey, ApiVersionsRequest, ApiVersionsResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, CreateTopicsRequest, DeleteGroupsRequest, DeleteRecordsRequest,
    DeleteTopicsRequest, DescribeConfigsRequest, DescribeGroupsRequest, FetchRequest, FindCoordinatorRequest,
    HeartbeatRequest, IncrementalAlterConfigsRequest, InitProducerIdRequest, JoinGroupRequest, LeaveGroupRequest,
    ListGroupsRequest, ListOffsetsRequest, MetadataRequest, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest,
    ResponseHeader, SaslAuthenticateRequest, SaslHandshakeRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::Decodable;
use kafka_protocol::records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType};
use std::assert_matches;
use std::net::SocketAddr;

const ORDERS: (&str, i32) = ("orders", 0);

/// Asserts that the response lists the served versions. Produce and SaslHandshake must be listed from version 0, or
/// librdkafka neither compresses nor authenticates. Without ConsumerGroupHeartbeat it hangs instead of getting an error.
#[track_caller]
fn assert_lists_served_versions(response: &ApiVersionsResponse) {
    let mut listed: Vec<_> =
        response.api_keys.iter().map(|api| (api.api_key, api.min_version, api.max_version)).collect();
    listed.sort_unstable();
    let expected = SERVED.map(|(key, versions)| {
        // The independent codec lacks version 0 of the last three.
        let has_0 = matches!(
            key,
            ApiKey::Produce
                | ApiKey::SaslHandshake
                | ApiKey::CreateTopics
                | ApiKey::DeleteTopics
                | ApiKey::DescribeConfigs
        );
        let min = if has_0 { 0 } else { *versions.start() };
        (key as i16, min, *versions.end())
    });
    assert_eq!(listed, [&expected[..], &[(ApiKey::ConsumerGroupHeartbeat as i16, 0, 1)]].concat());
}

#[test]
fn newer_api_versions_request_gets_the_ranges_in_version_0() {
    let (_cluster, mut kafka) = dev_agent();
    let request = ApiVersionsRequest::default().with_client_software_name(text("test"));
    for version in [3, 4, i16::MAX] {
        kafka.write(&frame(ApiVersionsRequest::KEY, version, 7, &encoded(3, &request)));
        let mut bytes = kafka.read_frame().unwrap();
        assert_eq!(bytes.get_i32(), 7);
        let response = ApiVersionsResponse::decode(&mut bytes, 0).unwrap();
        assert_eq!((outcome(response.error_code), bytes.len()), (Err(UnsupportedVersion), 0));
        assert_lists_served_versions(&response);
    }
    // The client retries on the same connection.
    assert_eq!(outcome(kafka.call(&ApiVersionsRequest::default()).error_code), Ok(()));
}

#[test]
fn advertised_old_versions_of_produce_are_refused() {
    let (cluster, mut kafka) = dev_agent();
    assert_lists_served_versions(&kafka.call(&ApiVersionsRequest::default()));
    // Before version 3, the request lacks the transactional id at its start.
    let body = encoded(3, &requests::produce(ORDERS, &Batch::of(&["old"]))).split_off(2);
    for version in 0..3 {
        let mut kafka = connect(&cluster);
        kafka.write(&frame(ProduceRequest::KEY, version, 1, &body));
        // The error code follows the correlation id, the topic's name, the partition's index and two counts.
        let refusal = kafka.read_frame().map(|response| outcome(response.slice(18 + ORDERS.0.len()..).get_i16()));
        assert_matches!(refusal, None | Some(Err(_)), "version {version}");
    }
    assert!(stored_values(&cluster, "orders").is_empty());
}

#[test]
fn version_0_of_sasl_handshake_is_followed_by_a_bare_token() {
    let cluster = cluster_of(1);
    let token = token(&cluster, "app", "read");
    log_in(&cluster, "n1", &token);
    let log_in = |password: &str| {
        let mut kafka = connect(&cluster);
        outcome(kafka.call_at(0, &SaslHandshakeRequest::default().with_mechanism(text("PLAIN"))).error_code).unwrap();
        let message = format!("\0user\0{password}");
        kafka.write(&[&(message.len() as u32).to_be_bytes(), message.as_bytes()].concat());
        kafka.read_frame().map(|answer| (answer.len(), kafka.list_offset(ORDERS, LATEST)))
    };
    assert_eq!([log_in(&token), log_in("wrong"), log_in(&"x".repeat(5000))], [Some((0, Ok(0))), None, None]);
}

#[test]
fn newer_group_protocol_is_refused_with_the_setting_to_change() {
    let (_cluster, mut kafka) = dev_agent();
    let request = ConsumerGroupHeartbeatRequest::default().with_group_id(text("workers"));
    for version in 0..=1 {
        kafka.write(&frame(ApiKey::ConsumerGroupHeartbeat as i16, version, 7, &encoded(version, &request)));
        let mut bytes = kafka.read_frame().unwrap();
        assert_eq!(ResponseHeader::decode(&mut bytes, 1).unwrap().correlation_id, 7);
        let response = ConsumerGroupHeartbeatResponse::decode(&mut bytes, version).unwrap();
        assert_eq!((outcome(response.error_code), bytes.len()), (Err(UnsupportedVersion), 0));
        assert!(response.error_message.unwrap().contains("group.protocol=classic"));
    }
}

#[test]
fn request_that_is_not_served_closes_the_connection() {
    let (cluster, mut kafka) = dev_agent();
    let unknown = [ApiKey::CreateAcls, ApiKey::DeleteAcls, ApiKey::EndTxn, ApiKey::ShareGroupHeartbeat];
    let unknown = unknown.into_iter().map(|key| (key as i16, 0)).chain([(i16::MAX, 0), (-1, 0)]);
    let too_new = SERVED.into_iter().filter(|(key, _)| *key != ApiKey::ApiVersions);
    let too_new = too_new.map(|(key, versions)| (key as i16, versions.end() + 1));
    for (key, version) in unknown.chain(too_new).chain([(FetchRequest::KEY, 3), (MetadataRequest::KEY, -1)]) {
        let mut kafka = connect(&cluster);
        kafka.write(&frame(key, version, 1, &[0; 64]));
        assert_eq!(kafka.read_frame(), None, "request {key}, version {version}");
    }
    assert_eq!(kafka.produce(ORDERS, &Batch::of(&["still served"])), Ok(0));
}

#[test]
fn every_served_version_of_every_request_agrees_with_an_independent_codec() {
    let cluster = cluster_of(1);
    let (token, addr) = (token(&cluster, "app", "admin"), kafka_addr(&cluster, "n1"));
    let mut kafka = log_in(&cluster, "n1", &token);
    check_session_requests(addr, &token);
    check_topic_requests(&mut kafka, addr);
    check_record_requests(&mut kafka);
    check_group_requests(&mut kafka, addr);
    check_topic_administration(&mut kafka);
    check_group_administration(&mut kafka);
}

fn check_session_requests(addr: SocketAddr, token: &str) {
    for version in SaslAuthenticateRequest::SERVED {
        let mut kafka = Connection::plain(addr);
        for version in ApiVersionsRequest::SERVED {
            let response = kafka.call_at(version, &ApiVersionsRequest::default());
            assert_eq!(outcome(response.error_code), Ok(()));
            assert_lists_served_versions(&response);
        }
        let handshake = kafka.call(&SaslHandshakeRequest::default().with_mechanism(text("PLAIN")));
        assert_eq!((outcome(handshake.error_code), handshake.mechanisms), (Ok(()), vec![text("PLAIN")]));
        let request = SaslAuthenticateRequest::default().with_auth_bytes(format!("\0user\0{token}").into());
        assert_eq!(outcome(kafka.call_at(version, &request).error_code), Ok(()));
        assert_eq!(kafka.list_offset(ORDERS, LATEST), Ok(0));
    }
}

fn check_topic_requests(kafka: &mut Connection, addr: SocketAddr) {
    for version in CreateTopicsRequest::SERVED {
        let name = format!("topic-{version}");
        let created = kafka.call_at(version, &requests::create_topic(&name, 2, 1)).topics.remove(0);
        assert_eq!((created.name.as_str(), outcome(created.error_code)), (name.as_str(), Ok(())));
    }
    for version in MetadataRequest::SERVED {
        let response = kafka.call_at(version, &requests::metadata(&["topic-2"]));
        let ([broker], [topic]) = (&response.brokers[..], &response.topics[..]) else { panic!("{response:?}") };
        assert_eq!(format!("{}:{}", broker.host, broker.port), addr.to_string());
        assert!(version < 1 || response.controller_id == broker.node_id);
        assert!(version < 2 || response.cluster_id.is_some());
        assert_eq!((outcome(topic.error_code), topic.partitions.len()), (Ok(()), 2));
        for (index, partition) in (0..).zip(&topic.partitions) {
            assert_eq!((outcome(partition.error_code), partition.partition_index), (Ok(()), index));
            assert_eq!((partition.leader_id, partition.leader_epoch), (broker.node_id, -1));
            assert!(partition.replica_nodes == [broker.node_id] && partition.isr_nodes == [broker.node_id]);
        }
        // An empty list means all topics in version 0, and none in later versions.
        let topics = kafka.call_at(version, &requests::metadata(&[])).topics;
        assert_eq!(topics.len(), if version == 0 { 3 } else { 0 }, "version {version}");
    }
}

/// Builds a batch of one record with the encoder of `kafka-protocol`.
fn independent_batch(value: String) -> Bytes {
    let record = Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: 0,
        sequence: -1,
        timestamp: 1,
        key: Some("key".into()),
        value: Some(value.into()),
        headers: [(text("name"), Some("value".into()))].into(),
    };
    let (mut bytes, options) = (BytesMut::new(), RecordEncodeOptions { version: 2, compression: Compression::None });
    RecordBatchEncoder::encode(&mut bytes, [&record], &options).unwrap();
    bytes.freeze()
}

fn check_record_requests(kafka: &mut Connection) {
    for version in InitProducerIdRequest::SERVED {
        let response = kafka.call_at(version, &InitProducerIdRequest::default().with_transactional_id(None));
        assert_eq!((outcome(response.error_code), response.producer_epoch), (Ok(()), 0));
        // JavaScript clients hold the id in a floating-point number.
        assert!((0..1 << 53).contains(&response.producer_id.0));
    }
    for (offset, version) in (0..).zip(ProduceRequest::SERVED) {
        let request = requests::produce_bytes(ORDERS, independent_batch(version.to_string()));
        assert_eq!(produced(&kafka.call_at(version, &request)), Ok(offset));
    }
    for version in FetchRequest::SERVED {
        let request = requests::fetch(&[(ORDERS, 1)]).with_max_wait_ms(requests::LONG_MS);
        let response = kafka.call_at(version, &request);
        let page = fetched(&response, "orders").unwrap();
        assert_eq!((values(&page.records)[0], page.high_watermark, response.session_id), ("4", 6, 0));
        assert_eq!(response.responses[0].partitions[0].preferred_read_replica, -1);
    }
    for version in ListOffsetsRequest::SERVED {
        assert_eq!(listed(&kafka.call_at(version, &requests::list_offsets(ORDERS, LATEST))), Ok(6));
    }
}

fn check_group_requests(kafka: &mut Connection, addr: SocketAddr) {
    for version in FindCoordinatorRequest::SERVED {
        let response = kafka.call_at(version, &requests::find_coordinator("workers"));
        assert_eq!(outcome(response.error_code), Ok(()));
        assert_eq!(format!("{}:{}", response.host, response.port), addr.to_string());
    }
    for version in JoinGroupRequest::SERVED {
        let mut response = kafka.call_at(version, &requests::join("workers", "subscription"));
        if version >= 4 {
            assert_eq!(outcome(response.error_code), Err(MemberIdRequired));
            let request = requests::join("workers", "subscription").with_member_id(response.member_id);
            response = kafka.call_at(version, &request);
        }
        let member = Member::joined("workers", &response);
        assert_eq!((&response.leader, response.protocol_name), (&member.id, Some(text("range"))));
        let members: Vec<_> = response.members.into_iter().map(|it| (it.member_id, it.metadata)).collect();
        assert_eq!(members, [(member.id.clone(), "subscription".into())]);

        // JoinGroup has the most versions, so this loop reaches all versions of the other requests.
        let synced = kafka.call_at(version.min(*SyncGroupRequest::SERVED.end()), &member.sync(&[(&member, "all")]));
        assert_eq!((outcome(synced.error_code), synced.assignment), (Ok(()), "all".into()));
        let beat = kafka.call_at(version.min(*HeartbeatRequest::SERVED.end()), &member.heartbeat());
        assert_eq!(outcome(beat.error_code), Ok(()));
        let left = kafka.call_at(version.min(*LeaveGroupRequest::SERVED.end()), &member.leave());
        assert_eq!((outcome(left.error_code), kafka.heartbeat(&member)), (Ok(()), Err(UnknownMemberId)));
    }
    let member = kafka.join_alone("workers");
    for (offset, version) in (0..).zip(OffsetCommitRequest::SERVED) {
        assert_eq!(commit_outcome(&kafka.call_at(version, &member.commit(ORDERS, offset))), Ok(()));
        for version in OffsetFetchRequest::SERVED {
            assert_eq!(committed(&kafka.call_at(version, &requests::offset_fetch("workers", ORDERS))), Ok(offset));
        }
    }
}

fn check_topic_administration(kafka: &mut Connection) {
    for version in DescribeConfigsRequest::SERVED {
        let topic = DescribeConfigsResource::default().with_resource_type(2).with_resource_name(text("topic-2"));
        let one = topic.clone().with_configuration_keys(Some(vec![text("cleanup.policy"), text("unknown")]));
        let resources = vec![one, topic.clone().with_configuration_keys(None), topic.with_resource_type(99)];
        let results = kafka.call_at(version, &DescribeConfigsRequest::default().with_resources(resources)).results;
        let [one, all, invalid] = &results[..] else { panic!("{results:?}") };
        assert_eq!((outcome(one.error_code), one.resource_type, one.resource_name.as_str()), (Ok(()), 2, "topic-2"));
        let [setting] = &one.configs[..] else { panic!("{one:?}") };
        assert_eq!((setting.value.as_deref(), setting.config_source, setting.is_sensitive), (Some("delete"), 5, false));
        assert!(all.configs.len() > 1 && all.configs.contains(setting));
        assert!(invalid.error_code != 0 && invalid.configs.is_empty());
    }
    // The second element of each request is found only if the first was read to its end.
    for version in AlterConfigsRequest::SERVED {
        let mut request = admin::replace_settings("topic-2", "retention.ms", "60000");
        request.resources.extend_from_within(..);
        let altered = kafka.call_at(version, &request).responses.remove(1);
        assert_eq!((altered.error_code, altered.resource_type, &*altered.resource_name), (0, 2, "topic-2"));
    }
    for version in IncrementalAlterConfigsRequest::SERVED {
        let mut request = admin::change_setting("topic-2", "retention.ms", None);
        request.resources.extend_from_within(..);
        let altered = kafka.call_at(version, &request).responses.remove(1);
        assert_eq!((altered.error_code, altered.resource_type, &*altered.resource_name), (0, 2, "topic-2"));
    }
    for version in DeleteRecordsRequest::SERVED {
        let offset = kafka.produce(("topic-2", 1), &Batch::of(&["value"])).unwrap();
        let mut request = admin::delete_records(("topic-2", 1), -1);
        request.topics[0].partitions[0].unknown_tagged_fields.insert(9, "x".into());
        request.topics.extend_from_within(..);
        let trimmed = kafka.call_at(version, &request).topics.remove(1).partitions.remove(0);
        assert_eq!((trimmed.error_code, trimmed.partition_index, trimmed.low_watermark), (0, 1, offset + 1));
    }
    for version in DeleteTopicsRequest::SERVED {
        assert_eq!(outcome(kafka.call(&requests::create_topic("empty", 1, 1)).topics[0].error_code), Ok(()));
        let request = DeleteTopicsRequest::default().with_topic_names(vec![text("empty"), text("a/b")]);
        let results = kafka.call_at(version, &request.with_timeout_ms(requests::LONG_MS)).responses;
        let outcomes: Vec<_> = results.iter().map(|it| (it.name.clone(), outcome(it.error_code))).collect();
        assert_eq!(outcomes, [(Some(text("empty")), Ok(())), (Some(text("a/b")), Err(InvalidTopicException))]);
        assert!(version < 5 || results[1].error_message.as_ref().unwrap().contains("not valid"));
    }
}

/// Expects the group `workers` with one member.
fn check_group_administration(kafka: &mut Connection) {
    for version in ListGroupsRequest::SERVED {
        let response = kafka.call_at(version, &ListGroupsRequest::default());
        let groups: Vec<_> = response.groups.iter().map(|it| (it.group_id.as_str(), &*it.protocol_type)).collect();
        assert_eq!((outcome(response.error_code), groups), (Ok(()), vec![("workers", "consumer")]));
    }
    assert_eq!(kafka.commit(&Member::outsider("idle"), ORDERS, 1), Ok(()));
    for (filter, expected) in [("STABLE", ("workers", "Stable")), ("Empty", ("idle", "Empty"))] {
        let groups = kafka.call(&ListGroupsRequest::default().with_states_filter(vec![text(filter)])).groups;
        assert_eq!(Vec::from_iter(groups.iter().map(|it| (it.group_id.as_str(), &*it.group_state))), [expected]);
    }
    for version in DescribeGroupsRequest::SERVED {
        let request = DescribeGroupsRequest::default().with_groups(vec![text("workers"), text("unknown")]);
        let groups = kafka.call_at(version, &request).groups;
        let states: Vec<_> = groups.iter().map(|it| (it.error_code, it.group_id.as_str(), &*it.group_state)).collect();
        assert_eq!(states, [(0, "workers", "Stable"), (0, "unknown", "Dead")]);
        assert_eq!((&*groups[0].protocol_type, &*groups[0].protocol_data), ("consumer", "range"));
        let [member] = &groups[0].members[..] else { panic!("{groups:?}") };
        assert_eq!((&*member.client_id, &*member.client_host), ("test", "/127.0.0.1"));
        assert_eq!(member.member_assignment, "all");
    }
    for version in DeleteGroupsRequest::SERVED {
        assert_eq!(kafka.commit(&Member::outsider("idle"), ORDERS, 1), Ok(()));
        let request = DeleteGroupsRequest::default().with_groups_names(vec![text("idle"), text("workers")]);
        let results = kafka.call_at(version, &request).results;
        let outcomes: Vec<_> = results.iter().map(|it| (it.group_id.as_str(), outcome(it.error_code))).collect();
        assert_eq!(outcomes, [("idle", Ok(())), ("workers", Err(NonEmptyGroup))]);
    }
}
