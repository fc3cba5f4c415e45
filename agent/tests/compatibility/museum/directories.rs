//! Checks that the current build opens the data directories of released versions without loss and can append to them.

mod hashes;
mod imports;
mod level10;
mod level11;
mod level12;
mod level13;
mod level4;
mod level9;
mod lost_voters;
mod low_levels;
pub(crate) mod nested;
mod postgres;
mod replay;
pub(crate) mod sum;

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::output::CommandOutput;
use crate::museum::shape::{lines, missing};
use quorate_certs::Identity;
use quorate_protocol::api::LevelProtocol;
use quorate_protocol::levels::FEATURE_LEVEL;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compatibility/museum/directories");
/// The agents of a fixture that store logs. Some fixtures have only one of them.
const VOTERS: [&str; 3] = ["a", "b", "c"];

/// A fixture: the data directories of one cluster's agents, and their expected contents.
struct DataDirFixture {
    dir: PathBuf,
    /// The agents whose `log dump` is recorded.
    agents: Vec<String>,
}

impl DataDirFixture {
    fn all() -> Vec<Self> {
        let dirs = fs::read_dir(FIXTURES).unwrap().map(Result::unwrap).filter(|entry| entry.path().is_dir());
        dirs.map(|dir| Self::named(dir.file_name().to_str().unwrap())).collect()
    }

    fn named(name: &str) -> Self {
        let dir = Path::new(FIXTURES).join(name);
        let entries = fs::read_dir(&dir).unwrap().map(Result::unwrap);
        let mut agents: Vec<String> = entries
            .filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(".dump.ndjson")?.to_owned()))
            .collect();
        agents.sort();
        Self { dir, agents }
    }

    fn text(&self, file: &str) -> String {
        fs::read_to_string(self.dir.join(file)).unwrap()
    }

    fn json(&self, file: &str) -> Value {
        serde_json::from_str(&self.text(file)).unwrap()
    }

    /// Returns a cluster with the fixture's cluster id but no data.
    fn cluster(&self) -> Cluster {
        Cluster::with_id(self.text("cluster").trim().parse().unwrap())
    }

    /// Returns a cluster whose agents have copies of the fixture's directories, with the original file lengths and
    /// permissions. If the fixture has its own authority, the harness uses the certificate of its administrator.
    fn unpacked(&self) -> Cluster {
        let mut cluster = self.cluster();
        fs::create_dir_all(cluster.path("data")).unwrap();
        let archive = self.dir.join("data.tar.gz");
        if archive.exists() {
            CommandOutput::run(Command::new("tar").arg("-xozf").arg(archive).arg("-C").arg(cluster.path("data"))).ok();
            if cluster.data("admin").exists() {
                fs::create_dir_all(cluster.path("pki")).unwrap();
                fs::rename(cluster.data("admin"), cluster.path("pki/admin")).unwrap();
                cluster.set_admin(Identity::load(&cluster.path("pki/admin")).unwrap());
            }
            return cluster;
        }
        for name in &self.agents {
            copy_private(&self.dir.join(name), &cluster.data(name));
        }
        for line in self.text("lengths").lines() {
            let (file, bytes) = line.rsplit_once(' ').unwrap();
            let file = fs::File::options().write(true).open(cluster.path("data").join(file)).unwrap();
            file.set_len(bytes.parse().unwrap()).unwrap();
        }
        cluster
    }

    /// Unpacks the fixture and starts all agents. The others join through the first one.
    fn started(&self) -> Cluster {
        let mut cluster = self.unpacked();
        let (first, others) = self.agents.split_first().unwrap();
        cluster.start(first, &[]);
        let seed = cluster.addr(first).to_string();
        for name in others {
            cluster.start(name, &["--join", &seed]);
        }
        cluster
    }
}

/// Starts an agent with the certificate in its data directory, or else with one from the harness.
fn start(cluster: &mut Cluster, name: &str, args: &[&str]) {
    if !cluster.data(name).join("identity").exists() {
        return cluster.start(name, args);
    }
    let mut command = cluster.command(&["agent", "--bind", "127.0.0.1:0", "--data"]);
    command.arg(cluster.data(name)).args(args);
    cluster.spawn(name, command).unwrap();
}

/// Waits until the main log and every shard have at least the feature level `level`.
#[track_caller]
fn wait_for_level(cluster: &Cluster, level: u32) {
    let name = &cluster.running()[0];
    let lowest_level = async || {
        // A recovered shard has a new log, to which only a new client is bound.
        let client = cluster.pinned_with_timeout(name, WAIT_TIMEOUT / 12);
        let mut lowest = client.query_machine::<LevelProtocol>(&()).await?;
        for topic in client.topics().await? {
            for shard in client.listed_topic(topic)?.shards() {
                lowest = lowest.min(shard.query_machine::<LevelProtocol>(&()).await?);
            }
        }
        Ok::<_, quorate::Error>(lowest)
    };
    wait_until(&format!("all logs have feature level {level}"), || {
        let lowest = cluster.block_on(lowest_level()).inspect_err(|error| eprintln!("{error}")).ok()?;
        (lowest >= level).then_some(())
    });
}

fn copy_private(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    set_mode(to, 0o700);
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_private(&entry.path(), &target);
        } else {
            fs::write(&target, fs::read(entry.path()).unwrap()).unwrap();
            set_mode(&target, 0o600);
        }
    }
}

