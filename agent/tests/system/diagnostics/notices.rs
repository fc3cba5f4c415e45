//! Tests that tables which fill up, and tokens which expire, are announced.

use crate::harness::cluster::wait_until;
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
use crate::keys::reports::{metrics, value};
use crate::support::doctor_report::{finding, json};
use quorate::access::{Owner, OwnerRole};
use quorate::client::{JoinTokenOptions, RetentionRequest};
use quorate_protocol::capacity::Table;
use quorate_protocol::retention::DedupRetention;
use quorate_protocol::topics::TopicFilter;
use std::time::Duration;

const WITH_METRICS: &[&str] = &["--http", "127.0.0.1:0"];

/// Waits until the notices in the status of `agent` satisfy `is_expected`.
#[track_caller]
fn wait_notices(cluster: &OwnCluster, agent: &str, is_expected: impl Fn(&str) -> bool) {
    wait_until("the status is healthy, and has the expected notices", || {
        let status = cluster.run_via(agent, &["status", "--check", "--format", "json"]);
        (status.code == 0 && is_expected(&json(&status)["notices"].to_string())).then_some(())
    });
}

#[test]
fn every_table_has_a_metric_and_a_row_in_the_manual() {
    let cluster = OwnCluster::with(1, &[WITH_METRICS, &["--kafka", "0"]].concat());
    let manual = include_str!("../../../../docs/monitoring.md");
    for table in Table::ALL {
        assert!(manual.contains(&format!("\n| `{}` |", table.name)), "{table:?}");
        // That limit exists only for a team.
        if *table != Table::STORE_STREAMS {
            let series = format!("quorate_table_limit{{table=\"{}\"", table.name);
            wait_until(&series, || metrics(&cluster).contains(&series).then_some(()));
        }
    }
}

#[test]
fn producers_of_the_main_log_and_a_shard_are_a_notice_until_they_can_be_evicted() {
    let cluster = OwnCluster::with(3, WITH_METRICS);
    cluster.retry_on("n1", &["topic", "create", "orders", "--shards", "1"]);
    let main = cluster.client("n1");
    let logs = [wait_until("the shard is known", || cluster.block_on(main.shard(1)).ok()), main.clone()];
    let remember = |producer_s| {
        let mut limits = DedupRetention::default();
        (limits.producers, limits.producer_s) = (5, producer_s);
        logs.iter().for_each(|log| drop(cluster.block_on(log.keep(RetentionRequest::Remember(limits))).unwrap()));
    };
    remember(3_600);
    for log in &logs {
        ["a", "b", "c", "d"].iter().for_each(|name| drop(cluster.block_on(log.producer(name)).unwrap()));
    }
    for agent in ["n1", "n2"] {
        wait_notices(&cluster, agent, |notices| {
            notices.matches("4 of 5 producers are in use (80%)").count() == 2
                && notices.contains("`quorate log remember --producers 1h --shard 1`")
        });
    }
    let series = r#"quorate_table_used{table="producers",team="",topic="",shard="0"}"#;
    assert_eq!(value(&metrics(&cluster), series), Some(4.0));
    let report = json(&cluster.run_via("n2", &["doctor", "--format", "json"]));
    assert_eq!(finding(&report, "E0155").unwrap()["about"], "producers");
    // Released clients count an unknown code in these fields as a problem.
    let listed = cluster.block_on(main.list_topics(TopicFilter::All, false)).unwrap();
    assert!(!format!("{:?}", (listed.reported, listed.notices)).contains("E0155"));

    remember(1);
    wait_notices(&cluster, "n2", |notices| !notices.contains("E0155"));
}

#[test]
fn nearly_full_share_is_reported_to_admins_and_to_its_own_team_only() {
    let cluster = OwnCluster::of(1);
    let admin = cluster.client("n1");
    let log_in =
        |team| cluster.login(team, JoinTokenOptions::client(Owner::new(format!("{team}/app"), OwnerRole::Read)));
    let members = ["red", "blue"].map(log_in);
    cluster.block_on(admin.set_kv_limit(4_000)).unwrap();
    cluster.block_on(admin.kv("default").put("red/k", vec![0; 800])).unwrap();
    let notice = "of 1000 bytes of keys in the share of the team red";
    wait_notices(&cluster, "n1", |notices| notices.contains(notice));
    let status = |certs| CommandOutput::run_with_input(&mut cluster.command_via("n1", certs, &["status"]), b"");
    assert_eq!([&members[0], &members[1]].map(|certs| status(certs).ok().contains(notice)), [true, false]);
    cluster.block_on(admin.set_team_share(50)).unwrap();
    wait_notices(&cluster, "n1", |notices| !notices.contains("E0155"));
}

#[test]
fn doctor_and_a_metric_name_a_token_before_it_expires() {
    let cluster = OwnCluster::with(1, WITH_METRICS);
    let admin = cluster.client("n1");
    // Each token is announced in the last third of its lifetime, so these cover all the time that the test may take.
    for secs in [3, 4, 6, 9, 13, 19, 28, 42, 63, 94] {
        let owner = Owner::new(format!("shop-{secs}"), OwnerRole::Read);
        cluster.block_on(admin.create_api_token(owner, Duration::from_secs(secs))).unwrap();
    }
    wait_until("the doctor names a token", || {
        let report = json(&cluster.run_via("n1", &["doctor", "--format", "json"]));
        finding(&report, "E0156")?["evidence"].as_str()?.contains("shop-").then_some(())
    });
    let series = "quorate_api_token_not_after_seconds{name=\"shop-";
    wait_until("a metric names a token", || metrics(&cluster).contains(series).then_some(()));
}
