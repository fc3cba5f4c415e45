//! Checks two promises for every command and HTTP route: "not applied" is true whichever fault meets a write, and each
//! call succeeds under every condition that the manual supports.
//!
//! `rows.rs` is the table. Each test runs its rows against one event or under one condition, many at once. `--nocapture`
//! prints the results, and `QUORATE_TEST_BINARY` selects another program.

mod caller;
mod conditions;
mod coverage;
mod proxy;
mod row;
mod rows;
mod state;
mod trial;

use conditions::Condition;
use proxy::Event;
use row::Stage::{self, AfterReads, Departures, First, NewKafkaTopics, NewTopics, Rotation, Transfers};

const STAGES: [Stage; 7] = [First, NewKafkaTopics, NewTopics, AfterReads, Rotation, Transfers, Departures];

#[test]
fn quorum_is_lost_after_the_proposal() {
    trial::run(Event::QuorumLost);
}

#[test]
fn response_is_lost() {
    trial::run(Event::ResponseLost);
}

#[test]
fn leader_is_killed() {
    trial::run(Event::LeaderKilled);
}

#[test]
fn later_read_is_lost() {
    trial::run(Event::LaterReadLost);
}

#[test]
fn every_row_works_through_an_agent_without_a_log() {
    conditions::run(Condition::NoLog, &STAGES);
}

#[test]
fn every_row_works_for_a_member_of_a_team() {
    conditions::run(Condition::Team, &STAGES);
}

#[test]
fn every_row_works_with_syncs_of_two_seconds() {
    // These clusters mostly wait, so the stages run side by side. A stage whose effects linger is the last in its cluster.
    let clusters: [&[Stage]; 3] =
        [&[First, NewKafkaTopics], &[NewTopics, Rotation], &[AfterReads, Transfers, Departures]];
    assert!(STAGES.iter().all(|stage| clusters.concat().contains(stage)));
    std::thread::scope(|scope| {
        for stages in clusters {
            scope.spawn(move || conditions::run(Condition::SlowDisks, stages));
        }
    });
}
