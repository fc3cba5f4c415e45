//! Helpers that copy and inspect the data directories of stopped agents without modifying them.

use crate::harness::cluster::Cluster;
use serde_json::Value;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Copies a data directory as `cp -a` would. Skips temporary files that a running agent renames meanwhile.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    fs::set_permissions(to, fs::metadata(from).unwrap().permissions()).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else if let Err(error) = fs::copy(entry.path(), target) {
            assert_eq!(error.kind(), ErrorKind::NotFound, "{}: {error}", entry.path().display());
        }
    }
}

/// Returns the segment file and byte position of each entry that contains records, in a stopped agent's log.
pub(crate) fn entries(cluster: &Cluster, name: &str) -> Vec<(PathBuf, usize)> {
    let data = cluster.data(name);
    let output = cluster.run(&["log", "dump", "--data", data.to_str().unwrap(), "--entries", "--format", "json"]);
    let lines: Vec<Value> = output.ok().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let records = lines.iter().filter(|line| line["entry"] == "records");
    let location = |e: &Value| (data.join("log").join(e["file"].as_str().unwrap()), e["at"].as_u64().unwrap() as usize);
    records.map(location).collect()
}
