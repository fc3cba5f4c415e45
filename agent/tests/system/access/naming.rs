//! Tests each way to name a client, a team or an agent in `revoke` and `grant`: the command covers that party, or says
//! that it does not.

use crate::access::commands::column;
use crate::access::renewal::{client, copy, renew_by_command, rotate_and_renew_agents};
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::own::OwnCluster;
use quorate_certs::{Identity, Principal, Role, Validity};
use std::path::Path;

/// Runs each command, and asserts its exit code and a part of its stderr. An empty part means that there is no warning.
#[track_caller]
fn assert_reactions(cluster: &Cluster, reactions: &[(&str, i32, &str)]) {
    for (line, code, part) in reactions {
        let output = cluster.run_via("n1", &line.split(' ').collect::<Vec<_>>());
        let is_expected = if part.is_empty() { !output.err.contains("warning") } else { output.err.contains(part) };
        assert!(output.code == *code && is_expected, "{line}: {} {}", output.code, output.err);
    }
}

const GRANTS: [(&str, i32, &str); 5] = [
    ("grant billing read --stream shop/", 0, ""),
    ("grant biling read --stream shop/", 0, "no member of the team biling is known; did you mean billing?"),
    ("grant worker read --stream shop/", 0, "did you mean billing?"),
    ("grant reports read --stream shop/", 0, "grants do not apply to reports"),
    ("grant biling read --stream shop/ --remove", 0, ""),
];

/// Returns the mistakes in `revoke`, which exit with `code`.
fn mistakes(code: i32) -> [(&'static str, i32, &'static str); 6] {
    [
        ("revoke biling", code, "did you mean billing/worker?"),
        ("revoke billing", code, "revoke each member of the team: billing/worker"),
        ("revoke billing/workr", code, "did you mean billing/worker?"),
        ("revoke pki/admin", code, "did you mean admin?"),
        ("revoke n11", code, "did you mean n1?"),
        ("revoke 0011223344556677", code, "did you mean --id 0011223344556677?"),
    ]
}

#[test]
fn unknown_names_get_suggestions_with_an_own_authority() {
    let cluster = OwnCluster::of(1);
    let worker = cluster.login("worker", client("billing/worker"));
    cluster.login("reports", client("reports"));
    assert_reactions(&cluster, &mistakes(8));
    assert_reactions(&cluster, &[("revoke worker", 8, "billing/worker?"), ("revoke lost", 8, "ca rotate")]);
    assert_reactions(&cluster, &GRANTS);
    cluster.run_via_as("n1", &worker, &["members"]).ok();
    assert_reactions(&cluster, &[("revoke billing/worker", 0, "")]);
    cluster.run_via_as("n1", &worker, &["members"]).one_error(4);
    let tokens = cluster.retry_on("n1", &["token", "list"]);
    assert_eq!(column(&tokens["credentials"], "kind"), ["join_token"; 3]);
    assert_eq!(column(&tokens["credentials"], "state"), ["used", "revoked", "used"]);
}

#[test]
fn unknown_names_get_warnings_with_an_outside_authority() {
    let cluster = Cluster::of(1);
    let member = Principal::client(cluster.id(), Role::Read, "billing/worker").unwrap();
    cluster.authority().issue_for_to(&member, Validity::default(), &cluster.path("pki")).unwrap();
    let reports = format!("revoke --cert {}", cluster.client_certs("reports", Role::Read).display());
    assert_reactions(&cluster, &mistakes(0));
    assert_reactions(&cluster, &GRANTS);
    let others = [("revoke stranger", 0, "no agent or client stranger is known"), ("revoke billing/worker", 0, "")];
    assert_reactions(&cluster, &[others[0], others[1], (&reports, 0, "`quorate revoke reports` covers all")]);
}

/// Lets a client renew twice, and returns the directories of its three keys and of another login with the same name.
fn renewed_twice(cluster: &OwnCluster) -> [std::path::PathBuf; 4] {
    let [laptop, other] = ["laptop", "other"].map(|dir| cluster.login(dir, client("app")));
    let [first, second] = ["first", "second"].map(|name| {
        copy(&laptop, &cluster.path(name));
        rotate_and_renew_agents(cluster);
        renew_by_command(cluster, &laptop);
        cluster.path(name)
    });
    [first, second, laptop, other]
}

fn id_in(dir: &Path) -> String {
    Identity::load(dir).unwrap().key_hash().to_string()[..16].to_owned()
}

#[test]
fn revoking_an_earlier_certificate_covers_the_renewed_keys() {
    let cluster = OwnCluster::of(1);
    let [first, second, laptop, other] = renewed_twice(&cluster);
    let output = cluster.run_via("n1", &["revoke", "--cert", second.to_str().unwrap(), "--format", "json"]);
    assert_eq!((column(&output.json()["revoked"], "id").len(), output.err.as_str()), (3, ""));
    for dir in [&first, &second, &laptop] {
        assert!(cluster.run_via_as("n1", dir, &["members"]).one_error(4).contains("revoked"));
    }
    cluster.run_via_as("n1", &other, &["members"]).ok();
}

/// Lists omit expired keys and tokens, but a revocation finds them.
#[cfg(target_os = "linux")]
#[test]
fn revoking_an_unlisted_credential_asks_on_a_terminal_and_does_not_call_it_unknown() {
    use crate::harness::terminal::Session;
    let cluster = OwnCluster::of(1);
    let token = cluster.retry_on("n1", &["token", "create", "client", "gone", "--role", "read", "--ttl", "3s"]);
    wait_until("the token expires", || {
        (!column(&cluster.retry_on("n1", &["token", "list"])["credentials"], "id").contains(&token["id"].as_str()?))
            .then_some(())
    });
    if Session::is_available() {
        let mut session = Session::start(&cluster);
        session.send(&format!("$PROGRAM revoke --id {}\n", token["id"].as_str().unwrap()));
        session.expect("that agent is removed. Continue?");
        session.send("n\n");
        session.expect("exit=10;");
    }
    assert_reactions(&cluster, &[("revoke gone", 0, "")]);
}

#[test]
fn revoking_an_earlier_key_of_an_agent_removes_it_unless_it_is_needed() {
    let mut cluster = OwnCluster::of(2);
    let [voter, learner] = ["n1", "n2"].map(|name| id_in(&cluster.identity_dir(name)));
    rotate_and_renew_agents(&cluster);
    assert!(cluster.run_via("n1", &["revoke", "--id", &voter]).one_error(10).contains("are needed"));
    cluster.retry_on("n1", &["revoke", "--id", &learner]);
    assert_eq!(cluster.wait_exit("n2"), 78);
    wait_until("the learner is removed", || {
        cluster.members("n1").ok()?.iter().all(|member| member.name == "n1" || member.raft == "none").then_some(())
    });
}
