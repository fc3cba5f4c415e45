//! Tests authentication and authorization: which certificates and roles are rejected, by which side, and with which
//! error.

use crate::harness::cluster::{Cluster, name_of, wait_until};
use quorate::client::ClientError;
use quorate_certs::{Authority, ClusterId, Date, Identity, Role, Subject, Validity};
use std::net::UdpSocket;

/// The agent rejects a client certificate that is from another CA, from another cluster under the same CA, expired, or
/// not yet valid. The agent's log and the client's error both state the reason. The client rejects an agent from
/// another CA or cluster.
#[test]
fn untrusted_certificates_are_rejected_for_clients_and_servers() {
    // Use one CA for two clusters, as `--dev` does.
    let dev = Authority::create_dev().unwrap();
    let other_id = ClusterId::random().unwrap();
    let other = Subject::client(other_id, Role::Admin, name_of("other"));
    let other = dev.issue(&other, Validity::default()).unwrap();
    let other_agent = dev.issue(&Subject::agent(other_id, name_of("far")), Validity::default()).unwrap();
    let mut cluster = Cluster::with_authority(dev, ClusterId::random().unwrap());
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let mut other_ca_cluster = Cluster::with_id(cluster.id());
    other_ca_cluster.start("s1", &["--bootstrap"]);

    let now = Date::now();
    let issue = |cluster: &Cluster, validity| {
        let subject = Subject::client(cluster.id(), Role::Admin, name_of("late"));
        cluster.authority().issue(&subject, validity).unwrap()
    };
    let expired = Validity { not_before: now.plus_days(-2), not_after: now.plus_days(-1) };
    let future = Validity { not_before: now.plus_days(1), not_after: now.plus_days(2) };
    for (what, issued) in [
        ("issued by another authority", issue(&other_ca_cluster, Validity::default())),
        ("belongs to another cluster", other),
        ("expired", issue(&cluster, expired)),
        ("not valid before", issue(&cluster, future)),
    ] {
        let client = cluster.client_as("n1", Identity::unchecked(&issued).unwrap());
        let error = cluster.block_on(client.status()).unwrap_err();
        let ClientError::NotAuthorised { why } = &error else { panic!("{what}: {error:?}") };
        // The client and the agent each verify the other's certificate, and either check may fail first. The client's
        // error must state the reason in both cases.
        assert!(why.contains(what), "{what}: {why}");
        if what != "issued by another authority" {
            cluster.wait_log("n1", &["refused 127.0.0.1", what]);
        }
        // The CLI exits with code 4, whether it detects the problem before or after connecting.
        let dir = cluster.path(&what.replace(' ', "-"));
        issued.save(&dir).unwrap();
        let output = cluster.run_via_as("n1", &dir, &["status"]);
        assert!(output.one_error(4).contains(what), "{what}: {}", output.err);
    }

    // A client rejects an agent from another CA or cluster, even at a known address.
    let output = other_ca_cluster.run_via_as("s1", &cluster.client_certs("admin", Role::Admin), &["status"]);
    assert!(output.one_error(4).contains("another authority"), "{}", output.err);
    let dir = cluster.path("far");
    other_agent.save(&dir).unwrap();
    let mut far = cluster.command(&["agent", "--bind", "127.0.0.1:0", "--bootstrap"]);
    far.arg("--certs").arg(&dir).arg("--data").arg(cluster.data("far"));
    cluster.spawn("far", far).unwrap();
    let output = cluster.run_via("far", &["status"]);
    assert!(output.one_error(4).contains("another cluster"), "{}", output.err);

    // A joining agent logs the specific reason for each join address.
    let seeds = format!("{},{}", cluster.addr("n1"), other_ca_cluster.addr("s1"));
    let mut joiner = cluster.command(&["agent", "--bind", "127.0.0.1:0", "--join", &seeds]);
    joiner.arg("--certs").arg(&dir).arg("--data").arg(cluster.data("joiner"));
    cluster.spawn("joiner", joiner).unwrap();
    cluster.wait_log("joiner", &[&format!("join address {}", cluster.addr("n1")), "another cluster"]);
    cluster.wait_log("joiner", &[&format!("join address {}", other_ca_cluster.addr("s1")), "another authority"]);
    // The rejected connections did not affect the cluster.
    assert_eq!(cluster.run_via("n1", &["append", "x"]).ok(), "0\n");
    assert_eq!(cluster.members("n1").unwrap().len(), 1);
}

