//! Three voters with a large log, and the operations on their replicas.

use crate::fleet::{Fleet, timeout, wait_until};
use quorate::client::Status;
use quorate::record::Record;
use quorate_protocol::retention::RetentionRequest;
use std::fs;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Instant;
use tempfile::TempDir;

/// Size of the records used to fill the log.
const RECORD_BYTES: usize = 64 << 10;
const IN_FLIGHT_MAX: usize = 64;

pub(super) struct Replicas {
    fleet: Fleet,
    /// Data directory for the recovering agents, if they should use a separate disk.
    other_dir: Option<TempDir>,
}

impl Deref for Replicas {
    type Target = Fleet;

    fn deref(&self) -> &Fleet {
        &self.fleet
    }
}

impl Replicas {
    /// Starts a cluster of three voters with `n1` as the leader.
    pub(super) fn new() -> Self {
        let other_dir = std::env::var_os("QUORATE_HEAL_OTHER_DIR").map(|dir| tempfile::tempdir_in(dir).unwrap());
        let mut replicas = Self { fleet: Fleet::new(""), other_dir };
        ["n1", "n2", "n3"].iter().for_each(|name| replicas.start(name, Some(0)));
        replicas.wait_group(3, 0);
        replicas
    }

    /// Starts or restarts an agent that scrubs at the given rate or else the default one, and waits until it listens.
    pub(super) fn start(&mut self, name: &str, scrub_mib_per_second: Option<u32>) {
        let scrub = scrub_mib_per_second.map_or(String::new(), |rate| format!("scrub_mib_per_second = {rate}\n"));
        self.configure(&format!("voters_target = 3\n{scrub}"));
        self.fleet.launch_with(name, self.agent_in(name, &self.data_dir(name)));
    }

    pub(super) fn stop(&mut self, name: &str) {
        self.fleet.stop(name);
    }

    /// Removes an agent from the cluster permanently and deletes its data directory.
    pub(super) fn leave(&mut self, name: &str) {
        let _ = self.block_on(self.connect(name).leave());
        self.fleet.wait_exit(name);
        fs::remove_dir_all(self.data_dir(name)).unwrap();
    }

    /// Returns the status of `n1`.
    pub(super) fn leader_status(&self) -> Status {
        wait_until("n1 responds", || self.status("n1").ok())
    }

    /// Transfers leadership to `n1` and waits until it is the leader.
    pub(super) fn restore_leader(&self) {
        wait_until("n1 leads", || {
            let leads = self.leader_status().raft == "leader";
            if !leads {
                let _ = self.block_on(self.pinned("n1").transfer(Some("n1")));
            }
            leads.then_some(())
        });
    }

    /// Trims all records before offset `before`.
    pub(super) fn trim(&self, before: u64) {
        self.block_on(self.connect("n1").keep(RetentionRequest::Trim { before })).unwrap();
    }

    /// Runs `quorate backup` against the given agent and returns the path of the backup file.
    pub(super) fn backup(&self, name: &str) -> PathBuf {
        let file = self.other_dir.as_ref().map_or(self.path("log.backup"), |dir| dir.path().join("log.backup"));
        assert!(self.command_at(name, &["backup"]).arg(&file).stdout(Stdio::null()).status().unwrap().success());
        file
    }

    /// Copies the agent's segments into one file on the same disk, with a final fsync. Returns the speed in bytes per
    /// second.
    pub(super) fn copy(&self, name: &str) -> f64 {
        let file = self.path("log.copy");
        let started = Instant::now();
        let mut copy = fs::File::create(&file).unwrap();
        let copied = |path: &PathBuf| std::io::copy(&mut fs::File::open(path).unwrap(), &mut copy).unwrap();
        let bytes: u64 = self.segments(name).iter().map(copied).sum();
        copy.sync_all().unwrap();
        let speed = bytes as f64 / started.elapsed().as_secs_f64();
        fs::remove_file(file).unwrap();
        speed
    }

    /// Appends `mib` MiB of records.
    pub(super) fn fill(&self, mib: usize) {
        let started = Instant::now();
        self.fleet.fill(mib, RECORD_BYTES, IN_FLIGHT_MAX);
        println!("{mib} MiB of log written on three disks in {:.1?}", started.elapsed());
    }

    /// Creates `streams` streams by appending one empty record to each.
    pub(super) fn fill_streams(&self, streams: usize) {
        let client = self.connect("n1");
        let record = |n| Record { stream: format!("customer-{n:07}"), ..Record::of("") };
        for first in (0..streams).step_by(1_000) {
            let batch: Vec<Record> = (first..streams.min(first + 1_000)).map(record).collect();
            self.block_on(client.append_within(&batch, timeout())).unwrap();
        }
    }

    /// Returns the size of the agent's largest checkpoint file.
    pub(super) fn checkpoint_bytes(&self, name: &str) -> u64 {
        let files = fs::read_dir(self.data_dir(name).join("checkpoints")).unwrap().flatten();
        files.filter_map(|file| Some(file.metadata().ok()?.len())).max().unwrap()
    }

    /// Returns the agent's segment files, oldest first.
    pub(super) fn segments(&self, name: &str) -> Vec<PathBuf> {
        let files = fs::read_dir(self.data_dir(name).join("log")).unwrap().flatten().map(|file| file.path());
        let mut segments: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "wal")).collect();
        segments.sort();
        segments
    }

    fn data_dir(&self, name: &str) -> PathBuf {
        let other = self.other_dir.as_ref().filter(|_| !["n1", "n2"].contains(&name));
        other.map_or_else(|| self.data(name), |dir| dir.path().join(name))
    }
}
