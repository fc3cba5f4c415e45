//! Tests adding services at run time, renewing their TTL checks and putting them into maintenance, and the addresses at
//! which services are published.

use crate::harness::cluster::{Cluster, wait_until};
use quorate_certs::Role;
use std::fs;
use std::net::TcpListener;

/// Returns `NAME STATE REASON` for each service.
fn listed(cluster: &Cluster, at: &str) -> Vec<String> {
    let all = cluster.run_via(at, &["services", "--all", "--format", "json"]).json();
    let line = |service: &serde_json::Value| {
        ["name", "state", "reason"].map(|field| service[field].as_str().unwrap_or_default()).join(" ").trim().to_owned()
    };
    all["services"].as_array().unwrap().iter().map(line).collect()
}

#[track_caller]
fn wait_for_list(cluster: &Cluster, at: &str, expected: &[&str]) {
    wait_until(&format!("{at} lists {expected:?}"), || (listed(cluster, at) == expected).then_some(()));
}

#[test]
fn changed_tags_and_port_reach_the_handlers_of_another_agent() {
    let mut cluster = Cluster::new();
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [old, new] = listeners.each_ref().map(|it| it.local_addr().unwrap().to_string());
    let seen = cluster.path("seen");
    let handler = format!("service-failed,service-back=echo $QUORATE_EVENT $(cut -f2) >> {}", seen.display());
    cluster.start("n1", &["--bootstrap", "--event-handler", &handler]);
    cluster.start("n2", &["--join", &cluster.addr("n1").to_string()]);
    let mut expected = String::new();
    for (args, event) in [
        (&["add", "db", &old, "--tag", "role=main"][..], "service-back"),
        (&["add", "db", &old, "--tag", "role=replica"], "service-back"),
        (&["remove", "db", &old], "service-failed"),
        (&["add", "db", &new], "service-back"),
    ] {
        cluster.run_via("n2", &[&["service"], args].concat()).ok();
        expected += &format!("{event} {}\n", args[2]);
        wait_until(&expected, || fs::read_to_string(&seen).ok().filter(|text| *text == expected));
    }
}

#[test]
fn runtime_service_registrations_survive_restarts() {
    let mut cluster = Cluster::new();
    let web = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = format!(":{}", web.local_addr().unwrap().port());
    let (seen, fixed) = (cluster.path("seen"), format!("fixed={port}"));
    cluster
        .start("n1", &["--bootstrap", "--event-handler", &format!("service-failed:worker=cat >> {}", seen.display())]);
    cluster.start("n2", &["--join", &cluster.addr("n1").to_string(), "--service", &fixed]);
    let service = |cluster: &Cluster, args: &[&str]| cluster.run_via("n2", &[&["service"], args].concat());
    service(&cluster, &["add", "web", &port, "--tag", "v=1"]).ok();
    service(&cluster, &["add", "worker=:1", "--ttl", "1h"]).ok();
    service(&cluster, &["add", "brief", ":2", "--ttl", "100ms"]).ok();
    wait_for_list(
        &cluster,
        "n1",
        &["brief failing not renewed within 100ms", "fixed healthy", "web healthy", "worker starting"],
    );
    service(&cluster, &["remove", "brief"]).ok();

    let app = cluster.client_certs("app", Role::Append);
    cluster.run_via_as("n2", &app, &["service", "renew", "worker"]).ok();
    assert!(cluster.run_via_as("n2", &app, &["service", "remove", "worker"]).one_error(4).contains("admin"));
    let replaced = service(&cluster, &["add", "web", &port, "--tag", "v=2", "--format", "json"]).json();
    assert_eq!(
        (&replaced["services"][0]["state"], &replaced["services"][0]["tags"]["v"]),
        (&"healthy".into(), &"2".into())
    );
    service(&cluster, &["maintenance", "fixed", "--reason", "new disk"]).ok();
    for (args, code, message) in [
        (&["remove", "fixed"][..], 10, "configuration"),
        (&["add", &fixed], 10, "configuration"),
        (&["renew", "web"], 10, "no TTL check"),
        (&["maintenance", "web", ":1"], 8, "no service"),
        (&["add", "web", "8080"], 2, "write the port as :8080"),
    ] {
        assert!(service(&cluster, args).one_error(code).contains(message), "{args:?}");
    }
    let expected = ["fixed failing maintenance: new disk", "web healthy", "worker healthy"];
    wait_for_list(&cluster, "n1", &expected);

    // Stop the agent cleanly, because a failed agent's services would be listed as lost instead of removed.
    cluster.stop("n2");
    wait_for_list(&cluster, "n1", &[]);
    wait_until("the handler has run", || {
        fs::read_to_string(&seen).ok().filter(|text| text.contains("agent n2 has stopped"))
    });
    cluster.restart("n2", &["--service", &fixed]);
    wait_for_list(&cluster, "n1", &expected);
    service(&cluster, &["renew", "worker", "--fail", "no queue"]).ok();
    service(&cluster, &["maintenance", "--all", "--undo"]).ok();
    wait_for_list(&cluster, "n1", &["fixed healthy", "web healthy", "worker failing no queue"]);
    cluster.wait_log("n2", &["service worker at :1 is failing: no queue"]);
    cluster.stop("n2");
    cluster.restart("n2", &["--service", &fixed]);
    wait_for_list(&cluster, "n2", &["fixed healthy", "web healthy", "worker failing no queue"]);
    cluster.kill("n2");
    cluster.restart("n2", &["--service", &fixed]);
    wait_for_list(&cluster, "n1", &["fixed healthy", "web healthy", "worker starting"]);
}

