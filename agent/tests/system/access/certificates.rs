//! Tests certificates of an outside authority: those of teams, and those of revoked agents.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use quorate::access::RevokeTarget;
use quorate_certs::Role;
use std::fs;
use std::net::UdpSocket;

#[test]
fn team_certificate_is_issued_renewed_and_verified_offline() {
    let cluster = Cluster::new();
    let (pki, json) = (cluster.path("offline"), ["--format", "json"]);
    let certs = |args: &[&str]| cluster.run(&[&["certs"], args, &["--out", pki.to_str().unwrap()]].concat());
    certs(&["init"]).ok();
    let issued = certs(&[&["issue", "client", "shop/web", "--role", "append"], &json[..]].concat()).json();
    assert_eq!((&issued["name"], &issued["role"]), (&"shop/web".into(), &"append".into()));
    assert_eq!(issued["path"], pki.join("shop/web/cert.pem").to_str().unwrap());
    assert!(issued["subject"].as_str().unwrap().ends_with("/team/shop/append/web"), "{issued}");
    let renewed = certs(&[&["renew", "shop/web"], &json[..]].concat()).json();
    assert!(renewed["subject"] == issued["subject"] && renewed["serial"] != issued["serial"], "{renewed}");
    certs(&["renew", "--authority"]).ok();
    assert_eq!(std::fs::read(pki.join("shop/web/ca.pem")).unwrap(), std::fs::read(pki.join("ca.pem")).unwrap());
    assert!(cluster.run(&["certs", "verify", pki.to_str().unwrap()]).ok().contains("client shop/web (append)"));

    certs(&["issue", "client", "app", "--role", "read"]).ok();
    assert!(certs(&["renew", "shop/nobody"]).one_error(8).contains("there are app, shop/web"));
    for (name, role, code, reason) in [
        ("shop/root", "admin", 2, "only the role read or append"),
        ("quorate/web", "read", 2, "is reserved"),
        ("shop/web", "read", 10, "certs renew shop/web"),
        ("shop", "read", 10, "members of a team"),
        ("app/web", "read", 10, "members of a team"),
    ] {
        let output = certs(&["issue", "client", name, "--role", role]);
        assert!(output.one_error(code).contains(reason), "{name}: {}", output.err);
    }
    for name in ["shop/", "/web", "a/b/c", "../web", "shop/.."] {
        assert_eq!(certs(&["issue", "client", name, "--role", "read"]).code, 2, "{name}");
    }
    assert_eq!(certs(&["issue", "agent", "shop/n1"]).code, 2);
}

#[test]
fn revoked_agent_exits_and_its_certificate_is_refused_without_retries() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let (client, revoked) = (cluster.client(&leader), cluster.other_than(&leader));
    let target = RevokeTarget::Name(revoked.clone());
    wait_until("the agent is revoked", || cluster.block_on(client.revoke(&target)).ok());
    assert_eq!(cluster.wait_exit(&revoked), 78);
    cluster.wait_log(&revoked, &["the certificate of this agent was revoked"]);

    // The first address never responds, which alone would be a reason to retry until the timeout.
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let addrs = format!("{},{}", silent.local_addr().unwrap(), cluster.addr(&leader));
    let certs = cluster.certs(&revoked);
    let tail = cluster.run(&["tail", "-f", "--timeout", "60s", "--addr", &addrs, "--certs", certs.to_str().unwrap()]);
    assert!(tail.one_error(4).contains("the certificate was revoked"), "{}", tail.err);

    // After a restart the agent has no connection to lose, and learns the reason from its failed handshakes.
    cluster.spawn_without_waiting(&revoked, cluster.agent_command(&revoked, "127.0.0.1:0", &[]));
    assert_eq!(cluster.wait_exit(&revoked), 78);
}

/// Both roots have the same name and key, so they differ only in their purpose.
#[test]
fn root_that_is_not_for_tls_is_refused_only_for_a_new_data_directory() {
    let mut cluster = Cluster::of(1);
    cluster.stop("n1");
    cluster.authority().save(&cluster.path("authority")).unwrap();
    let key = rcgen::KeyPair::from_pem(&fs::read_to_string(cluster.path("authority/ca.key")).unwrap()).unwrap();
    let mut root = rcgen::CertificateParams::default();
    root.distinguished_name = rcgen::DistinguishedName::new();
    root.distinguished_name.push(rcgen::DnType::CommonName, format!("Quorate CA {}", cluster.id()));
    root.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    root.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::CodeSigning];
    let app = cluster.client_certs("app", Role::Read);
    for dir in [&cluster.certs("n1"), &cluster.certs("n2"), &app] {
        fs::write(dir.join("ca.pem"), root.self_signed(&key).unwrap().pem()).unwrap();
    }

    cluster.restart("n1", &[]);
    cluster.wait_status("n1", "the problem", |status| status.codes.contains(&Some("E0188".into())));
    let output = cluster.run_via_as("n1", &app, &["members"]);
    assert!(output.ok().contains("n1") && output.err.contains("lacks serverAuth or clientAuth"), "{}", output.err);
    let refused = CommandOutput::run(&mut cluster.agent_command("n2", "127.0.0.1:0", &["--bootstrap"]));
    assert!(refused.code == 78 && refused.err.contains("a new data directory"), "{}", refused.err);
    assert!(!cluster.data("n2").exists());
}
