//! Tests `quorate doctor` on deliberately broken clusters: each finding has the right code, evidence and exit code, and
//! a healthy cluster has no findings.

use crate::harness::cluster::{Cluster, name_of, wait_until};
use crate::support::data::{copy_dir, entries};
use crate::support::doctor_report::{DOCTOR_TIMEOUT, finding, first_code, json, wait_first_finding};
use quorate_certs::{Authority, ClusterId, Date, Role, Subject, Validity};
use serde_json::Value;
use std::fs;
use std::net::UdpSocket;
use std::path::Path;

/// Runs `doctor` against the agent `name`. Returns the exit code and the JSON report.
fn doctor_online(cluster: &Cluster, name: &str) -> (i32, Value) {
    let output = cluster.run_via(name, &["doctor", "--format", "json", "--timeout", DOCTOR_TIMEOUT]);
    (output.code, json(&output))
}

/// Runs `doctor` on a data directory with the certificate of `name`. Returns the exit code and the JSON report.
fn doctor_offline(cluster: &Cluster, name: &str, data: &Path) -> (i32, Value) {
    let certs = cluster.certs(name);
    let args = ["doctor", "--format", "json", "--timeout", DOCTOR_TIMEOUT, "--data", data.to_str().unwrap()];
    let output = cluster.run(&[&args[..], &["--certs", certs.to_str().unwrap()]].concat());
    (output.code, json(&output))
}

/// Flips a bit in the `nth` entry that contains records, in a stopped agent's log. Returns the segment's file name.
fn damage(cluster: &Cluster, name: &str, nth: usize) -> String {
    let (path, at) = entries(cluster, name).swap_remove(nth);
    let mut bytes = fs::read(&path).unwrap();
    bytes[at + 170] ^= 8;
    fs::write(&path, bytes).unwrap();
    path.file_name().unwrap().to_str().unwrap().to_owned()
}

/// Three healthy agents yield no findings, in text or JSON. With two killed, the only finding is the lost quorum, with
/// the missing voters and the remedy. On a dead agent's data directory, `doctor` reports that the agent is not running
/// and names its peers.
#[test]
fn doctor_passes_healthy_cluster_and_reports_lost_quorum() {
    let mut cluster = Cluster::of(3);
    for name in ["n1", "n2", "n3"] {
        cluster.wait_status(name, "health", |s| s.healthy);
        let (code, report) =
            wait_until("nothing is found", || Some(doctor_online(&cluster, name)).filter(|(code, _)| *code == 0));
        assert_eq!((code, &report["findings"], &report["healthy"]), (0, &Value::Array(vec![]), &Value::Bool(true)));
    }
    let output = cluster.run_via("n1", &["doctor"]);
    assert!(output.ok().starts_with("✓ leader n") && output.out.contains("needs 2 of 3 voters"), "{}", output.out);

    // With one agent down, `doctor` warns and exits with code 9.
    cluster.kill("n3");
    wait_first_finding(|| doctor_online(&cluster, "n1"), 9, "E0131", &["n3", "its connection ended"]);
    let (code, report) = doctor_offline(&cluster, "n3", &cluster.data("n3"));
    assert_eq!((code, first_code(&report).as_str()), (9, "E0150"), "{report}");
    let evidence = finding(&report, "E0150").unwrap()["evidence"].as_str().unwrap();
    assert!(evidence.contains("n1") && evidence.contains("n2") && evidence.contains("log "), "{evidence}");

    cluster.kill("n2");
    let report =
        wait_first_finding(|| doctor_online(&cluster, "n1"), 6, "E0130", &["n2", "n3", "its connection ended"]);
    assert_eq!(report["findings"].as_array().unwrap().len(), 1, "only the root cause is reported: {report}");
    let next = report["findings"][0]["next"].to_string();
    assert!(next.contains("any 1 of n2 and n3") && next.contains("only if their disks are lost for good"), "{next}");
    let output = cluster.run_via("n1", &["doctor", "--timeout", DOCTOR_TIMEOUT]);
    assert_eq!(output.code, 6, "{}", output.err);
    assert!(output.out.contains("✗ NO LEADER") && output.out.contains("[E0130]"), "{}", output.out);
    assert!(output.err.contains("E0130") && output.err.contains("quorate explain"), "{}", output.err);
    // `status` also reports problem codes, one per problem, including E0131 for an agent that is down.
    let status = cluster.run_via("n1", &["status", "--format", "json"]).json();
    let codes = status["problem_codes"].as_array().unwrap();
    assert_eq!(codes.len(), status["problems"].as_array().unwrap().len());
    assert!(codes.iter().any(|code| code == "E0131"), "{status}");
}

