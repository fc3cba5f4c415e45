//! Tests TLS, SASL, revocation, roles and teams.

use super::batch::Batch;
use super::connection::{Connection, frame, outcome};
use super::fixture::{KAFKA, cluster_of, connect, kafka_addr, log_in, stored, stored_values, token, wait_for_features};
use super::requests::{self, LATEST, LONG_MS, Member, text, values};
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::own::OwnCluster;
use crate::topics::fixture::{create_topic, shard_client};
use kafka_protocol::ResponseError::{
    GroupAuthorizationFailed, SaslAuthenticationFailed, TopicAuthorizationFailed, UnknownMemberId,
    UnsupportedSaslMechanism,
};
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, SaslAuthenticateRequest, SaslHandshakeRequest};
use quorate_certs::ApiToken;
use rustls::version::{TLS12, TLS13};
use std::assert_matches;
use std::path::Path;

const ORDERS: (&str, i32) = ("orders", 0);

/// Asserts that `n1` serves TLS 1.3 with a certificate of the authority in `ca`, and nothing else.
#[track_caller]
fn assert_serves_only_tls(cluster: &Cluster, ca: &Path) {
    let (addr, token) = (kafka_addr(cluster, "n1"), token(cluster, "app", "append"));
    let mut kafka = wait_until("the certificate is served", || Connection::tls(addr, ca, &TLS13).ok());
    assert_eq!(kafka.log_in("user", &token), Ok(()));
    let value = "x".repeat(200_000);
    let offset = kafka.produce(ORDERS, &Batch::of(&[&value])).unwrap();
    assert!(values(&kafka.read(ORDERS, offset)) == [value]);

    assert!(Connection::tls(addr, ca, &TLS12).is_err());
    let mut plain = Connection::plain(addr);
    plain.send(&ApiVersionsRequest::default());
    let (bytes, tls_alert) = (plain.read_until_closed(), 21);
    assert!(bytes.first().is_none_or(|&first| first == tls_alert), "{bytes:?}");
}

#[test]
fn port_beyond_loopback_uses_tls_with_a_certificate_of_the_own_authority() {
    let cluster = OwnCluster::with(1, &["--kafka", "0.0.0.0:0"]);
    assert_serves_only_tls(&cluster, &cluster.identity_dir("n1").join("ca.pem"));
}

#[test]
fn port_on_loopback_uses_tls_with_a_given_certificate() {
    let mut cluster = Cluster::new();
    let (pki, certs) = (cluster.path("offline"), cluster.path("offline/web"));
    for args in [&["init"][..], &["issue", "api", "web", "--ip", "127.0.0.1"]] {
        cluster.run(&[&["certs"], args, &["--out", pki.to_str().unwrap()]].concat()).ok();
    }
    cluster.start("n1", &[&KAFKA[..], &["--bootstrap", "--api-certs", certs.to_str().unwrap()]].concat());
    assert_serves_only_tls(&cluster, &pki.join("ca.pem"));
}

