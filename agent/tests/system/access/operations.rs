//! Tests what operators do with a cluster that has its own authority: revoking and removing agents, rotating, and
//! recovering or restoring it.

use crate::access::commands::column;
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use quorate_certs::{Date, Identity, IdentityDir, Issued, OwnAuthority, PrivateKey, Validity};
use serde_json::{Value, json};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

fn start(cluster: &mut Cluster, name: &str, token: Option<&str>, args: &[&str]) {
    let mut command =
        cluster.command(&["agent", "--bind", &cluster.reserve_addr().to_string(), "--name", name, "--data"]);
    command.arg(cluster.data(name)).args(args).envs(token.map(|token| ("QUORATE_TOKEN", token)));
    cluster.spawn(name, command).unwrap();
}

/// Runs a command with the certificate of the agent `via`.
fn run(cluster: &Cluster, via: &str, line: &str) -> CommandOutput {
    cluster.run(&format!("{line} --agent {via} --format json --timeout 50s").split(' ').collect::<Vec<_>>())
}

/// Repeats a command until it succeeds and its result satisfies `is_done`.
#[track_caller]
fn until(cluster: &Cluster, via: &str, line: &str, is_done: impl Fn(&Value) -> bool) -> Value {
    wait_until(line, || Some(run(cluster, via, line)).filter(|it| it.code == 0).map(|it| it.json()).filter(&is_done))
}

fn token(cluster: &Cluster, via: &str, kind: &str) -> String {
    until(cluster, via, &format!("token create {kind}"), |_| true)["token"].as_str().unwrap().into()
}

fn join(cluster: &mut Cluster, via: &str, name: &str) {
    let (token, seed) = (token(cluster, via, "agent"), cluster.addr(via).to_string());
    start(cluster, name, Some(&token), &["--join", &seed]);
}

/// Waits until `count` agents are voters and have the signing key.
fn wait_voters(cluster: &Cluster, via: &str, count: usize) {
    until(cluster, via, &format!("members --wait voters={count}"), |_| true);
    let has_key = |name: &&String| cluster.data(name).join("ca.key").exists();
    wait_until("the voters have the key", || (cluster.running().iter().filter(has_key).count() == count).then_some(()));
}

fn three_voters() -> Cluster {
    let mut cluster = Cluster::new();
    start(&mut cluster, "n1", None, &["--init"]);
    ["n2", "n3"].iter().for_each(|name| join(&mut cluster, "n1", name));
    wait_voters(&cluster, "n1", 3);
    cluster
}

fn login(cluster: &Cluster, via: &str, name: &str, token: &str) -> (PathBuf, CommandOutput) {
    let dir = cluster.path(name);
    let output = CommandOutput::run(cluster.command_via(via, &dir, &["login"]).env("QUORATE_TOKEN", token));
    (dir, output)
}

fn client(cluster: &Cluster, via: &str, name: &str) -> PathBuf {
    let (dir, output) = login(cluster, via, name, &token(cluster, via, &format!("client {name} --role read")));
    output.ok();
    dir
}

fn findings(cluster: &Cluster, via: &str) -> Vec<String> {
    let report: Value = serde_json::from_str(&run(cluster, via, "doctor").out).unwrap();
    column(&report["findings"], "code").into_iter().map(str::to_owned).collect()
}

#[test]
fn revoked_agents_are_removed_unless_that_would_leave_no_majority() {
    let mut cluster = three_voters();
    let status = until(&cluster, "n1", "status", |status| status["leader"].is_string());
    let leader = status["leader"].as_str().unwrap();
    let followers: Vec<String> = cluster.running().into_iter().filter(|name| name != leader).collect();
    let (via, other) = (followers[0].as_str(), followers[1].as_str());
    let first = until(&cluster, via, "ca show", |authority| authority["holders"] == json!(["n1", "n2", "n3"]));
    assert_eq!(first["pem"], fs::read_to_string(cluster.data(via).join("identity/ca.pem")).unwrap());

    cluster.kill(other);
    until(&cluster, via, &format!("members --wait {other}=failed"), |_| true);
    let refused = run(&cluster, via, &format!("revoke {leader}")).json_error(10);
    assert_eq!(refused["outcome"], "not_applied");
    let seed = cluster.addr(via).to_string();
    start(&mut cluster, other, None, &["--join", &seed]);
    until(&cluster, via, "status --check", |_| true);

    let unused = token(&cluster, leader, "client spare --role admin");
    let revoked = until(&cluster, via, &format!("revoke {leader}"), |revoked| revoked["rotated"] == true);
    assert!(column(&revoked["revoked"], "name").contains(&"spare"), "{revoked}");
    let is_member = |status: &Value| status["voters"].as_array().unwrap().contains(&json!(leader));
    until(&cluster, via, "status", |status| status["leader"].is_string() && !is_member(status));
    let stolen = cluster.data(leader).join("identity");
    cluster.run_via_as(via, &stolen, &["status"]).one_error(4);
    login(&cluster, via, "spare", &unused).1.one_error(4);
    let second = until(&cluster, via, "ca show", |_| true);
    assert!(second["generation"] == 2 && second["pem"] != first["pem"], "{second}");
    assert!(!second["holders"].as_array().unwrap().contains(&json!(leader)), "{second}");
    cluster.kill(leader);

    // A removal revokes, but leaves the rotation to the operator.
    let holder = second["holders"].as_array().unwrap().iter().find(|name| *name != via).map(|_| other);
    let removed = until(&cluster, via, &format!("remove {other}"), |_| true);
    assert_eq!(removed["certificate_revoked"], true);
    let identity = cluster.data(other).join("identity");
    wait_until("it is refused", || (cluster.run_via_as(via, &identity, &["status"]).code == 4).then_some(()));
    cluster.kill(other);
    assert_eq!(findings(&cluster, via).contains(&"E0180".into()), holder.is_some());
    let third = run(&cluster, via, "ca rotate").json();
    assert_eq!((&third["generation"], &third["holders"]), (&json!(3), &json!([via])));
    assert!(!findings(&cluster, via).contains(&"E0180".into()));
}

