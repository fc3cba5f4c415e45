//! Tests certificate expiry and renewal: the warnings, the `certs renew` command, and reloading in a running agent.

use crate::harness::cluster::{Cluster, name_of};
use quorate_certs::{Authority, Date, Identity, Subject, Validity};
use std::fs;

/// `certs renew` replaces a certificate, even an expired one, and prints the next step. For an unknown name, it lists
/// the existing ones.
#[test]
fn certs_renew_replaces_expired_certificate() {
    let cluster = Cluster::new();
    let pki = cluster.path("pki");
    let out = pki.to_str().unwrap();
    cluster.run(&["certs", "init", "--out", out]).ok();
    cluster.run(&["certs", "issue", "agent", "n1", "--out", out]).ok();
    cluster.run(&["certs", "issue", "client", "app", "--role", "append", "--out", out]).ok();
    let authority = Authority::load(&pki).unwrap();
    let (n1, app) = (pki.join("n1"), pki.join("app"));
    let subject = Identity::load(&n1).unwrap().subject().clone();
    let now = Date::now();
    let expired = Validity { not_before: now.plus_days(-9), not_after: now.plus_days(-1) };
    fs::remove_dir_all(&n1).unwrap();
    authority.issue_to(&subject, expired, &pki).unwrap();
    // The error for an expired certificate suggests the renewal command.
    let status = ["status", "--addr", "127.0.0.1:9", "--certs", n1.to_str().unwrap()];
    assert!(cluster.run(&status).one_error(4).contains("quorate certs renew"));

    let output = cluster.run(&["certs", "renew", "n1", "--out", out]);
    assert!(output.ok().contains("agent") && output.err.contains("SIGHUP"), "{}", output.err);
    assert_eq!(Identity::load(&n1).unwrap().subject(), &subject);
    let shown = cluster.run(&["certs", "renew", "app", "--out", out, "--format", "json"]).json();
    assert_eq!(
        (&shown["v"], &shown["kind"], &shown["role"], &shown["name"]),
        (&1.into(), &"client".into(), &"append".into(), &"app".into())
    );
    assert_eq!(shown, cluster.run(&["certs", "inspect", app.to_str().unwrap(), "--format", "json"]).json());

    // `certs issue` refuses a name that already has a certificate, and suggests `certs renew` instead.
    let again = cluster.run(&["certs", "issue", "agent", "n1", "--out", out]);
    assert!(again.one_error(10).contains("quorate certs renew n1 --out"), "{}", again.err);
    let status_with = |certs: &str| cluster.run(&["status", "--addr", "127.0.0.1:9", "--certs", certs]);
    assert!(status_with(out).one_error(78).contains("directory of the authority"));
    let unknown = cluster.run(&["certs", "renew", "n9", "--out", out]);
    assert!(unknown.one_error(8).contains("there are app, n1"), "{}", unknown.err);
    assert_eq!(cluster.run(&["certs", "renew", "--out", out]).code, 2);
    cluster.run(&["certs", "renew", "n1", "--authority", "--out", out]).one_error(2);
    cluster.run(&["certs", "renew", "n1", "--out", n1.to_str().unwrap()]).one_error(78);

    let before = authority.validity().not_after;
    assert!(cluster.run(&["certs", "renew", "--authority", "--out", out]).err.contains("ca.pem"));
    assert!(Authority::load(&pki).unwrap().validity().not_after >= before);
    cluster.run(&["certs", "verify", out]).ok();
}

/// The log, `status` and `doctor` warn about an expiring certificate until it is renewed. If SIGHUP arrives when only
/// some of the new files are copied, the agent loads them once they are complete.
#[test]
fn agent_warns_of_cert_expiry_and_reloads_once_new_files_are_complete() {
    let mut cluster = Cluster::new();
    let subject = Subject::agent(cluster.id(), name_of("n1"));
    let soon =
        Validity { not_before: Date::now().plus_days(-300), not_after: Date::now().plus_days(8).plus_seconds(60 * 60) };
    let certs = cluster.issue(&subject, soon);
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_log("n1", &["WARN", "the certificate of agent n1 expires at", "in 8 days", "certs renew n1"]);
    let status = |cluster: &Cluster| {
        let status = cluster.run_via("n1", &["status", "--format", "json"]).json();
        let codes = status["problem_codes"].as_array().unwrap().clone();
        (codes.contains(&"E0100".into()), status)
    };
    let (has_warning, output) = status(&cluster);
    assert!(
        has_warning && output["problems"].to_string().contains("the certificate of agent n1 expires at"),
        "{output}"
    );
    let doctor = cluster.run_via("n1", &["doctor"]);
    assert!(doctor.code == 9 && doctor.out.contains("certs renew n1"), "{}", doctor.out);

    let new = cluster.authority().issue(&subject, Validity::default()).unwrap();
    fs::write(certs.join("cert.pem"), &new.cert_pem).unwrap();
    cluster.signal("n1", "HUP");
    cluster.wait_log("n1", &["SIGHUP", "the agent keeps the old one", "is not the key of"]);
    fs::write(certs.join("key.pem"), &new.key_pem).unwrap();
    cluster
        .wait_log("n1", &["certificate was reloaded", &Identity::from_issued(&new).unwrap().not_after().to_string()]);
    let (has_warning, output) = status(&cluster);
    assert!(!has_warning, "{output}");
}