#[cfg(unix)]
fn set_mode(path: &Path, mode: u32) {
    use std::os::unix::fs::PermissionsExt;
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

#[cfg(not(unix))]
fn set_mode(_: &Path, _: u32) {}

/// Asserts that every record kept its offset, time, headers and sequence number, and that a new append gets the next
/// offset.
#[track_caller]
fn assert_intact_and_appendable(cluster: &Cluster, fixture: &DataDirFixture) {
    wait_for_level(cluster, FEATURE_LEVEL);
    let released = lines(&fixture.text("expected.ndjson"));
    for name in cluster.running() {
        let output = cluster.run_via(&name, &["tail", "--read", "linear", "--format", "json", "--timeout", "60s"]);
        let current = lines(output.ok());
        assert_eq!(current.len(), released.len(), "records at {name}");
        for (released, current) in released.iter().zip(&current) {
            assert_eq!(missing(released, current), [""; 0], "at {name}");
        }
    }
    let last = released.last().unwrap();
    let (next, stream) = (last["offset"].as_u64().unwrap() + 1, last["stream"].as_str().unwrap());
    let name = &fixture.agents[0];
    let ack =
        cluster.run_via(name, &["append", "and on", "--stream", stream, "--format", "json", "--timeout", "60s"]).json();
    assert_eq!(ack["first"], next);
    let record = cluster.run_via(name, &["tail", "-o", &next.to_string(), "--format", "json"]).json();
    assert_eq!(record["seq"], last["seq"].as_u64().unwrap() + 1, "the stream goes on: {record}");
    assert!(record["time"].as_str() > last["time"].as_str(), "the log's time goes on: {record}");
}

/// The fixture's log contains every kind of entry and every command of the replicated member registry. The cluster's
/// leader was killed when the fixture was made. All three agents resume normally and retain the operators' settings.
#[test]
fn released_data_dirs_keep_records_and_operator_settings() {
    let fixture = DataDirFixture::named("operated");
    let cluster = fixture.started();
    cluster.wait_group(3, 0);
    assert_intact_and_appendable(&cluster, &fixture);
    let settings = cluster.run_via("a", &["autopilot", "config", "--format", "json"]).json();
    assert_eq!(missing(&fixture.json("settings.json"), &settings), [""; 0]);
    let released = fixture.json("members.json");
    let known = |all: &Value| -> Vec<Value> {
        let members = all["members"].as_array().unwrap().iter().filter(|m| m["state"] == "alive");
        members.map(|m| serde_json::json!([m["name"], m["id"], m["draining"], m["pinned"]])).collect()
    };
    for name in ["a", "b", "c"] {
        wait_until(&format!("{name} knows who is drained and pinned"), || {
            let current = cluster.run_via(name, &["members", "--format", "json"]).json();
            (known(&current) == known(&released)).then_some(())
        });
    }
    let tags = cluster.run_via("b", &["tags", "--format", "json"]).json();
    assert_eq!(tags["tags"], serde_json::json!({"rack": "r2", "room": "7"}), "set while it ran");
}

/// In the fixture, three agents bootstrapped a cluster together and then lost power simultaneously.
#[test]
fn released_data_dirs_of_jointly_bootstrapped_cluster_still_work() {
    let fixture = DataDirFixture::named("together");
    let cluster = fixture.started();
    cluster.wait_group(3, 0);
    assert_intact_and_appendable(&cluster, &fixture);
}

/// In the fixture, one agent's log is corrupt, and the released version was started on it after the corruption. Under
/// the current build, the other agents repair that log.
#[test]
fn corrupt_segment_in_released_data_dir_is_repaired() {
    let fixture = DataDirFixture::named("damaged");
    let cluster = fixture.started();
    cluster.wait_group(3, 0);
    cluster.wait_status("a", "its log is intact", |s| s.disk.damaged_ranges == 0 && s.disk.suspect.is_none());
    assert_intact_and_appendable(&cluster, &fixture);
}

/// The fixture is the data directory of a single agent that went through `quorate recover` and then ran again.
#[test]
fn data_dir_recovered_by_released_version_still_works() {
    let fixture = DataDirFixture::named("recovered");
    let cluster = fixture.started();
    cluster.wait_group(1, 0);
    assert_intact_and_appendable(&cluster, &fixture);
}

/// `log dump` and `verify` give the same results as the released version: every entry's kind, time and chain hash.
#[test]
fn log_dump_and_verify_match_released_version() {
    for fixture in DataDirFixture::all() {
        let set = fixture.dir.file_name().unwrap().to_str().unwrap();
        let cluster = fixture.unpacked();
        for name in &fixture.agents {
            let data = cluster.data(name);
            let data = data.to_str().unwrap();
            let current = cluster.run(&["log", "dump", "--data", data, "--entries", "--format", "json"]);
            let (current, released) = (lines(&current.out), lines(&fixture.text(&format!("{name}.dump.ndjson"))));
            assert_eq!(current.len(), released.len(), "{set}/{name}");
            for (released, current) in released.iter().zip(&current) {
                assert_eq!(missing(released, current), [""; 0], "{set}/{name}");
            }
            let damaged = set == "damaged" && name == "a";
            let verified = cluster.run(&["verify", "--data", data, "--format", "json"]);
            assert_eq!(verified.code, if damaged { 11 } else { 0 }, "{set}/{name}: {}{}", verified.out, verified.err);
        }
    }
}