fn restore(cluster: &mut Cluster, name: &str, args: &[&str]) -> CommandOutput {
    let mut command = cluster.command(&["restore", "--name", name, "--format", "json", "--data"]);
    let output = CommandOutput::run(command.arg(cluster.data(name)).arg(cluster.path("backup")).args(args));
    output.ok();
    start(cluster, name, None, &[]);
    until(cluster, name, "append restored", |_| true);
    output
}

fn recover(cluster: &mut Cluster, name: &str, log_id: &str) -> Value {
    let mut command = cluster.command(&["recover", "--confirm", log_id, "--format", "json", "--data"]);
    let recovered = CommandOutput::run(command.arg(cluster.data(name))).json();
    start(cluster, name, None, &[]);
    until(cluster, name, "append recovered", |_| true);
    recovered["access"]["authority"].clone()
}

fn can_read(cluster: &Cluster, via: &str, certs: &Path) -> bool {
    let output = cluster.run_via_as(via, certs, &["tail"]);
    assert!([0, 4].contains(&output.code), "{}", output.err);
    output.code == 0
}

#[test]
fn own_authority_survives_only_with_its_signing_key() {
    let mut cluster = three_voters();
    let [honest, early, late] = ["honest", "early", "late"].map(|name| client(&cluster, "n1", name));
    let spare = token(&cluster, "n1", "client spare --role read --uses 9");
    token(&cluster, "n1", "api web --role read");
    until(&cluster, "n1", "grant red read --stream shared", |_| true);
    until(&cluster, "n1", "revoke early", |_| true);
    until(&cluster, "n1", &format!("backup {}", cluster.path("backup").display()), |_| true);
    until(&cluster, "n1", "revoke late", |revoked| revoked["silent"] == json!([]));
    assert!(run(&cluster, "n1", "revoke hones").json_error(8)["hint"].as_str().unwrap().contains("honest"));
    let log_id = until(&cluster, "n1", "status", |_| true)["log_id"].as_str().unwrap().to_owned();
    cluster.running().iter().for_each(|name| cluster.kill(name));

    let keeps_access = |cluster: &mut Cluster, name: &str| {
        assert_eq!([&honest, &early, &late].map(|certs| can_read(cluster, name, certs)), [true, false, false]);
        login(cluster, name, &format!("spare-{name}"), &spare).1.ok();
        // The keys of the lost agents are revoked, and their disks may have the signing key.
        let lost = cluster.data("n3").join("identity");
        wait_until("n3 is refused", || (!can_read(cluster, name, &lost)).then_some(()));
        assert!(findings(cluster, name).contains(&"E0180".into()));
        cluster.kill(name);
    };
    let old = cluster.data("n1").display().to_string();
    assert_eq!(restore(&mut cluster, "with", &["--access-from", &old]).json()["access"]["authority"], "kept");
    keeps_access(&mut cluster, "with");
    assert_eq!(recover(&mut cluster, "n1", &log_id), "kept");
    keeps_access(&mut cluster, "n1");

    let starts_anew = |cluster: &mut Cluster, name: &str| {
        assert_eq!([&honest, &early, &late].map(|certs| can_read(cluster, name, certs)), [false; 3]);
        login(cluster, name, &format!("spare-{name}"), &spare).1.one_error(4);
        assert!(can_read(cluster, name, &client(cluster, name, &format!("new-{name}"))));
        let listed = until(cluster, name, "access list", |_| true);
        assert_eq!(column(&listed["grants"], "prefix"), ["shared"]);
        assert!(!findings(cluster, name).contains(&"E0180".into()));
        column(&listed["credentials"], "kind").contains(&"api_token")
    };
    fs::remove_file(cluster.data("n2").join("ca.key")).unwrap();
    assert_eq!(recover(&mut cluster, "n2", &log_id), "new");
    assert!(starts_anew(&mut cluster, "n2"), "a recovery knows which API tokens are revoked");
    cluster.kill("n2");
    let restored = restore(&mut cluster, "without", &[]);
    assert!(restored.json()["access"]["authority"] == "new" && restored.err.contains("authority_replaced"));
    assert!(!starts_anew(&mut cluster, "without"));
    join(&mut cluster, "without", "n4");
    until(&cluster, "without", "members --wait alive=2", |_| true);

    // A directory that is older than the backup would bring back revoked keys.
    let newer = cluster.path("newer").display().to_string();
    until(&cluster, "without", &format!("backup {newer}"), |_| true);
    let target = cluster.data("refused");
    let refused = cluster.run(&["restore", &newer, "--data", target.to_str().unwrap(), "--access-from", &old]);
    assert!(refused.one_error(78).contains("older access table"));
    assert_eq!(fs::read_dir(target).unwrap().count(), 0);
}

