//! Tests the renewal of agents' and clients' certificates: under load, after a crash, and with wrong clocks.

use crate::access::clocks::{faketime, shift_clock};
use crate::harness::cluster::wait_until;
use crate::harness::output::CommandOutput;
use crate::harness::own::{LARGE, OwnCluster, agents_without_log, released_program};
use crate::harness::skip::skip;
use quorate::access::{Owner, OwnerRole};
use quorate::client::{Client, ConnectOptions, JoinTokenOptions};
use quorate::record::Record;
use quorate_certs::{Date, Identity, KeyHash, PrivateKey};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const FOLLOW: [&str; 6] = ["tail", "-f", "-o", "0", "--format", "json"];
const FILES: [&str; 3] = ["ca.pem", "cert.pem", "key.pem"];

pub(super) fn client(name: &str) -> JoinTokenOptions {
    JoinTokenOptions::client(Owner::new(name, OwnerRole::Append))
}

pub(super) fn key_in(dir: &Path) -> KeyHash {
    Identity::load_for_renewal(dir).unwrap().key_hash()
}

fn contents(dir: &Path) -> [Vec<u8>; 3] {
    FILES.map(|name| fs::read(dir.join(name)).unwrap())
}

pub(super) fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    FILES.iter().for_each(|name| _ = fs::copy(from.join(name), to.join(name)).unwrap());
}

/// Rotates the authority, and waits until all running agents have renewed.
#[track_caller]
pub(super) fn rotate_and_renew_agents(cluster: &OwnCluster) {
    let generation = usize::try_from(cluster.rotate()).unwrap();
    for name in cluster.running() {
        let has_all_links = |identity: Identity| identity.chain().len() >= generation;
        wait_until("the agent has renewed", || {
            Identity::load(&cluster.identity_dir(&name)).is_ok_and(has_all_links).then_some(())
        });
    }
}

/// Runs commands with `certs` until one has renewed its key.
#[track_caller]
pub(super) fn renew_by_command(cluster: &OwnCluster, certs: &Path) -> KeyHash {
    let old = key_in(certs);
    wait_until("a command renews the certificate", || {
        cluster.run_via_as("n1", certs, &["members"]).ok();
        Some(key_in(certs)).filter(|key| *key != old)
    })
}

/// On slow disks, an attempt ends before its entry is committed.
#[test]
fn repeated_login_needs_no_second_entry() {
    let cluster = OwnCluster::of(1);
    let (token, key) = (cluster.token(client("app")), PrivateKey::generate().unwrap());
    for dir in ["first", "second"].map(|name| cluster.path(name)) {
        fs::create_dir(&dir).unwrap();
        key.save(&dir.join("pending.key")).unwrap();
        let now = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let before = now();
        wait_until("the next second begins", || (now() > before).then_some(()));
        cluster.login_with(&token, &dir).ok();
        assert_eq!(key_in(&dir), key.hash());
    }
    cluster.login("last", client("last"));
    cluster.wait_log("n1", &["last logs in"]);
    assert!(!cluster.log("n1").contains("repeating the certificate"));
}

#[test]
fn renewal_whose_response_was_lost_is_repeated_with_saved_key() {
    let mut cluster = OwnCluster::of(2);
    let (app, crashed, stolen) = (cluster.login("app", client("app")), cluster.path("crashed"), cluster.path("stolen"));
    let (agent, agent_before) = (cluster.identity_dir("n2"), cluster.path("agent-before"));
    let (app_key, agent_key) = (PrivateKey::generate().unwrap(), PrivateKey::generate().unwrap());
    copy(&app, &crashed);
    copy(&app, &stolen);
    copy(&agent, &agent_before);
    for (key, dir) in [(&app_key, &app), (&app_key, &crashed), (&agent_key, &agent), (&agent_key, &agent_before)] {
        key.save(&dir.join("pending.key")).unwrap();
    }
    cluster.run_via_as("n1", &app, &["members"]).ok();
    assert_eq!(contents(&app), contents(&stolen), "it is not due yet");

    rotate_and_renew_agents(&cluster);
    assert_eq!(renew_by_command(&cluster, &app), app_key.hash());
    assert_eq!(fs::read_to_string(app.join("ca.pem")).unwrap(), cluster.run_via("n1", &["ca", "show"]).ok());
    // This directory is in the state of a process that died after the cluster had committed its renewal.
    assert_eq!(renew_by_command(&cluster, &crashed), app_key.hash());
    assert!(!crashed.join("pending.key").exists());

    let before = contents(&stolen);
    wait_until("a copy is told that it cannot renew", || {
        let output = cluster.run_via_as("n1", &stolen, &["members", "--format", "json"]);
        output.ok();
        (output.err.contains("not_renewed") && output.err.contains("already been renewed")).then_some(())
    });
    assert_eq!(contents(&stolen), before);

    assert_eq!(key_in(&agent), agent_key.hash());
    cluster.kill("n2");
    fs::remove_dir_all(&agent).unwrap();
    fs::rename(&agent_before, &agent).unwrap();
    cluster.restart("n2", &[]);
    wait_until("the agent renews with its saved key", || (key_in(&agent) == agent_key.hash()).then_some(()));
    cluster.wait_group(1, 1);
}

