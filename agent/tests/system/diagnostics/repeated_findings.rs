//! Tests that the text of `doctor` and `status` has each cause once, while their JSON has every finding.

use crate::harness::cluster::{Cluster, wait_until};
use quorate_protocol::diagnosis::Cause;

#[test]
fn topics_that_lack_the_same_agent_share_one_finding_in_text() {
    let mut cluster = Cluster::of(3);
    for topic in ["a", "b", "c"] {
        cluster.run_via("n1", &["topic", "create", topic, "--shards", "1", "--timeout", "60s"]).ok();
    }
    cluster.kill("n3");
    let code = Cause::ShardDegraded.code();
    for command in ["status", "doctor"] {
        wait_until("the JSON has a finding for each topic", || {
            let json = cluster.run_via("n1", &[command, "--format", "json"]).out;
            (json.matches(&format!("\"{code}\"")).count() == 3).then_some(())
        });
        let text = wait_until("the text names all topics", || {
            let text = cluster.run_via("n1", &[command]).out;
            text.lines().any(|line| line.contains("(likewise b and c)") && line.contains(&code)).then_some(text)
        });
        assert_eq!(text.matches(&format!("[{code}]")).count(), 1, "{text}");
    }
}
