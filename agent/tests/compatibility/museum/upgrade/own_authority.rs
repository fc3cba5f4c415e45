//! A rolling upgrade of a cluster with its own authority, whose agents renew their certificates every ten seconds.

use super::load::{AgentAddrs, Load};
use super::wait_for_raise;
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::own::OwnCluster;
use crate::museum::programs::{Program, current_build, released};
use crate::museum::shape::lines;
use quorate::access::{Owner, OwnerRole};
use quorate::client::JoinTokenOptions;
use quorate_certs::{ApiCertificate, Identity};
use std::fs;
use std::process::Command;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const DNS_NAME: &str = "api.test";

/// Starts the agent `name` with `program`, and with the other arguments and the token of `command`.
#[track_caller]
fn start(cluster: &mut OwnCluster, name: &str, program: &Program, command: &Command) {
    wait_until("the port is free", || {
        let mut agent = program.bare_command(&[]);
        agent.args(command.get_args()).args(["--api", "0.0.0.0:0"]);
        agent.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        cluster.spawn(name, agent).ok()
    });
}

#[track_caller]
fn wait_for_renewals(cluster: &OwnCluster) {
    let key = |name| Identity::load_for_renewal(&cluster.identity_dir(name)).unwrap().key_hash();
    for (name, before) in NAMES.map(|name| (name, key(name))) {
        wait_until("the agent renews its certificate", || (key(name) != before).then_some(()));
    }
}

fn api_certificate(cluster: &OwnCluster, name: &str) -> Option<ApiCertificate> {
    let path = cluster.data(name).join("api.pem");
    Some(ApiCertificate::from_pem(&path, &fs::read(&path).ok()?).unwrap())
}

#[test]
fn cluster_with_an_own_authority_is_upgraded_during_renewals() {
    // `released` issues a certificate to `admin`, which the login below replaces.
    let mut cluster = OwnCluster(Cluster::new());
    let Some(old) = released(&cluster) else { return };
    let (new, endpoints) = (current_build(&cluster), AgentAddrs::default());
    fs::remove_dir_all(cluster.path("pki").join("admin")).unwrap();
    let init = cluster.agent("n1", &["--init", "--cert-ttl", "20s"]);
    start(&mut cluster, "n1", &old, &init);
    cluster.log_in_admin();
    for name in &NAMES[1..] {
        let join = cluster.joiner(name, &cluster.token(JoinTokenOptions::agent()));
        start(&mut cluster, name, &old, &join);
    }
    cluster.wait_group(3, 0);
    let app = cluster.login("app", JoinTokenOptions::client(Owner::new("app", OwnerRole::Read)));
    old.run(&cluster, "n1", &["ca", "names", "--add", DNS_NAME, "--timeout", "60s"]).ok();

    NAMES.iter().for_each(|name| endpoints.add(cluster.addr(name).to_string()));
    let load = Load::by([&old, &new], &endpoints);
    for name in NAMES {
        wait_for_renewals(&cluster);
        endpoints.remove(&cluster.addr(name).to_string());
        cluster.stop(name);
        let restart = cluster.restarter(name);
        start(&mut cluster, name, &new, &restart);
        cluster.wait_status(name, "a leader", |status| status.leader.is_some());
        endpoints.add(cluster.addr(name).to_string());
    }
    wait_for_raise(&cluster);
    wait_for_renewals(&cluster);
    let all = ["tail", "--read", "linear", "--format", "json", "--timeout", "60s"];
    let stats = load.end(|| lines(new.run(&cluster, "n1", &all).ok()));

    let revoked = old.run(&cluster, "n1", &["revoke", "--cert", app.to_str().unwrap(), "--timeout", "60s"]);
    assert!(revoked.ok().contains("app"), "{}", revoked.out);
    cluster.run_via_as("n1", &app, &["members"]).one_error(4);

    assert_eq!(old.run(&cluster, "n1", &["ca", "names", "--timeout", "60s"]).ok().trim(), DNS_NAME);
    for name in NAMES {
        wait_until("the API's certificate has the name", || {
            api_certificate(&cluster, name).filter(|certificate| certificate.covers(DNS_NAME))
        });
    }
    println!("figure: a cluster with an own authority is upgraded during renewals: {stats:?}");
}
