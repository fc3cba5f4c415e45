//! Joining an established cluster with a cluster token, and managing the tokens.

use super::{Fleet, name};
use crate::harness::cluster::wait_until;
use quorate_certs::{AgentName, ClusterToken, Identity, ProvisionalAuthority};
use quorate_transport::NodeKey;
use serde_json::Value;

pub(super) fn id_of(token: &str) -> String {
    token.parse::<ClusterToken>().unwrap().key_hash().to_string()[..16].to_owned()
}

#[test]
fn original_token_enrols_after_ten_rotations_and_the_replacement_of_all_founders() {
    let mut fleet = Fleet::founded(7);
    for generation in 2..=11 {
        let rotated = fleet.run(0, "ca rotate --yes --timeout 60s");
        assert!(rotated.code == 0 && rotated.err.contains(&id_of(&fleet.token())), "{}", rotated.err);
        wait_until("all agents have renewed", || {
            let pem = fleet.retry(0, "ca show");
            let ca = |machine| std::fs::read_to_string(fleet.cluster.identity_dir(&name(machine)).join("ca.pem"));
            (pem["generation"] == generation && (0..3).all(|it| ca(it).is_ok_and(|ca| pem["pem"] == ca))).then_some(())
        });
    }
    (3..6).for_each(|machine| fleet.start(machine));
    let log = fleet.one_log(0..6);
    for founder in 0..3 {
        fleet.retry(founder, "leave --timeout 60s");
        assert_eq!(fleet.cluster.wait_exit(&name(founder)), 0);
    }
    fleet.join = 3..6;
    fleet.start(6);
    assert_eq!(fleet.one_log(3..7), log);
}

#[test]
fn certificate_that_is_made_from_the_token_after_the_founding_is_refused() {
    let fleet = Fleet::founded(3);
    let authority = ProvisionalAuthority::of(&fleet.token().parse().unwrap()).unwrap();
    for (generation, agent) in [(1, "n1"), (1, "other"), (2, "n1"), (2, "later")] {
        if fleet.retry(0, "ca show")["generation"] != generation {
            fleet.retry(0, "ca rotate --yes");
        }
        let certs = fleet.cluster.path(&format!("forged-{generation}-{agent}"));
        authority.issue(AgentName::new(agent).unwrap(), &NodeKey::generate().unwrap().1).unwrap().save(&certs).unwrap();
        for addr in &fleet.addrs {
            let line = ["status", "--addr", &addr.to_string(), "--certs", certs.to_str().unwrap()];
            let refused = fleet.cluster.run(&line);
            refused.one_error(4);
            assert!(refused.err.contains("another authority"), "{}", refused.err);
        }
    }
}

#[test]
fn new_client_does_not_take_the_founding_for_a_rotation_of_its_authority() {
    let fleet = Fleet::founded(3);
    let token = fleet.retry(0, "token create client app --role read")["token"].as_str().unwrap().to_owned();
    let certs = fleet.cluster.path("app");
    let mut login = fleet.cluster.command(&["login", "--addr", &fleet.addrs[0].to_string(), "--certs"]);
    crate::harness::output::CommandOutput::run(login.arg(&certs).env("QUORATE_TOKEN", token)).ok();
    assert_eq!(Identity::load(&certs).unwrap().roots().len(), 1, "it does not trust the provisional authority");
    let line = ["tail", "--addr", &fleet.addrs[0].to_string(), "--certs", certs.to_str().unwrap(), "--timeout", "60s"];
    let read = fleet.cluster.run(&line);
    assert!(read.code == 0 && !read.err.contains("renewed") && !certs.join("pending.key").exists(), "{}", read.err);
}

#[test]
fn token_is_replaced_without_a_restart_and_then_enrols_nobody() {
    let mut fleet = Fleet::founded(6);
    let (old, new) = (fleet.token(), fleet.generate(&[]));
    fleet.start(3);
    fleet.wait_member(3);
    fleet.write_tokens("old", &[&old]);
    let new_file = fleet.write_tokens("new", &[&new]);
    fleet.start_with(4, "new", &[]);
    fleet.wait_log(4, "no agent at a join address has this token");
    fleet.write_tokens("token", &[&new, &old]);
    fleet.wait_log(4, "quorate token add");
    let added = fleet.retry(0, &format!("token add --token-file {new_file}"));
    assert_eq!(
        (&added["tokens"][0]["id"], &added),
        (&id_of(&new).into(), &fleet.retry(1, &format!("token add --token-file {new_file}")))
    );
    fleet.wait_member(4);

    fleet.retry(0, &format!("revoke --id {} --yes", id_of(&old)));
    for args in [&["--expect", "3"][..], &[]] {
        fleet.start_with(5, "old", args);
        assert_eq!(fleet.cluster.wait_exit("n5"), 78);
        fleet.wait_log(5, "it was revoked");
    }
    let again = fleet.run(0, &format!("token add --token-file {}", fleet.cluster.path("old").display()));
    assert!(again.code != 0 && again.err.contains("revoked"), "{}", again.err);
    let light = fleet.generate(&["--light"]);
    let mixed = fleet.write_tokens("mixed", &[&old, &light]);
    let partly = fleet.run(0, &format!("token add --token-file {mixed}"));
    assert!(partly.ok().contains(&id_of(&light)) && partly.err.contains(&id_of(&old)), "{}", partly.err);
    let revoked = fleet.retry(0, &format!("revoke --id {} --yes", id_of(&light)));
    assert!(revoked.to_string().contains("light_token"), "{revoked}");
    // A restart adds no token, and an agent that the token has enrolled still renews.
    fleet.cluster.stop("n3");
    fleet.start(3);
    let pem = fleet.retry(0, "ca rotate --yes")["pem"].clone();
    let ca = fleet.cluster.identity_dir("n3").join("ca.pem");
    wait_until("n3 has renewed", || std::fs::read_to_string(&ca).ok().filter(|ca| pem == *ca));
    let listed = fleet.retry(0, "token list")["credentials"].clone();
    let active = listed.as_array().unwrap().iter().filter(|it| it["state"] == "active");
    assert_eq!(
        Vec::from_iter(active.map(|it| (&it["id"], &it["kind"]))),
        [(&id_of(&new).into(), &"cluster_token".into())]
    );
}