#[test]
fn certificate_from_signer_with_wrong_clock_does_not_replace_old_files() {
    let Some(library) = faketime() else { return };
    let mut cluster = OwnCluster::of(1);
    let app = cluster.login("app", client("app"));
    rotate_and_renew_agents(&cluster);
    cluster.stop("n1");
    cluster.restart_with("n1", |command| shift_clock(command, &library, "+3h"));
    let before = contents(&app);
    wait_until("the command receives a certificate that is not valid yet", || {
        let output = cluster.run_via_as("n1", &app, &["members", "--log", "quorate::client=debug"]);
        output.ok();
        output.err.contains("the new certificate cannot be used").then_some(())
    });
    assert_eq!(contents(&app), before);
    let saved = PrivateKey::load(&app.join("pending.key")).unwrap().hash();
    cluster.stop("n1");
    cluster.restart("n1", &[]);
    assert_eq!(renew_by_command(&cluster, &app), saved);
}

#[test]
fn cluster_that_was_off_for_400_days_serves_again() {
    restart_400_days_later(4);
}

#[test]
#[ignore = "needs nine agents"]
fn nine_agents_that_were_off_for_400_days_serve_again() {
    restart_400_days_later(LARGE);
}

/// The agents without the signing key are started first.
fn restart_400_days_later(agents: usize) {
    let Some(library) = faketime() else { return };
    let mut cluster = OwnCluster::of(agents);
    if agents == LARGE {
        agents_without_log(&cluster);
    }
    let app = cluster.login("app", client("app"));
    cluster.run_via_as("n1", &app, &["append", "before", "--id", "before", "--timeout", "60s"]).ok();
    rotate_and_renew_agents(&cluster);
    let (voters, others) =
        wait_until("only the voters hold the signing key, and the others know their addresses", || {
            let voters = cluster.status("n1").ok()?.voters;
            let others: Vec<_> = cluster.running().into_iter().filter(|name| !voters.contains(name)).collect();
            let has = |name: &String, file| cluster.data(name).join(file).exists();
            let are_ready = others.iter().all(|name| !has(name, "ca.key") && has(name, "peers.json"));
            (are_ready && voters.iter().all(|name| has(name, "ca.key"))).then_some((voters, others))
        });
    let keys: Vec<_> = cluster.running().into_iter().map(|name| (key_in(&cluster.identity_dir(&name)), name)).collect();
    cluster.running().iter().for_each(|name| cluster.kill(name));

    let (started, later) = (Instant::now(), |command: &mut Command| shift_clock(command, &library, "+400d"));
    for name in &others {
        let mut command = cluster.agent(name, &[]);
        later(&mut command);
        cluster.spawn_without_waiting(name, command);
    }
    voters.iter().for_each(|name| cluster.restart_with(name, later));
    let run = |args: &[&str]| {
        let mut command = cluster.command(&["--timeout", "60s"]);
        later(&mut command);
        CommandOutput::run(command.args(args))
    };
    for name in others.iter().chain(&voters) {
        let append = || run(&["--agent", name, "append", "after", "--id", name]);
        wait_until("the agent serves", || (append().code == 0).then_some(()));
    }
    println!("figure: {agents} agents served again after {} ms", started.elapsed().as_millis());
    assert_eq!(run(&["--agent", &others[0], "export", "-"]).ok().lines().count(), 1 + agents);
    for (old, name) in keys {
        wait_until("the agent has a new key", || (key_in(&cluster.identity_dir(&name)) != old).then_some(()));
    }
    let expired = run(&["--certs", app.to_str().unwrap(), "members"]);
    assert!(expired.one_error(4).contains("quorate login"));
}

