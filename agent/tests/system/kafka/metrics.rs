//! Tests the metrics of the Kafka port.

use super::batch::Batch;
use super::fixture::{connect, dev_agent_with};
use crate::harness::api::Api;
use crate::harness::cluster::wait_until;
use crate::harness::prometheus::metrics_addr;

#[test]
fn metrics_count_connections_requests_and_groups() {
    let (cluster, mut kafka) = dev_agent_with(&["--kafka", "0", "--http", "127.0.0.1:0"]);
    for partition in [0, 0, 1] {
        assert_eq!(kafka.produce(("orders", partition), &Batch::of(&["value"])).is_ok(), partition == 0);
    }
    kafka.join_alone("workers");
    assert!(connect(&cluster).log_in("user", "not a token").is_err());
    let api = Api::new(metrics_addr(&cluster, "n1"), None);
    for series in [
        "connections 1.0",
        "connection_errors_total 1",
        "groups 1.0",
        r#"requests_total{request="Produce",error="none"} 2"#,
        r#"requests_total{request="Produce",error="UnknownTopicOrPartition"} 1"#,
        r#"requests_total{request="SyncGroup",error="none"} 1"#,
        r#"requests_total{request="SaslHandshake",error="none"} 1"#,
        r#"requests_total{request="SaslAuthenticate",error="SaslAuthenticationFailed"} 1"#,
    ] {
        wait_until(series, || {
            api.get("/metrics").text().contains(&format!("\nquorate_kafka_{series}\n")).then_some(())
        });
    }
}