/// A new machine asks every join address, and so does a server that is not connected to one of them.
#[test]
fn server_without_the_token_stays_healthy_when_it_is_asked_for_it() {
    let mut fleet = Fleet::founded(4);
    fleet.cluster.stop("n0");
    fleet.start_with(0, "missing", &[]);
    fleet.wait_member(0);
    fleet.start(3);
    fleet.wait_member(3);
    fleet.wait_log(0, "a cluster token that this agent does not have");
    assert_reports_no_other_cluster(&fleet, "n3");
}

/// A machine that gets no answer at once begins as a founder, and dials its join addresses with a provisional certificate.
#[test]
fn machine_that_began_as_a_founder_is_not_reported_as_another_cluster_once_it_has_joined() {
    let mut fleet = Fleet::founded(4);
    (0..3).for_each(|machine| fleet.cluster.stop(&name(machine)));
    fleet.start(3);
    fleet.wait_log(3, "helps to found the cluster");
    // Without the token, n0 cannot answer the inquiry that would end the founding before the first dial.
    fleet.start_with(0, "missing", &[]);
    wait_until("n0 reports the calls", || fleet.run(0, "doctor").out.contains("E0103").then_some(()));
    (1..3).for_each(|machine| fleet.start(machine));
    fleet.one_log(0..4);
    assert_reports_no_other_cluster(&fleet, "n3");
}

/// Asserts that `doctor` on n0 reports no calls from another cluster once `newcomer` is connected to all servers.
#[track_caller]
fn assert_reports_no_other_cluster(fleet: &Fleet, newcomer: &str) {
    for server in 0..3 {
        wait_until(&format!("n{server} is connected to {newcomer}"), || {
            let members = fleet.retry(server, "members")["members"].clone();
            let is_connected = |member: &Value| member["name"] == newcomer && member["rtt_ms"].is_number();
            members.as_array().unwrap().iter().any(is_connected).then_some(())
        });
    }
    let doctor = fleet.run(0, "doctor").out;
    assert!(doctor.contains("n0") && !doctor.contains("E0103"), "{doctor}");
}

/// That cluster has another id than the one that the token would found.
#[test]
fn token_that_is_added_to_a_cluster_from_init_enrols_also_machines_that_started_earlier() {
    let mut fleet = Fleet::new(3, 1);
    fleet.start(1);
    fleet.wait_status(1, "n1");
    let mut init = fleet.cluster.command(&["agent", "--init", "--name", "n0", "--bind", &fleet.addrs[0].to_string()]);
    init.arg("--data").arg(fleet.cluster.data("n0"));
    fleet.cluster.spawn("n0", init).unwrap();
    fleet.retry(0, &format!("token add --token-file {}", fleet.cluster.path("token").display()));
    wait_until("doctor says that no agent has it", || fleet.run(0, "doctor").out.contains("E0193").then_some(()));
    fleet.cluster.stop("n0");
    fleet.start(0);
    fleet.start(2);
    fleet.one_log(0..3);
    assert!(!fleet.run(0, "doctor").out.contains("E0193"));
}

#[test]
fn light_token_enrols_a_light_agent_but_never_under_the_name_of_a_server() {
    let mut fleet = Fleet::new(4, 3);
    let light = fleet.generate(&["--light"]);
    fleet.write_tokens("token", &[&fleet.token(), &light]);
    fleet.write_tokens("light", &[&light]);
    fleet.start_with(3, "light", &[]);
    (0..3).for_each(|machine| fleet.start(machine));
    fleet.one_log(0..3);
    fleet.retry(3, "append through-a-light-agent");

    fleet.wipe(2);
    fleet.start_with(2, "light", &[]);
    assert_eq!(fleet.cluster.wait_exit("n2"), 78);
    fleet.wait_log(2, "a light token cannot take the name");
}