/// An agent bound to a wildcard address must publish its services at a concrete address. The agent is alone in its
/// network namespace, so it cannot learn that address from a peer.
#[cfg(target_os = "linux")]
#[test]
fn agent_bound_to_wildcard_publishes_concrete_address() {
    use crate::harness::skip::skip;
    use std::process::Command;
    let setup = "ip link set lo up && ip addr add 10.9.0.2/24 dev lo";
    let unshare = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--net", "--user", "--map-root-user", "sh", "-c", script]);
        command
    };
    if !unshare(setup).output().is_ok_and(|output| output.status.success()) {
        return skip("user namespaces");
    }
    let mut cluster = Cluster::new();
    let seen = cluster.path("seen");
    let handler = format!("member-join,service-back=cut -f1,2 >> {}", seen.display());
    let services = "web=:7380/livez,any=0.0.0.0:7380,local=127.0.0.1:7380";
    let args = ["--bootstrap", "--http", "127.0.0.1:7380", "--service", services, "--event-handler", &handler];
    let agent = cluster.agent_command("n1", "0.0.0.0:7373", &args);
    let mut command = unshare(&format!("{setup} && exec \"$0\" \"$@\""));
    command.arg(agent.get_program()).args(agent.get_args()).env("QUORATE_RUNTIME_DIR", cluster.path("run"));
    cluster.spawn_without_waiting("n1", command);
    let text =
        wait_until("the handler has run", || fs::read_to_string(&seen).ok().filter(|text| text.lines().count() == 4));
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["any\t10.9.0.2:7380", "local\t127.0.0.1:7380", "n1\t10.9.0.2", "web\t10.9.0.2:7380"]);
    cluster.wait_log("n1", &["service web at :7380 passes its check only at loopback"]);
    cluster.wait_log("n1", &["is published at 127.0.0.1:7380"]);
}

#[test]
fn add_warns_of_a_loopback_address_and_of_an_instance_that_stays() {
    let cluster = Cluster::of(1);
    let run = |line: &str| {
        let output = cluster.run_via("n1", &line.split(' ').collect::<Vec<_>>());
        output.ok();
        output.err
    };
    let add = |args: &str| run(&format!("service add {args} --ttl 1h"));
    assert_eq!([add("web :81"), add("web :81")], ["", ""]);
    let warning = add("web :82");
    run(warning.split('`').find_map(|part| part.strip_prefix("quorate ")).expect(&warning));
    assert_eq!(add("web :82"), "");
    for args in ["a localhost:83", "b [::1]:83"] {
        assert!(add(args).contains("omit the host before :83"), "{args}");
    }
}
