//! Tests that common mistakes with tokens and identity directories get a remedy that works under an own authority.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
use quorate::access::{Owner, OwnerRole};
use quorate::client::JoinTokenOptions;
use quorate_certs::{ApiToken, Date, Identity, JoinToken, KeyHash, Subject, Validity};
use std::fs;
use std::time::Duration;

fn reader(name: &str) -> JoinTokenOptions {
    JoinTokenOptions::client(Owner::new(name, OwnerRole::Read))
}

#[test]
fn token_in_place_of_another_argument_is_not_echoed() {
    let cluster = Cluster::new();
    let join = JoinToken::generate(KeyHash::from_bytes([1; 32])).unwrap().reveal();
    for token in [join, ApiToken::generate().unwrap().reveal()] {
        for args in [
            &["agent", "--join", &token][..],
            &["agent", "--join", &token, "--format", "json"],
            &["agent", "--data", "unused", "--name", &token],
            &["status", "--addr", "127.0.0.1:1", "--certs", &token],
        ] {
            let output = cluster.run(args);
            assert!(output.code != 0 && output.err.contains("1_..."), "{}", output.err);
            assert!(!output.err.contains(&token[24..40]), "{}", output.err);
        }
    }
}

#[test]
fn errors_of_clients_refer_to_login() {
    let mut cluster = OwnCluster::of(1);
    let (token, app) = (cluster.token(reader("app")), cluster.path("app"));
    let run = |args: &[&str]| cluster.run_via_as("n1", &app, args);
    cluster.login_with(&token, &app).ok();
    assert!(cluster.login_with(&token, &app).one_error(4).contains("keeps its certificate for app"));
    assert!(run(&["append", "x"]).one_error(4).contains("`quorate token create client NAME --role append`"));

    for file in ["cert.pem", "key.pem", "ca.pem"] {
        fs::write(app.join(file), "").unwrap();
        assert!(run(&["members"]).one_error(78).contains("`quorate login`"), "{file}");
        cluster.login_with(&cluster.token(reader("app")), &app).ok();
        run(&["members"]).ok();
    }
    cluster.run(&["revoke", "app", "--timeout", "60s"]).ok();
    for command in ["members", "doctor"] {
        assert!(run(&[command]).one_error(4).contains("`quorate login`"), "{command}");
    }

    // An agent without its table accepts a team's member, and says what it lacks.
    let member = cluster.login("member", reader("red/app"));
    (2..=3).for_each(|i| cluster.add(&format!("n{i}"), &[]));
    cluster.wait_group(3, 0);
    cluster.running().iter().for_each(|name| cluster.kill(name));
    fs::write(cluster.data("n1").join("access"), "damaged").unwrap();
    cluster.restart("n1", &[]);
    wait_until("the member is told about the table", || {
        let held = cluster.run_via_as("n1", &member, &["kv", "get", "red/a", "--timeout", "1s"]);
        (held.code == 6 && held.err.contains("access table")).then_some(())
    });
}

#[test]
fn errors_of_agents_name_remedies_that_work() {
    let mut cluster = OwnCluster::of(1);
    let token = cluster.token(JoinTokenOptions::agent());
    let mut with_certs = cluster.joiner("n2", &token);
    with_certs.arg("--certs").arg(cluster.path("empty"));
    assert!(CommandOutput::run(&mut with_certs).one_error(78).contains("omit --certs"));
    cluster.launch("n2", |cluster| cluster.joiner("n2", &token)).unwrap();
    cluster.wait_group(1, 1);
    cluster.stop("n2");
    cluster.launch("n2", |cluster| cluster.joiner("n2", &token)).unwrap();
    cluster.wait_log("n2", &["the token is ignored"]);
    cluster.wait_group(1, 1);

    cluster.run(&["--agent", "n2", "leave", "--timeout", "60s"]).ok();
    assert_eq!(cluster.wait_exit("n2"), 0);
    assert_eq!(cluster.launch("n2", |cluster| cluster.agent("n2", &["--init"])), Err(78));
    cluster.wait_log("n2", &["has left its cluster"]);

    let (log_id, app) = (cluster.status("n1").unwrap().log_id.unwrap(), cluster.login("app", reader("app")));
    cluster.stop("n1");
    let data = cluster.data("n1").display().to_string();
    assert!(cluster.run(&["doctor", "--data", &data]).out.contains(&format!("`quorate agent --data {data}`")));
    fs::write(cluster.identity_dir("n1").join("cert.pem"), "").unwrap();
    assert!(CommandOutput::run(&mut cluster.restarter("n1")).one_error(78).contains("`quorate recover`"));
    let report = cluster.run(&["doctor", "--data", &data]).out;
    assert!(report.contains("token create agent") && !report.contains("certs renew"), "{report}");
    fs::remove_dir_all(cluster.identity_dir("n1")).unwrap();
    cluster.run(&["recover", "--data", &data, "--confirm", &log_id]).ok();
    cluster.restart("n1", &[]);
    cluster.run_via_as("n1", &app, &["tail", "--timeout", "60s"]).ok();
}

#[test]
fn doctor_reports_expiry_of_outside_certificate_in_directory_named_identity() {
    let cluster = Cluster::new();
    let subject = Subject::agent(cluster.id(), crate::harness::cluster::name_of("n1"));
    let past = Validity::starting(Date::from_unix(Date::now().unix() - 60), Duration::from_secs(1));
    let (data, certs) = (cluster.path("stopped"), cluster.path("stopped/identity"));
    fs::create_dir(&data).unwrap();
    fs::rename(cluster.issue(&subject, past), &certs).unwrap();
    assert!(Identity::load(&certs).is_err());
    let report = cluster.run(&["doctor", "--data", data.to_str().unwrap()]).out;
    assert!(report.contains("[E0101]") && report.contains("quorate certs renew n1"), "{report}");
}
