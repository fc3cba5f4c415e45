//! Tests `quorate reload`, and a directory in `--config`.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use quorate::config::Config;
use quorate::server::Agent;
use quorate_certs::Role;
use serde_json::json;
use std::fs;

#[test]
fn reload_applies_a_directory_and_reports_the_result() {
    let mut cluster = Cluster::new();
    let dir = cluster.path("conf.d");
    fs::create_dir(&dir).unwrap();
    let write = |name: &str, text: &str| fs::write(dir.join(name), text).unwrap();
    write("base.toml", "bootstrap = true\nlog = 'info'");
    let config = ["--config", dir.to_str().unwrap()];
    cluster.start("n1", &config);
    assert_eq!(cluster.run(&["reload"]).ok(), "reloaded; changed: nothing\n");

    write("web.toml", "heartbeat_ms = 60\n[[service]]\nname = 'web'\naddress = ':80'\nchecks = []");
    write("db.json", "{}");
    let output = cluster.run(&["reload", "--format", "json"]);
    assert_eq!(output.json(), json!({ "v": 1, "changed": ["service"], "needs_restart": ["heartbeat_ms"] }));
    assert!(output.err.contains("db.json is ignored") && output.err.contains("needs_restart"), "{}", output.err);
    wait_until("the service is listed", || cluster.run(&["services"]).out.contains("web").then_some(()));

    fs::remove_file(dir.join("db.json")).unwrap();
    write("web.toml", "log = 'debug'");
    let check = CommandOutput::run(cluster.agent_command("n1", "127.0.0.1:0", &config).arg("--check"));
    for output in [cluster.run(&["reload"]), check] {
        let error = output.one_error(78);
        assert!(error.contains("base.toml and ") && error.contains("web.toml (both set `log`)"), "{error}");
    }
    assert!(cluster.run(&["services"]).out.contains("web") && cluster.run(&["status"]).out.contains("E0158"));

    write("base.toml", "bootstrap = true");
    assert_eq!(cluster.run(&["reload"]).ok(), "reloaded; changed: log, service\n");
    assert!(!cluster.run(&["status"]).out.contains("E0158"));
    cluster.run_via_as("n1", &cluster.client_certs("app", Role::Append), &["reload"]).one_error(4);
}

#[test]
fn reload_reports_whether_the_agent_has_accepted_a_certificate() {
    let cluster = Cluster::of(1);
    let certs = cluster.certs("n1");
    let reload_from = |other: &Cluster| {
        for file in ["ca.pem", "cert.pem", "key.pem"] {
            fs::copy(other.certs("n1").join(file), certs.join(file)).unwrap();
        }
        cluster.run_via("n1", &["reload"])
    };
    // These files are valid by themselves, so only the running agent can refuse them.
    let refused = reload_from(&Cluster::new());
    assert!(refused.one_error(78).contains("the new certificate cannot be used"), "{}", refused.err);
    assert_eq!(reload_from(&Cluster::with_id(cluster.id())).ok(), "reloaded; changed: certificate\n");
}

#[test]
fn embedded_agent_listens_in_a_subnet_and_refuses_a_reload() {
    let cluster = Cluster::new();
    let config = |subnet: &str| Config {
        data: Some(cluster.path("embedded")),
        certs: Some(cluster.certs("n1")),
        bind_interface: Some(subnet.into()),
        bootstrap: true,
        ..Config::default()
    };
    assert!(Agent::from_config(&config("absent0")).unwrap_err().is_passing());
    let agent = Agent::from_config(&config("127.0.0.0/24:0")).unwrap();
    assert!(agent.addr().ip().is_loopback());
    let mut reload = cluster.command(&["reload", "--addr", &agent.addr().to_string(), "--certs"]);
    let output = CommandOutput::run(reload.arg(cluster.client_certs("admin", Role::Admin)));
    assert!(output.one_error(10).contains("inside another program"), "{}", output.err);
}

#[test]
fn flags_add_to_the_file_and_a_reload_applies_changed_tags() {
    let mut cluster = Cluster::new();
    let file = cluster.path("agent.toml");
    let services = "[[service]]\nname = 'db'\naddress = ':5432'\n[[service]]\nname = 'web'\naddress = ':81'";
    let write = |tags: &str| fs::write(&file, format!("bootstrap = true\ntags = {{ {tags} }}\n{services}")).unwrap();
    write("zone = 'east', role = 'db', old = 'x', rack = '1'");
    let flags = ["--config", file.to_str().unwrap(), "--tag", "role=web", "--service", "web=:80"];
    let mut agent = cluster.agent_command("n1", &cluster.reserve_addr().to_string(), &flags);
    agent.env("QUORATE_TAG", "env=1,role=other");
    cluster.spawn("n1", agent).unwrap();
    assert_eq!(cluster.run(&["tags", "--set", "rack=2"]).ok(), "env=1\nold=x\nrack=2\nrole=web\nzone=east\n");
    let listed = wait_until("both services are listed", || {
        Some(cluster.run(&["services", "--all"]).out).filter(|out| out.contains(":5432") && out.contains(":80"))
    });
    assert!(!listed.contains(":81"), "{listed}");

    write("zone = 'west', role = 'db', new = 'y', rack = '1'");
    assert_eq!(cluster.run(&["reload"]).ok(), "reloaded; changed: tags\n");
    let expected = "env=1\nnew=y\nrack=2\nrole=web\nzone=west\n";
    wait_until("the tags are applied", || (cluster.run(&["tags"]).out == expected).then_some(()));
}
