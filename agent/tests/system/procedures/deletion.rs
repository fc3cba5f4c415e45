//! The procedures that delete records: trims, limits and rounds.

use super::model::Log;
use super::trial::Trial;
use crate::harness::cluster::wait_until;
use std::time::Duration;

/// The time within which a limit takes effect.
const LIMIT_DELAY: Duration = Duration::from_secs(3);

impl Trial {
    /// Trims at a random offset. In a compacted shard, that is often the end of the gap before its oldest record.
    pub(super) fn trim(&mut self, log: Log) {
        let oldest = |trial: &Self| trial.read(&trial.any_agent(), log, "tail").into_keys().next();
        let (first, next, oldest_before) = (self.logs[&log].first, self.logs[&log].next, oldest(self));
        let anywhere = first + self.random.below(next - first + 1);
        let before = self.random.pick(&[oldest_before.unwrap_or(first), anywhere]);
        self.run(&format!("log trim --before {before} --yes --shard {}", log.shard())).ok();
        self.stop_writer();
        let model = &self.logs[&log];
        let replaced = model.replaced_before(model.next);
        let allowed = if !log.is_compacted() {
            [before; 2]
        } else if oldest_before.is_none_or(|oldest| oldest >= before) {
            [first; 2]
        } else if model.records.range(first..before).all(|(offset, _)| replaced.contains(offset)) {
            // A round may have deleted these records since the read.
            [first, before]
        } else {
            [before; 2]
        };
        let (found, _) = self.offsets(log);
        assert!(allowed.contains(&found), "the first offset is {found}, and not one of {allowed:?}");
        self.model(log).first = found;
    }

    pub(super) fn trim_all(&mut self, log: Log) {
        let trimmed = self.run(&format!("log trim --before end --yes --shard {}", log.shard())).json();
        let (first, known_end) = (trimmed["first"].as_u64().unwrap(), self.logs[&log].next);
        assert!(first == known_end || first > known_end && self.writer.is_some(), "{first} is not the end");
        self.model(log).first = first;
    }

    pub(super) fn set_long_age_limit(&mut self, log: Log) {
        self.run(&format!("log keep --age 10h --yes --shard {}", log.shard())).ok();
        self.model(log).has_age_limit = true;
        std::thread::sleep(LIMIT_DELAY);
    }

    /// Sets a limit until it has deleted what it must, and removes it.
    pub(super) fn apply_short_limit(&mut self, log: Log) {
        let kept = if log.is_compacted() || self.random.one_in(2) { 0 } else { 1 + self.random.below(10) };
        let limit = if kept == 0 { "--age 1s".to_owned() } else { format!("--records {kept}") };
        self.run(&format!("log keep {limit} --yes --shard {}", log.shard())).ok();
        std::thread::sleep(LIMIT_DELAY);
        self.stop_writer();
        let model = self.model(log);
        model.first = model.first.max(model.next.saturating_sub(kept));
        model.has_age_limit = false;
        let first = model.first;
        wait_until("the limit has deleted records", || (self.offsets(log).0 >= first).then_some(()));
        self.run(&format!("log keep --off --yes --shard {}", log.shard())).ok();
    }

    /// Runs a round in `log`, or in another log if this one is not compacted.
    pub(super) fn compact(&mut self, log: Log) {
        let (log, topic) = if log == Log::ShortLag { (log, "short-lag") } else { (Log::Compacted, "compacted") };
        self.run(&format!("topic compact {topic} --wait")).ok();
        let model = self.model(log);
        (model.first_at_round, model.boundary) = (model.first, model.next);
    }
}