/// `doctor` diagnoses clusters that were never bootstrapped (a lone agent, two that only joined each other, too few for
/// `--expect`) and a join address that does not respond.
#[test]
fn doctor_reports_missing_bootstrap_and_unreachable_join_address() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &[]);
    wait_first_finding(
        || doctor_online(&cluster, "n1"),
        6,
        "E0110",
        &["without --bootstrap", "started without --join"],
    );
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed]);
    wait_first_finding(|| doctor_online(&cluster, "n2"), 6, "E0110", &["connected with n1", "none of them has a log"]);
    cluster.start("e1", &["--expect", "3"]);
    let first = cluster.addr("e1").to_string();
    cluster.start("e2", &["--expect", "3", "--join", &first]);
    let report = wait_first_finding(|| doctor_online(&cluster, "e2"), 6, "E0112", &["seen: e2 and e1"]);
    assert!(report["findings"][0]["next"][0].as_str().unwrap().contains("start 1 more"), "{report}");
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let nowhere = silent.local_addr().unwrap().to_string();
    cluster.start("n3", &["--join", &nowhere]);
    wait_first_finding(|| doctor_online(&cluster, "n3"), 6, "E0111", &[&nowhere, "no answer over UDP"]);
}

/// `doctor` distinguishes three certificate problems: a certificate from another CA, one from another cluster, and one
/// that expires while the agent runs.
#[test]
fn doctor_distinguishes_certificate_problems() {
    let id = ClusterId::random().unwrap();
    let mut cluster = Cluster::with_authority(Authority::create_dev().unwrap(), id);
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let seed = cluster.addr("n1").to_string();
    let joiner = |cluster: &mut Cluster, name: &str, issued: quorate_certs::Issued| {
        let dir = cluster.path(&format!("certs-{name}"));
        issued.save(&dir).unwrap();
        let mut command = cluster.command(&["agent", "--bind", "127.0.0.1:0", "--join", &seed]);
        command.arg("--certs").arg(&dir).arg("--data").arg(cluster.data(name));
        cluster.spawn(name, command).unwrap();
        dir
    };
    let other = Authority::create(id).unwrap();
    let issued = other.issue(&Subject::agent(id, name_of("n2")), Validity::default()).unwrap();
    let certs = joiner(&mut cluster, "n2", issued);
    let doctor = |name: &str, certs: &Path| {
        let output = cluster.run_via_as(name, certs, &["doctor", "--format", "json", "--timeout", DOCTOR_TIMEOUT]);
        (output.code, json(&output))
    };
    wait_first_finding(|| doctor("n2", &certs), 6, "E0103", &[&seed, "another authority"]);

    let other_cluster = ClusterId::random().unwrap();
    let issued = cluster.authority().issue(&Subject::agent(other_cluster, name_of("n3")), Validity::default()).unwrap();
    let certs = joiner(&mut cluster, "n3", issued);
    let doctor = |name: &str, certs: &Path| {
        let output = cluster.run_via_as(name, certs, &["doctor", "--format", "json", "--timeout", DOCTOR_TIMEOUT]);
        (output.code, json(&output))
    };
    wait_first_finding(|| doctor("n3", &certs), 6, "E0104", &[&seed, "another cluster"]);

    // After its certificate expires, the agent accepts no connections, but a local `doctor` still diagnoses the cause.
    let until = Date::now().plus_seconds(5);
    let validity = Validity { not_before: until.plus_days(-1), not_after: until };
    let issued = cluster.authority().issue(&Subject::agent(id, name_of("n4")), validity).unwrap();
    let certs = joiner(&mut cluster, "n4", issued);
    wait_until("the certificate has expired", || (Date::now().unix() > until.unix() + 1).then_some(()));
    let diagnose = || {
        let output = cluster.run(&["doctor", "--agent", "n4", "--format", "json", "--timeout", DOCTOR_TIMEOUT]);
        (output.code, json(&output))
    };
    let report = wait_first_finding(diagnose, 9, "E0101", &[certs.to_str().unwrap(), "the clock of n4 shows"]);
    assert!(report["findings"][0]["next"].to_string().contains("kill -HUP"), "{report}");
    // Check a certificate that is not valid until tomorrow, without a running agent.
    let tomorrow = Validity { not_before: Date::now().plus_days(1), not_after: Date::now().plus_days(9) };
    let issued = cluster.authority().issue(&Subject::agent(id, name_of("n5")), tomorrow).unwrap();
    let dir = cluster.path("certs-n5");
    issued.save(&dir).unwrap();
    fs::create_dir_all(cluster.data("n5")).unwrap();
    fs::set_permissions(cluster.data("n5"), std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
    let data = cluster.data("n5");
    let args = ["doctor", "--format", "json", "--data", data.to_str().unwrap(), "--certs", dir.to_str().unwrap()];
    wait_first_finding(
        || {
            let output = cluster.run(&args);
            (output.code, json(&output))
        },
        9,
        "E0102",
        &["from one hour before it was made"],
    );
}

/// `doctor` distinguishes three problems: a copy of a live agent's data directory, a duplicate agent name, and an agent
/// removed with `quorate forget`. It does so both on the affected agent and on that agent's peers.
#[test]
fn doctor_distinguishes_cloned_duplicate_and_forgotten_nodes() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let original = cluster.other_than(&leader);
    let third = cluster.running().into_iter().find(|name| *name != leader && *name != original).unwrap();
    let join = cluster.addr(&leader).to_string();
    let copy = cluster.path("copy");
    copy_dir(&cluster.data(&original), &copy);
    cluster.start_as("clone", &original, &copy, "127.0.0.1:0", &["--join", &join]);
    let report =
        wait_first_finding(|| doctor_online(&cluster, "clone"), 9, "E0106", &["this data directory is a copy"]);
    assert!(report["state"][0].as_str().unwrap().contains("itself has no leader"), "{report}");
    wait_first_finding(|| doctor_online(&cluster, &leader), 9, "E0106", &["refused", &original]);
    cluster.kill("clone");
    let same_name_dir = cluster.data("twin");
    cluster.start_as("twin", &original, &same_name_dir, "127.0.0.1:0", &["--join", &join]);
    wait_first_finding(|| doctor_online(&cluster, "twin"), 9, "E0108", &["which is alive"]);
    cluster.kill("twin");

    cluster.kill(&third);
    let failed = |all: &[quorate::client::Member]| all.iter().any(|m| m.name == third && m.state == "failed");
    cluster.wait_member(&leader, "the third as failed", failed);
    wait_until("it is forgotten", || (cluster.run_via(&leader, &["forget", &third]).code == 0).then_some(()));
    cluster.restart(&third, &[]);
    let report = wait_first_finding(|| doctor_online(&cluster, &third), 9, "E0107", &["dropped"]);
    assert!(report["findings"][0]["next"].to_string().contains("mv "), "{report}");
    // The removed agent's data directory does not record the removal. With the agent down, `doctor` learns of it from
    // the agent's former peers.
    cluster.kill(&third);
    let data = cluster.data(&third);
    let (code, report) = doctor_offline(&cluster, &third, &data);
    assert!(finding(&report, "E0107").is_some() && code == 9, "{code} {report}");
}

