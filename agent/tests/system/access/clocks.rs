//! Tests that clocks which are 100 days ahead or behind for a while destroy no credential and undo no revocation.

use crate::access::renewal::{client, key_in, rotate_and_renew_agents};
use crate::harness::api::{API, Api, token};
use crate::harness::cluster::wait_until;
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
use crate::harness::skip::skip;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const VOTERS: [&str; 3] = ["n1", "n2", "n3"];

/// Returns libfaketime, or `None` if the test must be skipped.
pub(super) fn faketime() -> Option<PathBuf> {
    let dirs = fs::read_dir("/usr/lib").into_iter().flatten().flatten().map(|entry| entry.path());
    let library = dirs.map(|dir| dir.join("faketime/libfaketimeMT.so.1")).find(|library| library.exists());
    if library.is_none() {
        skip("libfaketime");
    }
    library
}

pub(super) fn shift_clock(command: &mut Command, library: &Path, offset: &str) {
    command.env("LD_PRELOAD", library).env("FAKETIME", offset).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    // Waits for a monotonic deadline must not be adjusted either.
    command.env("FAKETIME_FORCE_MONOTONIC_FIX", "0").env("FAKETIME_DISABLE_SHM", "1");
}

/// Lets an agent read its clock from the file `clock`, which [`set_clock`] writes.
pub(super) fn use_settable_clock(command: &mut Command, library: &Path, clock: &Path) {
    shift_clock(command, library, "");
    command.env_remove("FAKETIME").env("FAKETIME_TIMESTAMP_FILE", clock).env("FAKETIME_CACHE_DURATION", "1");
}

/// Sets the clock of the running agent `name`, such as `+100d`.
pub(super) fn set_clock(cluster: &OwnCluster, name: &str, offset: &str) {
    fs::write(cluster.path("clock"), offset).unwrap();
    fs::rename(cluster.path("clock"), cluster.path(&format!("{name}.clock"))).unwrap();
}

/// Sets the clocks of the first `wrong` of three voters to `offset` for `duration`, and checks all credentials afterwards.
fn survive(wrong: usize, offset: &str, duration: Duration) {
    let Some(library) = faketime() else { return };
    let mut cluster = OwnCluster::of(3);
    for name in VOTERS {
        set_clock(&cluster, name, "+0");
        let clock = cluster.path(&format!("{name}.clock"));
        wait_until("the voter has the signing key", || cluster.data(name).join("ca.key").exists().then_some(()));
        cluster.stop(name);
        cluster.restart_with(name, |command| {
            use_settable_clock(command, &library, &clock);
            command.args(API);
        });
    }
    let [app, late, early] = ["app", "late", "early"].map(|name| cluster.login(name, client(name)));
    let (web, unused) = (token(&cluster, "web", &["--role", "read"]), cluster.token(client("unused")));
    cluster.retry_on("n1", &["revoke", "early"]);

    VOTERS[..wrong].iter().for_each(|name| set_clock(&cluster, name, offset));
    std::thread::sleep(duration);
    VOTERS[..wrong].iter().for_each(|name| set_clock(&cluster, name, "+0"));
    let corrected = Instant::now();
    for name in VOTERS {
        let append = || cluster.run_via_as(name, &app, &["append", "after", "--id", name, "--timeout", "2s"]).code == 0;
        while !append() {
            assert!(corrected.elapsed() < Duration::from_mins(2), "{name} does not serve: {}", cluster.log(name));
            std::thread::sleep(Duration::from_secs(1));
        }
    }
    println!(
        "figure: {wrong} of 3 clocks at {offset}: all agents served {} s after the correction",
        corrected.elapsed().as_secs()
    );

    cluster.wait_group(3, 0);
    cluster.login_with(&unused, &cluster.path("unused")).ok();
    cluster.retry_on("n1", &["revoke", "late"]);
    for name in VOTERS {
        Api::at(&cluster, name, &web).get("/v1/members").ok();
        for revoked in [&early, &late] {
            let is_refused = || cluster.run_via_as(name, revoked, &["members"]).err.contains("revoked");
            wait_until("the agent refuses the revoked client", || is_refused().then_some(()));
        }
    }
    rotate_and_renew_agents(&cluster);
}

/// The voter signs itself a certificate that is valid in 100 days.
#[test]
fn voter_whose_clock_was_ahead_serves_again_without_a_restart() {
    survive(1, "+100d", Duration::from_secs(7));
}

#[test]
#[ignore = "takes over two minutes"]
fn any_number_of_wrong_clocks_for_a_minute_is_survived() {
    std::thread::scope(|scope| {
        for (wrong, offset) in (1..=3).flat_map(|wrong| [(wrong, "+100d"), (wrong, "-100d")]) {
            scope.spawn(move || survive(wrong, offset, Duration::from_mins(1)));
        }
    });
}

/// The agent's certificate is valid by both clocks. One client's has expired by the wrong one, and another's is renewed.
#[test]
fn start_with_a_clock_that_is_ahead_spares_all_clients() {
    let Some(library) = faketime() else { return };
    let mut cluster = OwnCluster::with(1, &["--cert-ttl", "365d"]);
    let app = cluster.login("app", client("app"));
    let local = cluster.login("local", client("local").cert_ttl(Duration::from_hours(150 * 24)));
    let (web, key) = (token(&cluster, "web", &["--role", "read"]), key_in(&local));
    cluster.stop("n1");
    cluster.restart_with("n1", |command| shift_clock(command, &library, "+100d"));
    wait_until("the client renews its certificate", || {
        let mut command = cluster.command_via("n1", &local, &["members"]);
        shift_clock(&mut command, &library, "+100d");
        CommandOutput::run(&mut command);
        (key_in(&local) != key).then_some(())
    });
    cluster.stop("n1");
    cluster.restart("n1", &API);

    Api::at(&cluster, "n1", &web).get("/v1/members").ok();
    wait_until("the client replaces a certificate that is not valid yet", || {
        (cluster.run_via_as("n1", &local, &["append", "after"]).code == 0).then_some(())
    });
    cluster.retry_on("n1", &["revoke", "app"]);
    assert!(cluster.run_via_as("n1", &app, &["members"]).one_error(4).contains("revoked"));
}

#[test]
fn doctor_says_that_a_learner_with_an_expired_certificate_needs_the_voters() {
    let Some(library) = faketime() else { return };
    let mut cluster = OwnCluster::of(2);
    wait_until("the addresses are stored", || cluster.data("n2").join("peers.json").exists().then_some(()));
    ["n2", "n1"].iter().for_each(|name| cluster.stop(name));
    let doctor = |cluster: &OwnCluster| {
        let mut command = cluster.command(&["doctor", "--data", cluster.data("n2").to_str().unwrap()]);
        shift_clock(&mut command, &library, "+100d");
        let report = CommandOutput::run(&mut command).out;
        assert!(report.contains("start the voters") && !report.contains("fuser"), "{report}");
        report
    };
    assert!(doctor(&cluster).contains("does not run"));
    let mut agent = cluster.restarter("n2");
    shift_clock(&mut agent, &library, "+100d");
    cluster.spawn_without_waiting("n2", agent);
    wait_until("the agent waits", || doctor(&cluster).contains("waits for a new certificate").then_some(()));
}