#[test]
fn nothing_is_served_without_a_valid_token_and_no_token_is_logged() {
    let cluster = &mut Cluster::of_with(1, &[&KAFKA[..], &["--log", "info,quorate=trace"]].concat());
    wait_for_features(cluster);
    let (valid, unknown) = (token(cluster, "app", "admin"), ApiToken::generate().unwrap().reveal());
    let handshake = |mechanism| SaslHandshakeRequest::default().with_mechanism(text(mechanism));
    let assert_closes = |mut kafka: Connection, what: &str| {
        kafka.send(&requests::produce(ORDERS, &Batch::of(&["unauthenticated"])));
        assert_eq!(kafka.read_frame(), None, "{what}");
    };

    assert_closes(connect(cluster), "without a handshake");
    let mut kafka = connect(cluster);
    kafka.send(&requests::metadata(&["orders"]));
    assert_eq!(kafka.read_frame(), None);

    let mut kafka = connect(cluster);
    outcome(kafka.call(&handshake("PLAIN")).error_code).unwrap();
    assert_closes(kafka, "after only a handshake");

    let mut kafka = connect(cluster);
    let refused = kafka.call(&handshake("SCRAM-SHA-256"));
    assert_eq!((outcome(refused.error_code), refused.mechanisms), (Err(UnsupportedSaslMechanism), vec![text("PLAIN")]));
    assert_closes(kafka, "after another mechanism");

    for (user, password) in [("user", &*unknown), ("user", ""), (&valid, "swapped"), ("user", &format!("{valid}x"))] {
        let mut kafka = connect(cluster);
        assert_eq!(kafka.log_in(user, password), Err(SaslAuthenticationFailed));
        assert_closes(kafka, "after a wrong password");
    }

    let mut kafka = connect(cluster);
    outcome(kafka.call(&handshake("PLAIN")).error_code).unwrap();
    let malformed = SaslAuthenticateRequest::default().with_auth_bytes(valid.clone().into());
    assert_eq!(outcome(kafka.call(&malformed).error_code), Err(SaslAuthenticationFailed));

    // Before authentication a request has at most 4 KiB.
    let mut kafka = connect(cluster);
    kafka.write(&frame(ApiKey::ApiVersions as i16, 3, 1, &[0; 4 << 10]));
    assert_eq!(kafka.read_frame(), None);

    assert_eq!(log_in(cluster, "n1", &valid).list_offset(ORDERS, LATEST), Ok(0));
    cluster.stop("n1");
    let log = cluster.log("n1");
    for token in [valid, unknown] {
        let end = &token[token.len() - 16..];
        let as_numbers = format!("{:?}", end.as_bytes());
        assert!(!log.contains(end) && !log.contains(as_numbers.trim_matches(['[', ']'])), "a token is in the log");
    }
}

#[test]
fn restarted_agent_refuses_no_token_until_its_table_is_current() {
    let mut cluster = cluster_of(3);
    let old = token(&cluster, "old", "append");
    log_in(&cluster, "n3", &old);
    cluster.stop("n3");
    let new = token(&cluster, "billing/new", "append");
    ["n1", "n2"].iter().for_each(|agent| cluster.pause(agent));
    cluster.restart("n3", &KAFKA);
    let addr = wait_until("the agent publishes its new port", || {
        cluster.members("n3").ok()?.iter().find(|member| member.name == "n3")?.tags.get("quorate.kafka")?.parse().ok()
    });
    let attempt = |token: &str| Connection::plain(addr).try_log_in(token);
    assert_eq!((attempt(&old), attempt(&new)), (Some(Ok(())), None));

    ["n1", "n2"].iter().for_each(|agent| cluster.signal(agent, "CONT"));
    assert_eq!(wait_until("the new token is checked", || attempt(&new)), Ok(()));
    let unknown = ApiToken::generate().unwrap().reveal();
    assert_eq!(wait_until("the unknown token is checked", || attempt(&unknown)), Err(SaslAuthenticationFailed));
}

#[test]
fn revoking_a_token_closes_its_connections() {
    let cluster = cluster_of(1);
    let (revoked, kept) = (token(&cluster, "revoked", "append"), token(&cluster, "kept", "append"));
    let [mut idle, mut waiting, mut other] = [&revoked, &revoked, &kept].map(|token| log_in(&cluster, "n1", token));
    waiting.send(&requests::fetch(&[(ORDERS, 0)]).with_max_wait_ms(LONG_MS));
    cluster.run_via("n1", &["revoke", "revoked", "--yes"]).ok();

    assert_eq!(idle.read_frame(), None);
    other.produce(ORDERS, &Batch::of(&["after the revocation"])).unwrap();
    assert!(!String::from_utf8_lossy(&waiting.read_until_closed()).contains("after the revocation"));
    assert_eq!(connect(&cluster).log_in("user", &revoked), Err(SaslAuthenticationFailed));
}