/// Two separately bootstrapped clusters under one CA come into contact. `doctor` names both log ids.
#[test]
fn doctor_reports_two_separately_bootstrapped_logs() {
    let mut cluster = Cluster::new();
    cluster.start("a1", &["--bootstrap"]);
    cluster.start("b1", &["--bootstrap"]);
    cluster.wait_group_of(&["a1".into()], 1, 0);
    cluster.wait_group_of(&["b1".into()], 1, 0);
    let seed = cluster.addr("a1").to_string();
    cluster.stop("b1");
    cluster.restart("b1", &["--join", &seed]);
    let logs = ["a1", "b1"].map(|name| cluster.wait_status(name, "its log", |s| s.log_id.is_some()).log_id.unwrap());
    for name in ["a1", "b1"] {
        wait_first_finding(|| doctor_online(&cluster, name), 9, "E0114", &[&logs[0], &logs[1], "a1", "b1"]);
    }
}

/// `doctor` distinguishes three problems with a single agent's data directory: the directory is corrupt, world-writable
/// or missing. For corruption, `doctor` reports the file and byte position, and exits with code 11. `doctor` modifies
/// nothing.
#[test]
fn doctor_distinguishes_data_directory_problems() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_status("n1", "it leads", |s| s.leader.is_some());
    for i in 0..10 {
        cluster.run_via("n1", &["append", &format!("value {i} {}", "x".repeat(100))]).ok();
    }
    let data = cluster.data("n1");
    // While the agent runs, `doctor --data` queries it and finds no problem.
    wait_until("the holder answers", || Some(doctor_offline(&cluster, "n1", &data)).filter(|(code, _)| *code == 0));
    cluster.stop("n1");
    let file = damage(&cluster, "n1", 3);
    let list = |dir: &Path| {
        let mut all: Vec<_> = fs::read_dir(dir)
            .unwrap()
            .map(|e| e.unwrap())
            .map(|e| (e.file_name(), e.metadata().unwrap().len()))
            .collect();
        all.sort();
        all
    };
    let before = (list(&data), list(&data.join("log")));
    wait_first_finding(
        || doctor_offline(&cluster, "n1", &data),
        11,
        "E0124",
        &[&file, "at byte", "no connected member has an intact copy"],
    );
    assert_eq!((list(&data), list(&data.join("log"))), before, "looking changes nothing");

    use std::os::unix::fs::PermissionsExt;
    fs::set_permissions(&data, fs::Permissions::from_mode(0o777)).unwrap();
    let (_, report) = doctor_offline(&cluster, "n1", &data);
    assert!(finding(&report, "E0127").is_some_and(|f| f["next"].to_string().contains("chmod 700")), "{report}");
    fs::set_permissions(&data, fs::Permissions::from_mode(0o700)).unwrap();
    let (code, report) = doctor_offline(&cluster, "n1", &cluster.data("nowhere"));
    assert_eq!((code, first_code(&report).as_str()), (9, "E0127"), "{report}");
    assert!(report["findings"][0]["evidence"].as_str().unwrap().contains("does not exist"), "{report}");

    // The output contains no part of any private key.
    let key = fs::read(cluster.certs("n1").join("key.pem")).unwrap();
    let key = String::from_utf8(key).unwrap();
    let line = key.lines().nth(1).unwrap();
    let certs = cluster.certs("n1");
    let output = cluster.run(&["doctor", "--data", data.to_str().unwrap(), "--certs", certs.to_str().unwrap()]);
    assert!(!output.out.contains(line) && !output.err.contains(line), "a key was printed");
    let node_key = hex::encode(fs::read(data.join("node.key")).unwrap());
    assert!(!output.out.contains(&node_key[32..64]), "a key was printed");
}

