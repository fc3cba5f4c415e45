//! Tests the refusals of requests that are not advertised against an independent codec.

use super::connection::{Connection, encoded, frame, outcome};
use super::fixture::dev_agent;
use super::requests::text;
use kafka_protocol::ResponseError::UnsupportedVersion;
use kafka_protocol::messages::create_partitions_request::{CreatePartitionsAssignment, CreatePartitionsTopic};
use kafka_protocol::messages::{self, ApiKey, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable};
use std::ops::RangeInclusive;

#[track_caller]
fn assert_refused<R: Decodable>(
    kafka: &mut Connection,
    key: ApiKey,
    versions: RangeInclusive<i16>,
    request: impl Encodable,
    code: impl Fn(R) -> i16,
) {
    for version in versions {
        let what = format!("{key:?} {version}");
        kafka.write(&frame(key as i16, version, 7, &encoded(version, &request)));
        let mut bytes = kafka.read_frame().expect(&what);
        assert_eq!(ResponseHeader::decode(&mut bytes, key.response_header_version(version)).unwrap().correlation_id, 7);
        let response = R::decode(&mut bytes, version).expect(&what);
        assert_eq!((outcome(code(response)), bytes.len()), (Err(UnsupportedVersion), 0), "{what}");
    }
}

#[test]
fn unsupported_request_gets_an_error_in_its_own_format() {
    let (_cluster, mut kafka) = dev_agent();
    check_errors_of_requests(&mut kafka);
    check_errors_of_elements(&mut kafka);
}

fn check_errors_of_requests(kafka: &mut Connection) {
    macro_rules! check {
        ($($key:ident, $request:ident, $response:ident, $versions:expr;)*) => {$(
            let code = |response: messages::$response| response.error_code;
            assert_refused(kafka, ApiKey::$key, $versions, messages::$request::default(), code);
        )*};
    }
    check! {
        DescribeCluster, DescribeClusterRequest, DescribeClusterResponse, 0..=2;
        DescribeAcls, DescribeAclsRequest, DescribeAclsResponse, 1..=3;
        DescribeLogDirs, DescribeLogDirsRequest, DescribeLogDirsResponse, 3..=5;
        AlterPartitionReassignments, AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, 0..=0;
        ListPartitionReassignments, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, 0..=0;
    }
}

/// Checks the second element, which is found only if the first was read to its end.
fn check_errors_of_elements(kafka: &mut Connection) {
    let code = |it: messages::DescribeLogDirsResponse| it.results[0].error_code;
    assert_refused(kafka, ApiKey::DescribeLogDirs, 1..=2, messages::DescribeLogDirsRequest::default(), code);

    let brokers = CreatePartitionsAssignment::default().with_broker_ids(vec![1.into(), 2.into()]);
    for assignments in [None, Some(vec![brokers])] {
        let topic = CreatePartitionsTopic::default().with_name(text("orders")).with_assignments(assignments);
        let request = messages::CreatePartitionsRequest::default().with_topics(vec![topic; 2]);
        assert_refused(kafka, ApiKey::CreatePartitions, 0..=3, request, |it: messages::CreatePartitionsResponse| {
            assert_eq!(it.results[1].name.as_str(), "orders");
            assert!(it.results[1].error_message.as_ref().unwrap().contains("quorate topic"));
            it.results[1].error_code
        });
    }
}