/// Each role permits its own operations and no others. The error names the required role.
#[test]
fn client_role_limits_allowed_commands() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let certs = Role::ALL.map(|role| cluster.client_certs(role.as_str(), role));
    let [read, append, admin] = &certs;
    for (args, from) in
        [(&["members"][..], 0), (&["status"], 0), (&["tail"], 0), (&["append", "x"], 1), (&["leave"], 2)]
    {
        for (i, certs) in certs.iter().enumerate() {
            let output = cluster.run_via_as("n1", certs, args);
            match (i < from, args[0]) {
                (true, _) => {
                    let needs = [read, append, admin][from].file_name().unwrap().to_str().unwrap();
                    let text = output.one_error(4);
                    assert!(text.contains(&format!("role {needs}")), "{text}");
                }
                // The last agent refuses to leave, even for an admin.
                (false, "leave") => assert_eq!(output.code, 10, "{}", output.err),
                (false, _) => assert_eq!(output.code, 0, "{}", output.err),
            }
        }
    }
    // An agent's own certificate also works as a client certificate, with the admin role. The log has only two records,
    // because the append with the read role was rejected.
    assert_eq!(cluster.run_via_as("n1", &cluster.certs("n1"), &["status"]).code, 0);
    assert_eq!(cluster.status("n1").unwrap().next, 2);
    // An agent cannot start with a client certificate.
    let mut agent = cluster.command(&["agent", "--bind", "127.0.0.1:0", "--log", "error"]);
    agent.arg("--certs").arg(admin).arg("--data").arg(cluster.data("x"));
    assert!(crate::harness::output::CommandOutput::run(&mut agent).one_error(78).contains("client admin"));
    for bad in ["nowhere", "pki"] {
        cluster.run_via_as("n1", &cluster.path(bad), &["status"]).one_error(78);
    }
}

/// An agent with an expired certificate is rejected, both when it connects to a peer and when a client connects to it.
/// The agent and its peer both log the reason. After the agent gets new certificate files and a SIGHUP, it is accepted
/// without a restart.
#[test]
fn expired_agent_certificate_is_rejected_until_reloaded() {
    let mut cluster = Cluster::new();
    // Bind the join address with a socket that never responds, so that `n2` cannot join until its certificate has
    // expired.
    let silent = UdpSocket::bind(cluster.reserve_addr()).unwrap();
    let seed = silent.local_addr().unwrap().to_string();
    let subject = Subject::agent(cluster.id(), name_of("n2"));
    let until = Date::now().plus_seconds(4);
    let certs = cluster.issue(&subject, Validity { not_before: until.plus_days(-1), not_after: until });
    cluster.start("n2", &["--join", &seed]);
    let pid = cluster.pid("n2");
    wait_until("the certificate has expired", || (Date::now().unix() > until.unix()).then_some(()));
    drop(silent);
    let bootstrap_command = cluster.agent_command("n1", &seed, &["--bootstrap"]);
    cluster.spawn("n1", bootstrap_command).unwrap();
    cluster.wait_log("n2", &[&format!("join address {seed}"), "does not trust us", "expired"]);
    cluster.wait_log("n1", &["refused 127.0.0.1", "expired"]);
    let output = cluster.run_via("n2", &["status"]);
    assert!(output.one_error(4).contains("expired"), "{}", output.err);

    // If the certificate files are unusable, the agent keeps its old certificate on SIGHUP and logs the reason.
    std::fs::rename(&certs, cluster.path("old")).unwrap();
    cluster.signal("n2", "HUP");
    cluster.wait_log("n2", &["SIGHUP", "the agent keeps the old one", "missing"]);
    cluster.issue(&subject, Validity::default());
    cluster.signal("n2", "HUP");
    cluster.wait_log("n2", &["certificate was reloaded"]);
    cluster.wait_group(1, 1);
    assert_eq!(cluster.pid("n2"), pid);
    assert_eq!(cluster.run_via("n2", &["append", "x"]).ok(), "0\n");
}

/// A voter's certificate expires while the voter is serving. The voter's connections are closed, both sides log the
/// reason, and the other voters continue. After the voter gets new certificate files and a SIGHUP, it votes again
/// without a restart.
#[test]
fn certificate_expiry_closes_established_connections() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed]);
    let subject = Subject::agent(cluster.id(), name_of("n3"));
    // Keep the certificate valid long enough for `n3` to become a voter, even on a slow machine.
    let until = Date::now().plus_seconds(15);
    let certs = cluster.issue(&subject, Validity { not_before: until.plus_days(-1), not_after: until });
    cluster.start("n3", &["--join", &seed]);
    cluster.wait_group(3, 0);
    assert_eq!(cluster.run_via("n3", &["append", "in time"]).ok(), "0\n");
    let term = cluster.status("n1").unwrap().term;

    println!("seen: {}", cluster.wait_log("n1", &["refused 127.0.0.1", "the certificate expired", "cert_expired"]));
    println!("seen: {}", cluster.wait_log("n3", &["join address", "does not trust us", "expired"]));
    assert!(Date::now().unix() >= until.unix(), "not before its time");
    cluster.wait_member("n1", "n3 as failed", |all| all.iter().any(|m| m.name == "n3" && m.state == "failed"));
    assert_eq!(cluster.run_via("n2", &["append", "without it"]).ok(), "1\n");
    cluster.run_via("n3", &["status"]).one_error(4);

    std::fs::rename(&certs, cluster.path("expired")).unwrap();
    cluster.issue(&subject, Validity::default());
    cluster.signal("n3", "HUP");
    cluster.wait_log("n3", &["certificate was reloaded"]);
    cluster.wait_group(3, 0);
    cluster.wait_status("n3", "what it missed", |s| s.next == 2 && s.raft == "voter");
    // Allow up to two elections, which a loaded machine may cause. A voter that disrupted the cluster would cause many
    // more.
    assert!(cluster.status("n1").unwrap().term <= term + 2, "nobody lost an election over it");
}
