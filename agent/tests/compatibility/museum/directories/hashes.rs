//! Checks that the current build derives the same replicated state from each stored log as 0.1.5. Members of both
//! versions compare their state hashes, so a difference would look like a diverged replica.

use super::replay::{section_hashes, state_hashes};
use super::{DataDirFixture, VOTERS};
use crate::harness::output::CommandOutput;
use std::fs;

#[test]
fn logs_and_checkpoints_have_state_hashes_of_latest_release() {
    for fixture in DataDirFixture::all() {
        let cluster = fixture.unpacked();
        let mut current = Vec::new();
        for name in VOTERS.into_iter().filter(|name| cluster.data(name).exists()) {
            current.extend(state_hashes(&cluster.data(name)).iter().map(|line| format!("{name} {line}")));
        }
        assert_eq!(current, Vec::from_iter(fixture.text("hashes.txt").lines()), "{}", fixture.dir.display());
    }
}

/// A restore chooses new ids and reads the clock, so the fixtures omit the sections that contain those.
#[test]
fn restored_backups_have_state_of_latest_release() {
    let mut restored = 0;
    for fixture in DataDirFixture::all() {
        let cluster = fixture.unpacked();
        let mut backups: Vec<_> = fs::read_dir(&fixture.dir).unwrap().map(|file| file.unwrap().path()).collect();
        backups.retain(|file| file.extension().is_some_and(|extension| extension == "backup"));
        backups.sort();
        backups.extend(Some(cluster.data("backup")).filter(|dir| dir.exists()));
        if backups.is_empty() {
            continue;
        }
        let data = cluster.data("restored");
        CommandOutput::run(cluster.command(&["restore"]).args(backups).arg("--data").arg(&data)).ok();
        let current = section_hashes(&data);
        let released = fixture.text("restored-hashes.txt");
        let changed: Vec<_> = released.lines().filter(|line| !current.iter().any(|it| it == line)).collect();
        assert_eq!(changed, [""; 0], "{}", fixture.dir.display());
        restored += 1;
    }
    assert_eq!(restored, 7, "each backup is found");
}