#[test]
fn holder_of_a_shard_rejoins_with_a_token_after_the_authority_was_replaced() {
    let mut cluster = Cluster::new();
    start(&mut cluster, "n1", None, &["--init"]);
    until(&cluster, "n1", "topic create orders --shards 1", |_| true);
    until(&cluster, "n1", &format!("backup {} --shard 0", cluster.path("backup").display()), |_| true);
    until(&cluster, "n1", "append apples --topic orders --key alice", |_| true);
    cluster.kill("n1");
    let log_id = restore(&mut cluster, "n2", &[]).json()["log_id"].as_str().unwrap().to_owned();
    cluster.run(&["recover", "--rejoin", &log_id, "--data", cluster.data("n1").to_str().unwrap()]).ok();
    fs::rename(cluster.data("n1").join("identity"), cluster.path("old-identity")).unwrap();
    join(&mut cluster, "n2", "n1");
    until(&cluster, "n2", "tail --topic orders --read linear -n 1", |record| record["value"] == "apples");
}

/// A copy of a certificate directory renews the same key a second time, and an agent cannot replace its files.
#[test]
fn doctor_reports_copied_keys_and_overdue_renewals() {
    let mut cluster = Cluster::new();
    start(&mut cluster, "n1", None, &["--init", "--cert-ttl", "20m"]);
    let (original, copy) = (client(&cluster, "n1", "app"), cluster.path("copy"));
    assert!(std::process::Command::new("cp").arg("-a").args([&original, &copy]).status().unwrap().success());
    assert_eq!(findings(&cluster, "n1"), [""; 0], "a short lifetime is no reason to warn");

    // After a rotation, each client renews at its next connection.
    let pem = run(&cluster, "n1", "ca rotate").json()["pem"].clone();
    let trusted = cluster.data("n1").join("identity/ca.pem");
    wait_until("the agent has renewed", || (pem == fs::read_to_string(&trusted).unwrap()).then_some(()));
    wait_until("the copy is reported", || {
        assert!(can_read(&cluster, "n1", &original) && can_read(&cluster, "n1", &copy));
        findings(&cluster, "n1").contains(&"E0181".into()).then_some(())
    });
    until(&cluster, "n1", "revoke app", |_| true);
    assert!(!findings(&cluster, "n1").contains(&"E0181".into()));

    // Give the agent a certificate near its end, and keep it from replacing the files.
    cluster.kill("n1");
    let (data, day) = (cluster.data("n1"), Duration::from_hours(24));
    let dir = IdentityDir::try_lock(&data.join("identity")).unwrap().unwrap();
    let (key, identity) = (dir.current_key().unwrap(), Identity::load(&data.join("identity")).unwrap());
    let open = quorate_certs::read_certificate(&data.join("identity/ca.pem")).unwrap();
    let authority = OwnAuthority::new(PrivateKey::load(&data.join("ca.key")).unwrap(), &open).unwrap();
    let aged =
        authority.sign(key.public(), identity.principal(), Validity::starting(Date::now().plus_days(-25), 30 * day));
    dir.install(&Issued::from_parts(&key, &[aged.unwrap()], &open)).unwrap();
    start(&mut cluster, "n1", None, &["--http", "127.0.0.1:0"]);
    let line = cluster.wait_log("n1", &["served at http://"]);
    let http = line.split("http://").nth(1).unwrap().split(['/', ' ']).next().unwrap();
    let is_overdue = || {
        let (mut stream, mut page) = (TcpStream::connect(http).unwrap(), String::new());
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").and_then(|()| stream.read_to_string(&mut page)).unwrap();
        page.lines().any(|line| line == "quorate_tls_renewal_overdue 1.0").then_some(())
    };
    until(&cluster, "n1", "status", |status| status["problem_codes"] == json!(["E0182"]));
    assert_eq!(findings(&cluster, "n1"), ["E0182"]);
    wait_until("the metric reports it", is_overdue);
    drop(dir);
    cluster.kill("n1");
    start(&mut cluster, "n1", None, &[]);
    until(&cluster, "n1", "status --check", |_| true);
}
