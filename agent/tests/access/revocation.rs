//! Tests that `revoke` disconnects a client from every agent, and that no crash, trim, recovery or restore undoes it.
//!
//! `QUORATE_REVOCATIONS=20` revokes that many clients of an outside authority in a cluster of nine agents, two of which
//! have no log. An ignored test does the same with an own authority.

use crate::cluster::{Cluster, wait_until};
use crate::commands::column;
use crate::own::{LARGE, OwnCluster, agents_without_log};
use crate::program::Program;
use quorate::access::{Owner, OwnerRole};
use quorate::client::JoinTokenOptions;
use quorate_certs::{Identity, Issued, OwnAuthority, Principal, PrivateKey, Role, Validity};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

/// Repeats an idempotent command until it succeeds, and returns its JSON.
#[track_caller]
fn retry(cluster: &Cluster, via: &str, args: &[&str]) -> Value {
    wait_until(&format!("{args:?} succeeds"), || {
        let output = cluster.run_via(via, &[args, &["--format", "json"]].concat());
        assert!([0, 3, 6, 7, 10, 124].contains(&output.code), "{args:?}: {}", output.err);
        (output.code == 0).then(|| output.json())
    })
}

/// Opens a tail as the client `name` on every agent, revokes the client, and waits until all tails have failed. Returns
/// the client's directory, which is created if no login has done so.
fn revoke_while_tailing(cluster: &Cluster, name: &str) -> PathBuf {
    let certs = cluster.client_certs(name, Role::Read);
    let start = |agent: &String| {
        let mut command = cluster.command_via(agent, &certs, &["tail", "-f"]);
        Program::start(command.stdout(Stdio::piped()).stderr(Stdio::piped()))
    };
    let mut tails: Vec<Program> = cluster.running().iter().map(start).collect();
    for tail in &mut tails {
        assert!(BufReader::new(tail.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap() > 0);
    }
    let started = Instant::now();
    let wait = |tail: Program| std::thread::spawn(move || (tail.wait_with_output(), started.elapsed()));
    let tails: Vec<_> = tails.into_iter().map(wait).collect();
    retry(cluster, "n1", &["revoke", name]);
    let (returned, mut ended) = (started.elapsed(), Duration::ZERO);
    for tail in tails {
        let (output, after) = tail.join().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(4) && error.contains("revoked"), "{:?}: {error}", output.status);
        ended = ended.max(after);
    }
    let (agents, ended, returned) = (cluster.running().len(), ended.as_millis(), returned.as_millis());
    println!("figure: {agents} tails ended {ended} ms after the start of revoke, which returned after {returned} ms");
    certs
}

/// Asserts that every running agent refuses the `revoked` clients, but serves another one.
#[track_caller]
fn assert_refused(cluster: &Cluster, revoked: &[&Path]) {
    let honest = cluster.client_certs("honest", Role::Read);
    for agent in cluster.running() {
        for certs in revoked {
            assert!(cluster.run_via_as(&agent, certs, &["tail"]).one_error(4).contains("revoked"), "{agent}");
        }
        assert_eq!(cluster.run_via_as(&agent, &honest, &["members"]).code, 0, "{agent}");
    }
}

fn kill_all(cluster: &mut Cluster) {
    cluster.running().iter().for_each(|agent| cluster.kill(agent));
}

