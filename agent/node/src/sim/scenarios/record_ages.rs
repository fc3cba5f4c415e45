//! Age limits against true time, while clocks are wrong and after they are corrected. Every test covers the main log and
//! a shard, each with a retention policy and a stream policy.

use super::topics::{growing_cluster, topic_plan};
use crate::node::level::FEATURE_LEVEL;
use crate::sim::client::{OperationKind, retention_request};
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::limits::STREAM_DEFAULT;
use quorate_protocol::retention::{Policy, RetentionRequest};

const DAYS_US: i64 = 3 * 86_400 * SECOND as i64;
const AGE_US: u64 = 16 * SECOND;
const STREAM_AGE_US: u64 = 10 * SECOND;
const MOMENT_US: u64 = 600 * MS;
const LONG_US: u64 = 20 * SECOND;
/// How early a record may expire. It is committed a little after it is written, and the lease clock advances in ticks.
const EARLY_MAX_US: u64 = 300 * MS;
/// How late a record may expire. Reports, markers and the filter of stream policies each take up to a second.
const LATE_MAX_US: u64 = 5 * SECOND;

/// A cluster whose logs are compared with true time.
struct Trial {
    w: World,
    logs: [LogName; 2],
    age_us: Option<u64>,
    stream_age_us: Option<u64>,
    /// The description for failures.
    what: String,
}

impl Trial {
    fn new(voters: usize) -> Self {
        let (mut w, shards) = growing_cluster(topic_plan(voters), voters, (1, 3));
        let logs = [LogName::Main, LogName::Shard(shards[0])];
        let level = |w: &World, log| w.checker_of(log).and_then(|checker| checker.level()).map(|(level, _)| level);
        w.wait_for("the level is raised", 10 * SECOND, |w| {
            logs.iter().all(|log| level(w, *log) == Some(FEATURE_LEVEL))
        });
        Self { w, logs, age_us: None, stream_age_us: None, what: String::new() }
    }

    /// Returns a cluster with both policies, and with records of all ages up to the stream's limit.
    fn with_records(voters: usize) -> Self {
        let mut trial = Self::new(voters);
        trial.limit(Some(AGE_US), Some(STREAM_AGE_US));
        trial.write_for(STREAM_AGE_US);
        trial
    }

    fn leader_of(&mut self, log: LogName) -> Option<usize> {
        let w = &mut self.w;
        (0..w.machines.len()).find(|at| w.status_of(*at, log).is_some_and(|status| status.leader == Some(status.name)))
    }

    fn limit(&mut self, age_us: Option<u64>, stream_age_us: Option<u64>) {
        (self.age_us, self.stream_age_us) = (age_us, stream_age_us);
        let (policy, of_stream) = (Policy::new(age_us, None, None), Policy::new(stream_age_us, None, None));
        for log in self.logs {
            let of_stream = RetentionRequest::Stream { stream: STREAM_DEFAULT.into(), policy: of_stream };
            for request in [RetentionRequest::Keep(policy), of_stream] {
                let (leader, body) = (self.leader_of(log).unwrap(), retention_request(request, 5 * SECOND));
                let kind = OperationKind::SetRetention { policy };
                let operation = self.w.send_body_to_log(leader, log, kind, 5 * SECOND, body).unwrap();
                self.w.wait_for("the policy is set", 6 * SECOND, |w| w.is_finished(operation));
                assert_eq!(self.w.outcome(operation).label(), "ok");
            }
        }
    }

    fn shift(&mut self, agents: &[usize], by_us: i64) {
        agents.iter().for_each(|&agent| self.w.act(&Action::Clock { agent, by_us }));
    }

    /// Kills all agents, and runs until they start again.
    fn restart(&mut self, down_us: u64) {
        (0..self.w.machines.len()).for_each(|agent| self.w.act(&Action::Kill { agent, down_us }));
        self.w.run_to(self.w.at + down_us);
    }