/// The voter signs a certificate itself. The learner has no signing key, and asks the voter.
#[test]
fn certificates_from_clock_that_was_ahead_are_replaced() {
    let Some(library) = faketime() else { return };
    let mut cluster = OwnCluster::of(2);
    let names = ["n1", "n2"];
    let begins =
        |cluster: &OwnCluster, name| Identity::load_for_renewal(&cluster.identity_dir(name)).unwrap().not_before();
    wait_until("the addresses are stored", || cluster.data("n2").join("peers.json").exists().then_some(()));
    names.iter().rev().for_each(|name| cluster.stop(name));
    names.iter().for_each(|name| cluster.restart_with(name, |command| shift_clock(command, &library, "+60d")));
    names.iter().rev().for_each(|name| cluster.stop(name));
    assert!(names.iter().all(|name| begins(&cluster, name) > Date::now()));

    for name in names {
        // The agent first waits a minute for the clock to be set, so its monotonic clock is sped up.
        cluster.restart_with(name, |command| {
            shift_clock(command, &library, "+0 x40");
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "0");
        });
        cluster.wait_log(name, &["is not set yet"]);
        cluster.stop(name);
        cluster.restart(name, &[]);
    }
    cluster.wait_group(1, 1);
}

#[test]
fn expired_authority_is_replaced_by_recovery() {
    let Some(library) = faketime() else { return };
    let mut cluster = OwnCluster::of(1);
    let (log_id, data) = (cluster.status("n1").unwrap().log_id.unwrap(), cluster.data("n1"));
    cluster.stop("n1");
    let later = |command: &mut Command| shift_clock(command, &library, "+4000d");
    let run = |mut command: Command| {
        later(&mut command);
        CommandOutput::run(&mut command)
    };
    assert!(run(cluster.restarter("n1")).one_error(78).contains("run `quorate recover`"));
    let doctor = run(cluster.command(&["doctor", "--data", data.to_str().unwrap()])).out;
    assert!(doctor.contains("the certificate authority has expired") && !doctor.contains("E0103"), "{doctor}");
    run(cluster.command(&["recover", "--confirm", &log_id, "--data", data.to_str().unwrap()])).ok();
    cluster.restart_with("n1", later);
    run(cluster.command(&["append", "after", "--timeout", "60s"])).ok();
}

/// A command that runs for the whole test, with its output in a file.
struct Background {
    child: Child,
    out: PathBuf,
}

impl Background {
    fn start(cluster: &OwnCluster, name: &str, mut command: Command) -> Self {
        let out = cluster.path(&format!("{name}.out"));
        Self { child: command.stdout(File::create(&out).unwrap()).spawn().unwrap(), out }
    }

    #[track_caller]
    fn assert_running(&mut self) {
        assert_eq!(self.child.try_wait().unwrap(), None, "{}", self.out.display());
    }

