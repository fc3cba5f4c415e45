//! Full and incremental backups, and restores in any order.

use super::Load;
use super::model::{Log, LogModel};
use super::trial::Trial;
use std::collections::BTreeMap;
use std::fs;

/// The directory of a backup, and what it holds.
pub(super) struct Backup {
    dir: String,
    logs: BTreeMap<Log, LogModel>,
    /// The first offset of each log's newest full file.
    full_from: BTreeMap<Log, u64>,
}

impl Trial {
    /// Makes several backups, between which `log` gets records and loses some.
    pub(super) fn back_up_for_days(&mut self, log: Log, load: Load) {
        if self.backups.len() > 4 {
            self.backups.clear();
        }
        self.back_up();
        for _ in 0..2 + self.random.below(2) {
            self.write(log);
            match self.random.below(4) {
                0 => self.trim(log),
                1 | 2 if log.is_compacted() => self.compact(log),
                _ => {}
            }
            match load {
                Load::Empty => self.trim_all(log),
                Load::Quiet => {}
                Load::Busy => self.start_writer(log),
            }
            self.back_up();
        }
    }

    fn back_up(&mut self) {
        let dir = format!("backup-{}", self.new_number());
        let since = self.backups.last().map(|previous| format!(" --since {}", previous.dir)).unwrap_or_default();
        let output = self.run(&format!("backup {dir}{since}"));
        let manifest = output.json();
        assert_eq!(manifest["files"].as_array().map(Vec::len), Some(Log::ALL.len()), "the backup lacks logs");
        self.stop_writer();
        let mut backup = Backup { dir, logs: self.logs.clone(), full_from: BTreeMap::new() };
        for (log, model) in &mut backup.logs {
            let file = manifest["files"].as_array().unwrap().iter().find(|it| it["shard"] == log.shard()).unwrap();
            let previous = self.backups.last().map(|previous| (previous.logs[log].next, previous.full_from[log]));
            let end = file["last"].as_u64().map_or(file["first"].as_u64().unwrap(), |last| last + 1);
            model.records.retain(|offset, _| *offset < end);
            model.next = end;
            let has_gap = previous.is_some_and(|(next, _)| next < model.first);
            assert!(!has_gap || output.err.contains("backup_gap"), "no warning of the lost offsets: {}", output.err);
            let is_continued = file["replaces_earlier"] != true;
            assert!(is_continued != has_gap || log.is_compacted(), "{file}");
            backup.full_from.insert(*log, previous.filter(|_| is_continued).map_or(model.first, |(_, from)| from));
        }
        self.backups.push(backup);
    }

    /// Loses all machines, and restores the first backups. Shuffled orders must be refused, or give the same state.
    pub(super) fn restore(&mut self) {
        self.cluster.running().iter().for_each(|agent| self.cluster.kill(agent));
        fs::remove_dir_all(self.cluster.path("data")).unwrap();
        let mut backups = std::mem::take(&mut self.backups);
        backups.truncate(backups.len() - self.random.below(2) as usize);
        let agent = format!("n{}", self.new_number());
        let undoes_deletions = self.random.one_in(4);
        let undoing = if undoes_deletions { " --with-deleted --without-retention" } else { "" };
        let flags = format!("--data data/{agent}{undoing}");
        let mut orders = vec![Vec::from_iter(backups.iter().map(|backup| backup.dir.as_str())); 6];
        // The first backup stays in its place, as most other orders lack a full file.
        orders[..5].iter_mut().for_each(|order| order[1..].sort_by_cached_key(|_| self.random.below(u64::MAX)));
        orders[..5].sort_by_key(|order| order.last() == backups.last().map(|backup| backup.dir.as_str()).as_ref());
        let mut attempts = orders.iter().map(|order| self.run_offline(&format!("restore {} {flags}", order.join(" "))));
        let output = attempts.find(|output| output.code != 11).expect("the right order is refused");
        output.ok();

        let Backup { logs, full_from, .. } = backups.pop().unwrap();
        self.logs = logs;
        for (log, model) in &mut self.logs {
            // The round may have left no base, which the backups of all later records do not need.
            (model.first_at_round, model.boundary) = (0, 0);
            if undoes_deletions {
                (model.first, model.has_age_limit) = (full_from[log], false);
            }
        }
        self.cluster.start(&agent, &[]);
        (0..2).for_each(|_| _ = self.add_agent());
        self.wait_whole();
        self.check_reads();
    }
}