#[test]
fn revoked_client_is_disconnected_everywhere_and_stays_refused() {
    let rounds = std::env::var("QUORATE_REVOCATIONS").ok().map(|rounds| rounds.parse::<usize>().unwrap());
    let mut cluster = Cluster::of(if rounds.is_some() { LARGE } else { 3 });
    if rounds.is_some() {
        agents_without_log(&cluster);
    }
    let agents = cluster.running();
    retry(&cluster, "n1", &["append", "first"]);
    // This waits for the feature level, which the figures should not include.
    retry(&cluster, "n1", &["grant", "red", "read", "--stream", "shared"]);
    let revoked = (0..rounds.unwrap_or(1)).map(|round| revoke_while_tailing(&cluster, &format!("app-{round}")));
    let early = revoked.collect::<Vec<_>>().swap_remove(0);
    wait_until("all have confirmed", || {
        (retry(&cluster, "n1", &["revoke", "app-0"])["silent"] == json!([])).then_some(())
    });

    // Each agent refuses the client by itself, before there is a leader.
    kill_all(&mut cluster);
    for agent in &agents {
        cluster.restart(agent, &[]);
        cluster.run_via_as(agent, &early, &["tail"]).one_error(4);
    }
    retry(&cluster, "n1", &["append", "second"]);
    retry(&cluster, "n1", &["log", "trim", "--before", "end", "--yes"]);
    assert_refused(&cluster, &[&early]);

    let token = retry(&cluster, "n1", &["token", "create", "api", "web", "--role", "read"]);
    let backup = cluster.path("backup").display().to_string();
    retry(&cluster, "n1", &["backup", &backup]);

    // Only the file `access` of the survivor has the last revocation, as if its log had been behind.
    let status = cluster.wait_status("n1", "a leader", |status| status.leader.is_some());
    let survivor = status.voters.iter().find(|voter| *voter != "n1").unwrap();
    cluster.kill(survivor);
    let late = cluster.client_certs("late", Role::Read);
    let output = wait_until("n1 confirms", || {
        let output = cluster.run_via("n1", &["revoke", "late", "--format", "json"]);
        (output.code == 0 && output.json()["confirmed"][0] == "n1").then_some(output)
    });
    assert!(output.json()["silent"].as_array().unwrap().contains(&json!(survivor)), "{}", output.out);
    assert!(output.err.contains(r#""code":"unconfirmed""#), "{}", output.err);
    kill_all(&mut cluster);
    let data = cluster.data(survivor).display().to_string();
    fs::copy(cluster.data("n1").join("access"), cluster.data(survivor).join("access")).unwrap();
    let log_id = status.log_id.unwrap();
    let recovered = cluster.run(&["recover", "--data", &data, "--confirm", &log_id, "--format", "json"]).json();
    assert_eq!(recovered["access"]["authority"], "outside");
    cluster.restart(survivor, &[]);
    assert_refused(&cluster, &[&early, &late]);
    assert!(column(&retry(&cluster, survivor, &["access", "list"])["credentials"], "name").contains(&"late"));
    cluster.stop(survivor);
    cluster.run(&["verify", "--data", &data]).ok();

    let has_token = |cluster: &Cluster, agent: &str| {
        let listed = retry(cluster, agent, &["access", "list"]);
        assert_eq!(column(&listed["grants"], "prefix"), ["shared"]);
        column(&listed["credentials"], "id").contains(&token["id"].as_str().unwrap())
    };
    let target = cluster.data("with").display().to_string();
    let restored = cluster.run(&["restore", &backup, "--data", &target, "--access-from", &data, "--format", "json"]);
    assert_eq!((&restored.json()["access"]["tokens_void"], restored.err.as_str()), (&json!(false), ""));
    cluster.start("with", &[]);
    assert_refused(&cluster, &[&early, &late]);
    assert!(has_token(&cluster, "with"));
    cluster.kill("with");

    let restored = cluster.run(&["restore", &backup, "--data", cluster.data("without").to_str().unwrap()]);
    assert!(restored.code == 0 && restored.err.contains("repeat each revocation"), "{}", restored.err);
    cluster.start("without", &[]);
    assert_refused(&cluster, &[&early]);
    assert!(!has_token(&cluster, "without"));
    cluster.run_via_as("without", &late, &["members"]).ok();
}

#[test]
#[ignore = "needs nine agents"]
fn twenty_revocations_with_an_own_authority_reach_nine_agents_and_are_permanent() {
    let mut cluster = OwnCluster::of(LARGE);
    agents_without_log(&cluster);
    let (agents, backup) = (cluster.running(), cluster.path("backup").display().to_string());
    let login = |cluster: &OwnCluster, name: &str| {
        cluster.login(name, JoinTokenOptions::client(Owner::new(name, OwnerRole::Read)))
    };
    let honest = login(&cluster, "honest");
    retry(&cluster, "n1", &["append", "first"]);
    let names: Vec<_> = (0..20).map(|round| format!("app-{round}")).collect();
    let revoked: Vec<_> = names.iter().map(|name| login(&cluster, name)).collect();
    let revoked: Vec<_> = revoked.iter().map(PathBuf::as_path).collect();
    // The backup lists all twenty keys as valid.
    retry(&cluster, "n1", &["backup", &backup]);
    names.iter().for_each(|name| _ = revoke_while_tailing(&cluster, name));
    wait_until("all have confirmed", || {
        (retry(&cluster, "n1", &["revoke", "app-19"])["silent"] == json!([])).then_some(())
    });

    // Each agent runs alone, so only its own disk can know the revocation.
    kill_all(&mut cluster);
    for agent in &agents {
        cluster.restart(agent, &[]);
        assert_refused(&cluster, &revoked[19..]);
        cluster.kill(agent);
    }
    agents.iter().for_each(|agent| cluster.restart(agent, &[]));
    assert_refused(&cluster, &revoked);

    // Without the entries and the files, the revocations can come only from a checkpoint.
    retry(&cluster, "n1", &["append", "second"]);
    retry(&cluster, "n1", &["log", "trim", "--before", "end", "--yes"]);
    let wait_for_empty_tails = |cluster: &OwnCluster| {
        for agent in &agents {
            let tail = || cluster.run_via_as(agent, &honest, &["tail"]);
            wait_until("the agent serves the trimmed log", || {
                Some(tail()).filter(|it| it.code == 0 && it.out.is_empty())
            });
        }
    };
    wait_for_empty_tails(&cluster);
    kill_all(&mut cluster);
    for agent in &agents {
        fs::remove_file(cluster.data(agent).join("access")).unwrap();
        cluster.restart(agent, &[]);
    }
    wait_for_empty_tails(&cluster);
    assert_refused(&cluster, &revoked);

    let survivor = cluster.leader();
    let (data, log_id) = (cluster.data(&survivor).display().to_string(), cluster.status(&survivor).unwrap().log_id);
    kill_all(&mut cluster);
    assert_eq!(cluster.restore(&backup, "with", &["--access-from", &data])["access"]["authority"], "kept");
    assert_eq!(cluster.restore(&backup, "without", &[])["access"]["authority"], "new");
    cluster.run(&["recover", "--data", &data, "--confirm", &log_id.unwrap()]).ok();
    for agent in [&survivor, "with"] {
        cluster.launch(agent, |cluster| cluster.agent(agent, &[])).unwrap();
        cluster.retry_on(agent, &["append", "again"]);
        assert_refused(&cluster, &revoked);
        cluster.kill(agent);
    }
    cluster.launch("without", |cluster| cluster.agent("without", &[])).unwrap();
    cluster.retry_on("without", &["append", "again"]);
    for certs in revoked.into_iter().chain([honest.as_path()]) {
        cluster.run_via_as("without", certs, &["tail"]).one_error(4);
    }
}

#[test]
fn old_signing_key_cannot_raise_the_role_of_a_listed_key() {
    let cluster = OwnCluster::of(1);
    let reader = cluster.login("app", JoinTokenOptions::client(Owner::new("app", OwnerRole::Read)));
    let authority = quorate_certs::read_certificate(&reader.join("ca.pem")).unwrap();
    let stolen = OwnAuthority::new(PrivateKey::load(&cluster.data("n1").join("ca.key")).unwrap(), &authority).unwrap();
    let key = PrivateKey::load(&reader.join("key.pem")).unwrap();
    let is_accepted_as = |role| {
        let principal = Principal::client(stolen.cluster(), role, "app").unwrap();
        let certificate = stolen.sign(key.public(), &principal, Validity::default()).unwrap();
        let identity = Identity::from_issued(&Issued::from_parts(&key, &[certificate], &authority)).unwrap();
        cluster.block_on(cluster.client_as("n1", identity).members()).is_ok()
    };
    wait_until("the open authority can issue any role", || is_accepted_as(Role::Admin).then_some(()));
    cluster.rotate();
    wait_until("the listed role is accepted", || is_accepted_as(Role::Read).then_some(()));
    assert!(!is_accepted_as(Role::Admin));
}

/// An agent whose copy of the table is damaged reports that until it has a new one.
#[test]
fn damaged_access_table_is_reported_by_verify_and_doctor() {
    let mut cluster = Cluster::of(2);
    retry(&cluster, "n1", &["revoke", "app"]);
    kill_all(&mut cluster);
    let data = cluster.data("n2");
    fs::write(data.join("access"), "damaged").unwrap();
    let verified = cluster.run(&["verify", "--data", data.to_str().unwrap()]);
    assert!(verified.code == 11 && verified.out.contains("access at byte 0"), "{}", verified.out);
    cluster.restart("n2", &[]);
    let is_reported = |cluster: &Cluster| cluster.status("n2").unwrap().codes.contains(&Some("E0183".into()));
    assert!(is_reported(&cluster));
    assert!(cluster.run_via("n2", &["doctor", "--timeout", "50s"]).out.contains("[E0183]"));
    cluster.restart("n1", &[]);
    wait_until("the table is replaced", || (!is_reported(&cluster)).then_some(()));
}

#[cfg(target_os = "linux")]
#[test]
fn revocation_commits_when_all_disks_are_full() {
    use crate::small_disk::{NO_DISK, SmallDisk, start};
    let mut cluster = Cluster::new();
    let names = ["n1", "n2", "n3"];
    let Some(disks) = names.iter().map(|name| SmallDisk::on(cluster.data(name))).collect::<Option<Vec<_>>>() else {
        return println!("{NO_DISK}");
    };
    start(&mut cluster, &disks[0], "n1", "127.0.0.1:0", &["--bootstrap"]);
    let seed = cluster.addr("n1").to_string();
    for (name, disk) in names.iter().zip(&disks).skip(1) {
        start(&mut cluster, disk, name, "127.0.0.1:0", &["--join", &seed]);
    }
    cluster.wait_group(3, 0);
    retry(&cluster, "n1", &["append", "first"]);
    retry(&cluster, "n1", &["grant", "red", "read", "--stream", "shared"]);
    for (name, disk) in names.iter().zip(&disks) {
        disk.leave_free(1 << 20);
        cluster.wait_status(name, "a full disk", |status| status.space.full);
    }
    wait_until("appends lack space", || {
        let output = cluster.run_via("n1", &["append", "second", "--format", "json", "--timeout", "2s"]);
        output.err.contains("no_space").then_some(())
    });
    let revoked = revoke_while_tailing(&cluster, "app");
    assert_refused(&cluster, &[&revoked]);
}
