//! Checks the backups of feature levels 2 to 4. `stepped.sh` shows how they were created.

use super::level4::records;
use super::{DataDirFixture, assert_intact_and_appendable, wait_for_level};
use crate::harness::output::CommandOutput;
use quorate_protocol::levels::FEATURE_LEVEL;

/// Each backup continues the one of the level below.
#[test]
fn backups_of_levels_2_to_4_are_restored_and_copied_to_a_new_agent() {
    let fixture = DataDirFixture::named("stepped");
    let mut files = Vec::new();
    for level in 2..=4_u64 {
        files.push(fixture.dir.join(format!("level-{level}.backup")));
        let mut cluster = fixture.cluster();
        std::fs::create_dir(cluster.path("data")).unwrap();
        let mut restore = cluster.command(&["restore", "--format", "json", "--data"]);
        assert_eq!(CommandOutput::run(restore.arg(cluster.data("a")).args(&files)).json()["level"], level);
        cluster.start("a", &[]);
        wait_for_level(&cluster, FEATURE_LEVEL);
        cluster.run_via("a", &["append", &(level + 1).to_string(), "--timeout", "60s"]).ok();
        let values: Vec<_> = records(&cluster, &[]).iter().map(|record| record["value"].as_u64().unwrap()).collect();
        assert_eq!(values, Vec::from_iter(2..=level + 1));
        cluster.start("b", &["--join", &cluster.addr("a").to_string()]);
        cluster.wait_status("b", "it has a copy", |status| status.raft != "none" && status.next == level);
    }
}

#[test]
fn log_that_rose_level_by_level_still_works() {
    let fixture = DataDirFixture::named("stepped");
    assert_intact_and_appendable(&fixture.started(), &fixture);
}