/// An agent paused with SIGSTOP holds its directory lock but does not respond. `doctor` reports it as unresponsive
/// rather than down.
#[test]
fn doctor_reports_paused_agent_as_unresponsive() {
    let cluster = Cluster::of(3);
    let leader = cluster.leader();
    let victim = cluster.other_than(&leader);
    cluster.pause(&victim);
    let data = cluster.data(&victim);
    let report =
        wait_first_finding(|| doctor_offline(&cluster, &victim, &data), 9, "E0151", &["process", "listens on"]);
    assert!(report["findings"][0]["next"].to_string().contains("kill -CONT"), "{report}");
    cluster.signal(&victim, "CONT");
    // Wait until the resumed agent knows the leader again.
    let _ = cluster.wait_status(&victim, "a leader", |s| s.leader.is_some());
}

/// `doctor` finds no problem on a single `--dev` agent, and `quorate explain` has a page for every finding code that it
/// lists.
#[test]
fn doctor_passes_dev_agent_and_explain_command_documents_every_finding_code() {
    let mut cluster = Cluster::new();
    let mut command = cluster.command(&["agent", "--dev", "--name", "d", "--bind", "127.0.0.1:0"]);
    command.arg("--data").arg(cluster.data("d"));
    cluster.spawn("d", command).unwrap();
    let output =
        wait_until("a dev agent is healthy", || Some(cluster.run(&["doctor"])).filter(|output| output.code == 0));
    assert!(output.out.contains("✓ leader d"), "{}", output.out);
    let codes = cluster.run(&["explain", "--format", "json"]).json();
    for code in codes["codes"].as_array().unwrap() {
        let code = code["code"].as_str().unwrap();
        let page = cluster.run(&["explain", code]);
        for part in [code, "What it means", "How it is recognised", "What to do", "What not to do"] {
            assert!(page.ok().contains(part), "{code}: {}", page.out);
        }
    }
    let output = cluster.run(&["explain", "E0144"]);
    assert!(output.one_error(8).contains("E0142"), "{}", output.err);
    // If no agent can be reached, `doctor` exits with code 3 instead of reporting a finding.
    cluster.kill("d");
    assert_eq!(cluster.run(&["doctor"]).code, 3);
    let certs = cluster.client_certs("x", Role::Read);
    let output =
        cluster.run(&["doctor", "--addr", "127.0.0.1:9", "--certs", certs.to_str().unwrap(), "--timeout", "1s"]);
    assert_eq!(output.code, 3, "{}", output.err);
}