    fn append(&mut self) {
        for log in self.logs {
            let Some(leader) = self.leader_of(log) else { continue };
            // Multiples of three would go to another stream.
            self.w.next_value += u64::from(self.w.next_value.is_multiple_of(3));
            let kind = OperationKind::Append { first: self.w.next_value, count: 1 };
            self.w.next_value += 1;
            self.w.send_to_log(leader, log, kind, 5 * SECOND);
        }
    }

    /// Appends a record to each log every second, and checks that none expires early.
    fn write_for(&mut self, us: u64) {
        for done_us in (0..us).step_by(SECOND as usize) {
            self.append();
            self.idle_for(SECOND.min(us - done_us));
        }
    }

    fn idle_for(&mut self, us: u64) {
        for _ in 0..us / (100 * MS) {
            self.w.run_to(self.w.at + 100 * MS);
            self.w.assert_no_violation();
            self.assert_all("early", |age_us, limit_us, is_gone| !is_gone || age_us + EARLY_MAX_US >= limit_us);
        }
    }

    fn assert_old_records_are_gone(&self) {
        self.assert_all("late", |age_us, limit_us, is_gone| is_gone || age_us < limit_us + LATE_MAX_US);
    }

    /// Checks `is_right(true age, age limit, whether it has expired)` for each record, replica and policy.
    fn assert_all(&self, otherwise: &str, is_right: impl Fn(u64, u64, bool) -> bool) {
        let Self { w, what, .. } = self;
        for (log, agent) in self.logs.into_iter().flat_map(|log| (0..w.machines.len()).map(move |at| (log, at))) {
            let Some((_, replica)) = w.machines[agent].replica(log) else { continue };
            for (offset, time, committed_at) in w.checker_of(log).unwrap().record_times() {
                let (age_us, is_deleted) = (w.at - committed_at, offset < replica.published.first);
                let is_hidden = is_deleted || replica.published.hidden.1.has(STREAM_DEFAULT, offset + 1, time.0);
                for (limit_us, is_gone) in [(self.age_us, is_deleted), (self.stream_age_us, is_hidden)] {
                    assert!(
                        limit_us.is_none_or(|limit_us| is_right(age_us, limit_us, is_gone)),
                        "{what}: {} expires record {offset} {otherwise}: its age is {age_us} us, the limit {limit_us:?}",
                        log.on(agent)
                    );
                }
            }
        }
    }

    /// Runs until the records that exist now must have expired.
    fn finish(&mut self) {
        self.write_for(4 * SECOND);
        self.idle_for(AGE_US + LATE_MAX_US - 3 * SECOND);
        self.assert_old_records_are_gone();
    }
}

/// Sets the clocks of `wrong` of `voters` agents ahead and behind, for a moment and for long, beginning with the
/// leader's. `down` other agents are down throughout.
fn correct_running_clocks(voters: usize, wrong: usize, down: usize) {
    for (by_us, for_us) in [(DAYS_US, MOMENT_US), (DAYS_US, LONG_US), (-DAYS_US, MOMENT_US), (-DAYS_US, LONG_US)] {
        let mut trial = Trial::with_records(voters);
        trial.what = format!("off by {by_us} us for {for_us} us");
        let leader = trial.leader_of(LogName::Main).unwrap();
        let agents: Vec<usize> = (0..voters).map(|at| (leader + at) % voters).collect();
        agents[voters - down..].iter().for_each(|&agent| trial.w.act(&Action::Kill { agent, down_us: 999 * SECOND }));
        trial.shift(&agents[..wrong], by_us);
        trial.write_for(for_us);
        trial.shift(&agents[..wrong], -by_us);
        trial.finish();
    }
}

#[test]
fn records_expire_on_time_although_the_sole_clock_jumps() {
    correct_running_clocks(1, 1, 0);
}

#[test]
fn records_expire_on_time_although_one_of_three_clocks_jumps() {
    correct_running_clocks(3, 1, 0);
}

#[test]
fn records_expire_on_time_although_one_of_three_clocks_jumps_while_a_voter_is_down() {
    correct_running_clocks(3, 1, 1);
}

