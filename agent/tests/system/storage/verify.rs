//! Tests `quorate verify`, which checks a data directory that is not in use and reports all corruption in it.

use crate::harness::cluster::{Cluster, wait_until};
use crate::support::history::Load;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Returns the contents and modification time of every file under `dir`.
fn snapshot_dir(dir: &Path) -> BTreeMap<PathBuf, (Vec<u8>, SystemTime)> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let path = entry.path();
        if path.is_dir() {
            all.append(&mut snapshot_dir(&path));
        } else {
            all.insert(path.clone(), (fs::read(&path).unwrap(), entry.metadata().unwrap().modified().unwrap()));
        }
    }
    all
}

/// `verify` exits with code 75 on a directory that is in use, and with code 8 on an empty one. An agent that is killed
/// under load may leave torn writes, but `verify` reports its directory as intact. After two bits are flipped, `verify`
/// exits with code 11 and reports the file, byte position and affected entries of each flip. `verify` never modifies
/// the directory.
#[test]
fn verify_reports_all_corruption_without_modifying_directory() {
    let mut cluster = Cluster::of(3);
    let load = Load::on(&cluster, 4);
    wait_until("there is something to check", || (cluster.status("n1").ok()?.next > 200).then_some(()));
    let victim = cluster.other_than(&cluster.leader());
    let data = cluster.data(&victim);
    let dir = data.to_str().unwrap().to_owned();
    cluster.run(&["verify", "--data", &dir]).one_error(75);
    cluster.kill(&victim);
    load.stop(&cluster);

    let before = snapshot_dir(&data);
    let output = cluster.run(&["verify", "--data", &dir, "--format", "json"]).json();
    assert_eq!(
        (&output["v"], &output["damaged"], &output["more_damaged"]),
        (&1.into(), &serde_json::json!([]), &0.into())
    );
    let records = output["records"].as_u64().unwrap();
    assert!(
        records > 100 && output["segments"].as_u64().unwrap() > 0 && output["bytes"].as_u64().unwrap() > 0,
        "{output}"
    );
    let text = cluster.run(&["verify", "--data", &dir]);
    assert!(text.ok().contains("damaged   none") && text.err.is_empty(), "{}{}", text.out, text.err);
    assert!(snapshot_dir(&data) == before, "nothing was changed");

    let log = data.join("log");
    let segment =
        fs::read_dir(&log).unwrap().map(|e| e.unwrap().path()).find(|p| p.extension().is_some_and(|e| e == "wal"));
    let segment = segment.unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    // Corrupt the body of the segment's first on-disk frame and the header of its second.
    let body = 4096 + 60;
    let len = u32::from_le_bytes(bytes[4100..4104].try_into().unwrap()) as usize;
    let second = 4096 + (56 + len).next_multiple_of(8);
    bytes[body] ^= 4;
    bytes[second + 20] ^= 1;
    fs::write(&segment, &bytes).unwrap();
    let before = snapshot_dir(&data);
    let bad = cluster.run(&["verify", "--data", &dir, "--format", "json"]);
    assert_eq!(bad.json_error(11)["code"], "corrupt");
    let report: serde_json::Value = serde_json::from_str(&bad.out).unwrap();
    let name = segment.file_name().unwrap().to_str().unwrap();
    let damaged = report["damaged"].as_array().unwrap();
    let locations: Vec<_> =
        damaged.iter().map(|d| (d["file"].as_str().unwrap(), d["offset"].as_u64().unwrap())).collect();
    assert_eq!(locations, [(name, 4096), (name, second as u64)], "{report}");
    assert_eq!((&damaged[0]["first_index"], &damaged[0]["last_index"]), (&1.into(), &1.into()), "{report}");
    assert_eq!((&damaged[1]["first_index"], &damaged[1]["last_index"]), (&2.into(), &2.into()), "{report}");
    assert!(report["records"].as_u64().unwrap() >= records - 1, "all others are still counted: {report}");
    let output = cluster.run(&["verify", "--data", &dir]);
    assert!(output.one_error(11).contains("in 2 places"), "{}", output.err);
    assert!(output.out.contains(&format!("{name} at byte 4096: entry 1 does not match")), "{}", output.out);
    assert!(snapshot_dir(&data) == before, "nothing was changed");

    let empty = cluster.path("empty");
    fs::create_dir(&empty).unwrap();
    cluster.run(&["verify", "--data", empty.to_str().unwrap()]).one_error(8);
    cluster.run(&["verify", "--data", cluster.path("nowhere").to_str().unwrap()]).one_error(8);
    assert!(snapshot_dir(&empty).is_empty() && !cluster.path("nowhere").exists());
}