#[test]
fn each_request_is_authorized_with_its_own_caller() {
    let cluster = cluster_of(1);
    let [mut reader, mut writer, mut other] = [("reader", "read"), ("writer", "append"), ("other", "admin")]
        .map(|(name, role)| log_in(&cluster, "n1", &token(&cluster, name, role)));
    assert_eq!(reader.produce(ORDERS, &Batch::of(&["refused"])), Err(TopicAuthorizationFailed));
    let idempotent = Batch::of(&["refused"]).by(writer.new_producer(), 0, 0);
    assert_eq!(reader.produce(ORDERS, &idempotent), Err(TopicAuthorizationFailed));
    let offset = writer.produce(ORDERS, &Batch::of(&["value"])).unwrap();
    assert_eq!(values(&reader.read(ORDERS, 0)), ["value"]);
    for partitions in [1, 2] {
        let request = requests::create_topic(&format!("new-{partitions}"), partitions, 1);
        assert_eq!(outcome(writer.call(&request).topics[0].error_code), Err(TopicAuthorizationFailed), "{partitions}");
        assert_eq!(outcome(other.call(&request).topics[0].error_code), Ok(()));
    }

    assert_eq!(reader.coordinator("workers"), Ok(kafka_addr(&cluster, "n1").port().into()));
    assert_eq!(cluster.block_on(cluster.client("n1").kv("kafka").locks("")).unwrap(), []);
    let member = writer.join_alone("workers");
    writer.commit(&member, ORDERS, offset).unwrap();
    assert_eq!(reader.coordinator("workers"), writer.coordinator("workers"));
    assert_eq!(outcome(reader.call(&requests::join("workers", "")).error_code), Err(GroupAuthorizationFailed));
    assert_eq!(reader.commit(&Member::outsider("workers"), ORDERS, offset + 1), Err(GroupAuthorizationFailed));

    // Even an admin cannot act with the member id of another identity.
    for (kafka, expected) in [(&mut reader, GroupAuthorizationFailed), (&mut other, UnknownMemberId)] {
        let refusals = [
            outcome(kafka.call(&member.rejoin("changed")).error_code),
            outcome(kafka.call(&member.sync(&[])).error_code),
            kafka.heartbeat(&member),
            kafka.commit(&member, ORDERS, offset + 1),
            outcome(kafka.call(&member.leave()).error_code),
        ];
        assert_eq!(refusals, [Err(expected); 5]);
    }
    assert_eq!((writer.heartbeat(&member), reader.committed("workers", ORDERS)), (Ok(()), Ok(offset)));
}

#[test]
fn teams_use_the_same_names_without_seeing_each_other() {
    let cluster = cluster_of(1);
    let shard = shard_client(&cluster, "n1", create_topic(&cluster, "shared", 1).shards[0].shard);
    let mut teams = ["red", "blue"].map(|team| {
        let mut kafka = log_in(&cluster, "n1", &token(&cluster, &format!("{team}/app"), "append"));
        // With the same producer id too, no team's batch counts as a repetition.
        let batch = Batch::of(&[team]).by(7, 0, 0);
        let offset = kafka.produce(ORDERS, &batch).unwrap();
        kafka.produce((&format!("only-{team}"), 0), &batch).unwrap();
        let shard_offset = kafka.produce(("shared", 0), &batch).unwrap();
        let member = kafka.join_alone("workers");
        kafka.commit(&member, ORDERS, offset + 1).unwrap();
        kafka.commit(&member, ("shared", 0), shard_offset + 1).unwrap();
        (team, kafka, member, [("orders".to_owned(), 0, offset + 1), ("shared".to_owned(), 0, shard_offset + 1)])
    });
    for (team, kafka, member, offsets) in &mut teams {
        assert_eq!(kafka.topic_names(), [&format!("only-{team}"), "orders", "shared"]);
        assert_eq!(values(&kafka.read(ORDERS, 0)), [*team]);
        assert_eq!(values(&kafka.read(("shared", 0), 0)), [*team]);
        assert_eq!(kafka.heartbeat(member), Ok(()));
        assert_eq!(kafka.all_committed("workers"), *offsets);

        assert_eq!(stored_values(&cluster, &format!("{team}/orders")), [*team]);
        assert_eq!(stored(&cluster, &shard, &format!("{team}/default")).len(), 1);
        assert!(cluster.block_on(shard.consumer_info(&format!("{team}/workers"))).unwrap().is_some());
    }

    let [(_, red, ..), (_, _, blue_member, _)] = &mut teams;
    assert_eq!(red.heartbeat(blue_member), Err(UnknownMemberId));
    assert_eq!(red.read(("only-blue", 0), 0), []);
    assert!(red.fetch(("blue/orders", 0), 0).is_err());
    assert_matches!(red.committed("blue/workers", ORDERS), Ok(-1) | Err(_));
}