#[test]
fn records_expire_on_time_although_two_of_three_clocks_jump() {
    correct_running_clocks(3, 2, 0);
}

#[test]
fn records_expire_on_time_although_all_three_clocks_jump() {
    correct_running_clocks(3, 3, 0);
}

/// Timestamps stall, then follow the slow clock, and then jump.
#[test]
fn records_expire_on_time_although_their_timestamps_lag() {
    let mut trial = Trial::with_records(1);
    trial.shift(&[0], -8 * SECOND as i64);
    trial.write_for(LONG_US);
    trial.shift(&[0], 8 * SECOND as i64);
    trial.finish();
}

#[test]
fn records_of_a_start_with_slow_clocks_expire_on_time() {
    for voters in [1, 3] {
        let (mut trial, all) = (Trial::new(voters), &[0, 1, 2][..voters]);
        trial.limit(Some(AGE_US), Some(STREAM_AGE_US));
        trial.shift(all, -DAYS_US);
        trial.restart(SECOND);
        trial.write_for(LONG_US);
        trial.shift(all, DAYS_US);
        trial.restart(100 * MS);
        trial.finish();
    }
}

#[test]
fn start_with_fast_clocks_does_not_make_later_timestamps_the_present() {
    for voters in [1, 3] {
        let (mut trial, all) = (Trial::new(voters), &[0, 1, 2][..voters]);
        trial.write_for(3 * SECOND);
        trial.limit(Some(200 * SECOND), Some(200 * SECOND));
        // The rate limit of stream policies begins when the leader first records the time.
        trial.idle_for(2 * SECOND);
        for by_us in [DAYS_US, -DAYS_US] {
            trial.shift(all, by_us);
            trial.restart(100 * MS);
            trial.write_for(3 * SECOND);
        }
        assert!(trial.w.checker.record_times().any(|(_, time, _)| time > trial.w.machines[0].wall(trial.w.at)));
        trial.idle_for(15 * SECOND);
    }
}

/// No leader sees both the slow clocks and the right ones.
#[test]
fn clocks_that_are_corrected_during_a_leader_change_do_not_count_as_downtime() {
    let mut trial = Trial::with_records(3);
    trial.shift(&[0, 1, 2], -8 * SECOND as i64);
    trial.write_for(LONG_US);
    let agent = trial.leader_of(LogName::Main).unwrap();
    trial.w.act(&Action::Kill { agent, down_us: 2 * SECOND });
    trial.shift(&[0, 1, 2], 8 * SECOND as i64);
    trial.finish();
}

#[test]
fn step_of_the_clocks_while_a_shard_rests_does_not_count_as_downtime() {
    for voters in [1, 3] {
        let mut trial = Trial::new(voters);
        trial.limit(Some(7200 * SECOND), None);
        trial.write_for(3 * SECOND);
        trial.idle_for(15 * SECOND);
        trial.shift(&[0, 1, 2][..voters], DAYS_US);
        trial.idle_for(3 * SECOND);
        trial.restart(SECOND);
        trial.idle_for(600 * SECOND);
    }
}

#[test]
fn downtime_counts_also_after_clocks_were_wrong() {
    for (voters, by_us) in [(1, 0), (3, 0), (1, -DAYS_US), (3, -DAYS_US)] {
        let (mut trial, all) = (Trial::with_records(voters), &[0, 1, 2][..voters]);
        for by_us in [by_us, -by_us] {
            trial.shift(all, by_us);
            trial.write_for(3 * SECOND);
        }
        trial.restart(AGE_US + LATE_MAX_US);
        trial.idle_for(LATE_MAX_US);
        trial.assert_old_records_are_gone();
    }
}

#[test]
fn stream_policy_alone_hides_records_that_are_dated_in_the_future() {
    let mut trial = Trial::new(1);
    for by_us in [DAYS_US, -DAYS_US] {
        trial.shift(&[0], by_us);
        trial.idle_for(MOMENT_US);
    }
    trial.write_for(STREAM_AGE_US);
    trial.limit(None, Some(STREAM_AGE_US));
    trial.finish();
}

