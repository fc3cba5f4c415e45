//! A fleet becomes one cluster although clocks are wrong, and files are corrected or deleted while it runs.

use super::{Fleet, name};
use crate::access::clocks::{faketime, set_clock, use_settable_clock};
use crate::harness::cluster::wait_until;
use std::fs;
use std::path::Path;
use std::time::Duration;

/// Starts three servers whose clocks are wrong by `offset`.
fn start_with_clocks(library: &Path, offset: &str) -> Fleet {
    let mut fleet = Fleet::new(4, 3);
    for machine in 0..3 {
        set_clock(&fleet.cluster, &name(machine), offset);
        let mut command = fleet.command(machine, "token", &["--expect", "3"]);
        use_settable_clock(&mut command, library, &fleet.cluster.path(&format!("n{machine}.clock")));
        fleet.cluster.spawn_without_waiting(&name(machine), command);
    }
    fleet
}

/// Corrects the servers' clocks, and checks that they serve a command and admit a fourth machine after `delay`.
fn assert_heals(mut fleet: Fleet, delay: Duration) {
    (0..3).for_each(|machine| set_clock(&fleet.cluster, &name(machine), "+0"));
    fleet.start(3);
    std::thread::sleep(delay);
    fleet.one_log(0..4);
    assert_eq!(fleet.retry(3, "append first --id first")["first"], 0);
}

#[test]
fn machines_that_boot_in_1970_found_the_cluster_when_their_clocks_are_set() {
    let Some(library) = faketime() else { return };
    let fleet = start_with_clocks(&library, "@1970-01-02 00:00:00");
    fleet.wait_log(0, "clock");
    let status = fleet.run(0, "status --timeout 1s");
    assert!(status.code != 0 && status.err.contains("clock"), "{}{}", status.out, status.err);
    assert!(!fleet.cluster.identity_dir("n0").join("cert.pem").exists());
    assert_heals(fleet, Duration::ZERO);
}

#[test]
#[ignore = "agents replace a certificate that is not valid yet after a minute"]
fn cluster_that_was_founded_years_ahead_works_when_the_clocks_are_corrected() {
    let Some(library) = faketime() else { return };
    let fleet = start_with_clocks(&library, "+5y");
    wait_until("the cluster has its own authority", || {
        (0..3).all(|machine| fleet.cluster.data(&name(machine)).join("ca.key").exists()).then_some(())
    });
    assert_heals(fleet, Duration::from_mins(1));
}

#[test]
fn token_file_that_is_corrected_needs_no_restart() {
    let mut fleet = Fleet::new(3, 3);
    fleet.write_tokens("own", &[&fleet.generate(&[])]);
    fleet.start_with(0, "own", &["--expect", "3"]);
    (1..3).for_each(|machine| fleet.start(machine));
    fleet.wait_status(1, "not admitted");
    fleet.write_tokens("own", &[&fleet.token()]);
    fleet.one_log(0..3);
}

#[test]
fn light_agent_at_a_join_address_does_not_block_the_founding() {
    let mut fleet = Fleet::new(5, 5);
    let (servers, light) = (fleet.token(), fleet.generate(&["--light"]));
    fleet.write_tokens("token", &[&servers, &light]);
    fleet.write_tokens("light", &[&light]);
    (3..5).for_each(|machine| fleet.start_with(machine, "light", &[]));
    (0..3).for_each(|machine| fleet.start(machine));
    fleet.run(4, "members --wait alive=5 --timeout 50s").ok();
    fleet.one_log(0..3);
}

#[test]
fn agent_restores_its_deleted_certificate_and_starts_again() {
    let mut fleet = Fleet::founded(3);
    let identity = fleet.cluster.identity_dir("n1");
    fs::remove_dir_all(&identity).unwrap();
    fleet.wait_log(1, "the agent has written them again");
    fleet.cluster.stop("n1");
    fleet.start(1);
    fleet.one_log(0..3);
}

#[test]
fn rotation_warns_only_of_tokens_that_can_join() {
    let fleet = Fleet::founded(3);
    let id = super::joining::id_of(&fleet.token());
    fleet.retry(0, &format!("revoke --id {id}"));
    let rotated = fleet.run(0, "ca rotate --yes --timeout 60s");
    assert!(rotated.code == 0 && !rotated.err.contains(&id), "{}", rotated.err);
}
