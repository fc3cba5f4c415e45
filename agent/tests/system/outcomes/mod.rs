//! Checks that "not applied" is true for every command and HTTP route that changes something, whichever fault meets
//! its write.
//!
//! `rows.rs` is the table. Each test runs all rows against one event, many at once. `--nocapture` prints the results, and
//! `QUORATE_TEST_BINARY` selects another program.

mod coverage;
mod proxy;
mod rows;
mod state;
mod trial;

use proxy::Event;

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