#[test]
fn isolated_follower_with_a_fast_clock_hides_no_young_record() {
    let mut trial = Trial::with_records(3);
    let agent = (trial.leader_of(LogName::Main).unwrap() + 1) % 3;
    trial.w.act(&Action::Isolate { agent });
    trial.shift(&[agent], DAYS_US);
    trial.write_for(STREAM_AGE_US);
}

#[test]
fn one_slow_clock_does_not_stall_timestamps() {
    for down in [0, 1] {
        let mut trial = Trial::with_records(3);
        let leader = trial.leader_of(LogName::Main).unwrap();
        (0..down).for_each(|_| trial.w.act(&Action::Kill { agent: (leader + 1) % 3, down_us: 999 * SECOND }));
        trial.shift(&[leader], -8 * SECOND as i64);
        trial.write_for(6 * SECOND);
        let right = &trial.w.machines[(leader + 2) % 3];
        for (offset, time, at) in trial.w.checker.record_times() {
            assert!(time.0.abs_diff(right.wall(at).0) < EARLY_MAX_US, "record {offset} with {down} down");
        }
    }
}

/// Two voters restart and resume the lease clock from the log. The third one remembers a higher value.
#[test]
fn leader_that_missed_a_restart_does_not_make_records_older() {
    let mut trial = Trial::new(3);
    trial.idle_for(LONG_US);
    trial.w.act(&Action::Isolate { agent: 2 });
    (0..2).for_each(|agent| trial.w.act(&Action::Kill { agent, down_us: 100 * MS }));
    trial.write_for(4 * SECOND);
    trial.w.act(&Action::Heal);
    trial.limit(Some(AGE_US), None);
    trial.write_for(5 * SECOND);
    let leader = trial.leader_of(LogName::Main).unwrap();
    trial.w.try_transfer(leader, Some(2)).unwrap();
    trial.finish();
}

/// The first entry of a shard has no timestamp.
#[test]
fn new_age_limit_counts_from_when_records_were_written() {
    let mut trial = Trial::new(3);
    trial.append();
    trial.idle_for(AGE_US - 2 * SECOND);
    trial.limit(Some(AGE_US), None);
    trial.idle_for(2 * SECOND + LATE_MAX_US);
    trial.assert_old_records_are_gone();
}

#[test]
fn hidden_records_stay_hidden_without_a_quorum() {
    for (voters, after_leader, by_us) in [(3, 0, 0), (3, 1, -DAYS_US), (5, 0, DAYS_US), (5, 1, 0)] {
        let mut trial = Trial::new(voters);
        trial.limit(None, Some(STREAM_AGE_US));
        trial.write_for(STREAM_AGE_US + LATE_MAX_US);
        let survivor = (trial.leader_of(LogName::Main).unwrap() + after_leader) % voters;
        let hidden = |Trial { w, logs, .. }: &Trial| -> usize {
            let count = |log: &LogName| {
                let hidden = &w.machines[survivor].replica(*log)?.1.published.hidden.1;
                let records = w.checker_of(*log)?.record_times();
                Some(records.filter(|(offset, time, _)| hidden.has(STREAM_DEFAULT, offset + 1, time.0)).count())
            };
            logs.iter().filter_map(count).sum()
        };
        let mut counts = vec![hidden(&trial)];
        for agent in (0..voters).filter(|agent| *agent != survivor) {
            trial.w.act(&Action::Kill { agent, down_us: 999 * SECOND });
        }
        for step in 0..100 {
            trial.shift(&[survivor], if step == 70 { by_us } else { 0 });
            trial.idle_for(100 * MS);
            counts.push(hidden(&trial));
        }
        assert!(counts[0] > 0 && counts.is_sorted(), "{voters} voters, agent {survivor}: {counts:?}");
    }
}