    /// Returns the values of the records that the command has printed as JSON.
    fn values(&self) -> Vec<String> {
        let text = fs::read_to_string(&self.out).unwrap();
        let objects = text.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        let objects = objects.filter(|object| object["stream"] == "default");
        objects.filter_map(|object| Some(object["value"].as_str()?.to_owned())).collect()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}

/// Verifies the current certificate in `dir` with OpenSSL. Returns `false` if that is not installed.
#[track_caller]
fn verify_with_openssl(cluster: &OwnCluster, dir: &Path, first_ca: &Path) -> bool {
    let chain = cluster.path("chain.pem");
    fs::copy(dir.join("cert.pem"), &chain).unwrap();
    let mut command = Command::new("openssl");
    command.args(["verify", "-x509_strict", "-CAfile"]).arg(first_ca).arg("-untrusted").args([&chain, &chain]);
    let Ok(output) = command.output() else {
        skip("openssl");
        return false;
    };
    assert!(output.status.success(), "{}: {}", dir.display(), String::from_utf8_lossy(&output.stderr));
    true
}

/// One command renews its own certificate, and the other follows that of the agent. A stall of five seconds lets a
/// certificate expire, so the test has three attempts.
#[test]
fn running_commands_outlive_their_first_certificates() {
    let cluster = OwnCluster::with(1, &["--cert-ttl", "10s"]);
    let attempt = |round: usize| {
        let app = cluster.login(&format!("app-{round}"), client("app").cert_ttl(Duration::from_secs(10)));
        let first = Identity::load_for_renewal(&app).unwrap();
        let mut tails = [
            Background::start(&cluster, "own", cluster.command_via("n1", &app, &FOLLOW)),
            Background::start(&cluster, "borrowed", cluster.command(&FOLLOW)),
        ];
        let mut monitor = Background::start(&cluster, "monitor", cluster.command(&["monitor"]));
        wait_until("both certificates have expired", || {
            (Date::now() > first.not_after().plus_seconds(1)).then_some(())
        });
        let value = format!("round {round}");
        cluster.run_via("n1", &["append", &value, "--id", &round.to_string(), "--timeout", "60s"]);
        tails.iter_mut().all(|tail| {
            let has_record = |tail: &Background| tail.values().contains(&value);
            wait_until("the tail ends or continues", || {
                has_record(tail).then_some(true).or(tail.child.try_wait().unwrap().map(|_| false))
            })
        }) && key_in(&app) != first.key_hash()
            && wait_until("the monitor ends or continues", || {
                cluster.run_via(
                    "n1",
                    &["grant", &format!("round-{round}"), "read", "--lock", &Date::now().unix().to_string()],
                );
                let has_line = fs::read_to_string(&monitor.out).unwrap().contains(&format!("round-{round}"));
                has_line.then_some(true).or(monitor.child.try_wait().unwrap().map(|_| false))
            })
    };
    assert!((0..3).any(attempt));
}

/// Asserts that curl reaches the HTTP API of the agent `name`, and accepts its certificate under `ca`.
fn assert_curl_trusts(cluster: &OwnCluster, name: &str, ca: &Path) {
    let port = wait_until("the agent serves the API", || crate::harness::api::addr_in(&cluster.log(name))).port();
    let mut curl = Command::new("curl");
    curl.args(["-qsS", "--noproxy", "*", "-m", "60", "--cacert"]).arg(ca);
    let output = CommandOutput::run(curl.arg(format!("https://127.0.0.1:{port}/readyz")));
    assert_eq!(output.code, 0, "{name}: {}", output.err);
}

/// By default this outlasts one short certificate of each of three agents, with one rotation. `QUORATE_RENEWAL_SECONDS`
/// selects nine agents, certificates for a minute, three rotations, six killed leaders and the HTTP API.
/// `QUORATE_OLD_BINARY` adds a client of the latest release.
#[test]
fn appends_tails_consumers_and_locks_continue_across_renewals() {
    let duration = std::env::var("QUORATE_RENEWAL_SECONDS").ok().map(|text| Duration::from_secs(text.parse().unwrap()));
    let ttl = Duration::from_secs(if duration.is_some() { 60 } else { 14 });
    let agents = if duration.is_some() { LARGE } else { 3 };
    let api: &[&str] = if duration.is_some() { &["--api", "0.0.0.0:0"] } else { &[] };
    let mut cluster = OwnCluster::with(1, &[api, &["--cert-ttl", &format!("{}s", ttl.as_secs())]].concat());
    (2..=agents).for_each(|i| cluster.add(&format!("n{i}"), api));
    cluster.wait_group(agents.min(5), agents.min(7) - agents.min(5));
    let unrenewed = cluster.login("unrenewed", client("unrenewed"));
    let (first_ca, first_files) = (unrenewed.join("ca.pem"), contents(&unrenewed));
    // The library and three commands share this directory.
    // A loaded machine can be without a leader for seconds, and a client cannot renew an expired certificate.
    let app = cluster.login("app", client("app").cert_ttl(duration.map_or(Duration::from_hours(1), |_| ttl)));
    let addrs = cluster.addrs();
    let remote = |certs: &Path, args: &[&str]| {
        let mut command = cluster.command(&["--format", "json", "--timeout", "60s", "--addr", &addrs, "--certs"]);
        command.arg(certs).args(args);
        command
    };
    let mut readers = vec![
        Background::start(&cluster, "tail", remote(&app, &["tail", "-f", "-o", "0"])),
        Background::start(&cluster, "consume", remote(&app, &["consume", "reader", "-o", "start"])),
    ];
    if duration.is_some() {
        readers.push(Background::start(&cluster, "borrowed", cluster.command(&FOLLOW)));
        let [name, _] = agents_without_log(&cluster);
        readers.push(Background::start(&cluster, "proxied", cluster.command_via(&name, &app, &FOLLOW)));
    }
    let mut lock =
        Background::start(&cluster, "lock", remote(&app, &["lock", "job", "--ttl", "60s", "--", "sleep", "1d"]));
    let mut released_appends = Vec::new();
    if let Some(program) = &released_program() {
        let released = |args: &[&str]| {
            let mut command = Command::new(program);
            command.args(cluster.command_via("n1", &app, args).get_args()).env_clear();
            command.args(["--format", "json", "--timeout", "60s"]);
            command
        };
        readers.push(Background::start(&cluster, "released", released(&["tail", "-f", "-o", "0"])));
        released_appends.push(released(&["append", "value", "--stream", "released"]));
    }

    let is_done = Arc::new(AtomicBool::new(false));
    let options = ConnectOptions::new(addrs.split(','), Identity::load(&app).unwrap()).timeout(Duration::from_mins(1));
    let (dir, stop) = (app.clone(), Arc::clone(&is_done));
    let writer = cluster.spawn_task(async move {
        let (client, mut values) = (Client::new(options).unwrap().renewing(dir), Vec::new());
        loop {
            let (is_last, value) = (stop.load(Ordering::Acquire), format!("v{}", values.len()));
            client.append_once(&value, &[Record::of(value.clone())]).await.unwrap();
            values.push(value);
            if is_last {
                return values;
            }
            tokio::time::sleep(Duration::from_millis(if duration.is_some() { 20 } else { 100 })).await;
        }
    });

    let mut dirs: Vec<_> = cluster.running().iter().map(|name| cluster.identity_dir(name)).collect();
    let first_expiry = dirs.iter().map(|dir| Identity::load_for_renewal(dir).unwrap().not_after()).max().unwrap();
    dirs.push(app);
    let (started, mut keys, mut faults) = (Instant::now(), BTreeSet::new(), 0_u32);
    let mut requests = 0;
    let (total, faults_max) = duration.map_or((ttl, 1), |duration| (duration, 9));
    while started.elapsed() < total || faults < faults_max || Date::now() <= first_expiry.plus_seconds(1) {
        // In the short form, the rotation follows the renewals that are due by time.
        let next_fault = if duration.is_some() { total * (faults + 1) / (faults_max + 1) } else { ttl * 2 / 3 };
        if faults < faults_max && started.elapsed() >= next_fault {
            if faults % 3 == 0 {
                rotate_and_renew_agents(&cluster);
            } else {
                let leader = cluster.leader();
                cluster.kill(&leader);
                cluster.leader_other_than(&leader);
                cluster.restart(&leader, api);
            }
            faults += 1;
        }
        if duration.is_some() {
            assert_curl_trusts(&cluster, &format!("n{}", requests % agents + 1), &first_ca);
            requests += 1;
        }
        for dir in dirs.iter().filter(|dir| keys.insert(key_in(dir))) {
            assert!(verify_with_openssl(&cluster, dir, &first_ca) || duration.is_none(), "install openssl");
            for command in &mut released_appends {
                // These appends have no id, so an election can leave their outcome unknown.
                wait_until("a released client appends", || {
                    let output = CommandOutput::run(command);
                    assert!([0, 7].contains(&output.code), "{command:?}: {}", output.err);
                    (output.code == 0).then_some(())
                });
            }
        }
        readers.iter_mut().chain([&mut lock]).for_each(Background::assert_running);
        assert!(!writer.is_finished(), "an append has failed");
        std::thread::sleep(Duration::from_millis(200));
    }
    println!("figure: curl made {requests} requests with the first ca.pem");
    is_done.store(true, Ordering::Release);
    let values = cluster.block_on(writer).unwrap();
    for reader in &mut readers {
        wait_until("the reader has the last record", || (reader.values().last() == values.last()).then_some(()));
        assert!(reader.values() == values, "{} has a gap or a duplicate", reader.out.display());
    }
    lock.assert_running();
    assert!(cluster.run_via("n1", &["locks"]).ok().contains("job"));
    assert!(keys.len() > dirs.len(), "{} keys", keys.len());
    assert_eq!(contents(&unrenewed), first_files);
    let (rotations, seconds) = (faults.div_ceil(3), started.elapsed().as_secs());
    println!(
        "figure: {agents} agents for {seconds} s: {rotations} rotations, {} killed leaders, {} appends, {} readers without a gap, \
         {} chains, {} released clients",
        faults - rotations,
        values.len(),
        readers.len(),
        keys.len(),
        released_appends.len(),
    );
}
