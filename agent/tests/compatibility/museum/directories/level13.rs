//! Checks the data directories and the backup that the release at commit `2db5da0b` wrote at feature level 13. They
//! have everything that `level12.rs` checks, too. `light.sh` shows how they were created.

use super::level4::{assert_same_output, records, run};
use super::{DataDirFixture, level9, level12, start};
use crate::harness::cluster::{Cluster, wait_until};
use crate::museum::kafka::{KAFKA, KafkaClient};
use std::fs;

fn assert_state_continues(cluster: &Cluster, fixture: &DataDirFixture, is_restored: bool) {
    level12::assert_state_continues(cluster, fixture, is_restored);
    let token = fs::read_to_string(cluster.data("kafka-token")).unwrap();
    let mut kafka = KafkaClient::connect(cluster, "a", &token);
    assert_eq!(kafka.topic_setting("tuned", "max.message.bytes"), "500000");
    assert_eq!(kafka.topic_setting("tuned", "segment.ms"), "3600000");
    assert_eq!(kafka.topic_setting("prices", "max.compaction.lag.ms"), (30 * 86_400_000_u64).to_string());
    assert_eq!(records(cluster, &["--stream", "headers"])[0]["headers"]["trace"], format!("{:018000}", 7));
}

#[test]
fn released_data_dirs_keep_cluster_tokens_light_agents_and_topic_settings() {
    let fixture = DataDirFixture::named("light");
    let mut cluster = level9::started(&fixture, &KAFKA);
    level9::assert_cluster_continues(&cluster, &fixture);
    assert_state_continues(&cluster, &fixture, false);
    assert_same_output(&cluster, &fixture, &["facts"]);

    let seed = cluster.addr("a").to_string();
    let token_file = cluster.data("light.token");
    let light = ["--join", &seed, "--token-file", token_file.to_str().unwrap()];
    start(&mut cluster, "web", &light);
    cluster.wait_member("a", "the light agent", |all| all.iter().any(|it| it.is_light() && it.state == "alive"));
    wait_until("its service is listed", || {
        let listed = run(&cluster, &["services", "shop", "--all"], b"").json();
        (listed["services"][0]["id"] == "shop-1").then_some(())
    });
    for name in cluster.running() {
        let log = cluster.log(&name);
        assert!(!log.contains("is a copy") && !log.contains("is damaged"), "{name}: {log}");
    }
}

/// A new agent trusts only one that proves that it has the same token.
#[test]
fn released_cluster_tokens_admit_new_agents() {
    let fixture = DataDirFixture::named("light");
    let mut cluster = fixture.unpacked();
    let [servers, light] = ["servers.token", "light.token"].map(|file| cluster.data(file).to_str().unwrap().to_owned());
    start(&mut cluster, "a", &["--token-file", &servers, "--expect", "3"]);
    let seed = cluster.addr("a").to_string();
    start(&mut cluster, "b", &["--join", &seed]);
    for (name, token_file) in [("server", &servers), ("machine", &light)] {
        let mut agent = cluster.command(&["agent", "--bind", "127.0.0.1:0", "--name", name, "--join", &seed]);
        agent.args(["--token-file", token_file]).arg("--data").arg(cluster.data(name));
        cluster.spawn(name, agent).unwrap();
        let is_light = token_file == &light;
        cluster.wait_member("a", name, |all| all.iter().any(|it| it.name == name && it.is_light() == is_light));
    }
}

#[test]
fn released_backup_of_feature_level_13_is_restored() {
    let fixture = DataDirFixture::named("light");
    let cluster = level9::restored(&fixture, &KAFKA);
    level9::assert_backup_continues(&cluster, &fixture);
    assert_state_continues(&cluster, &fixture, true);
}
