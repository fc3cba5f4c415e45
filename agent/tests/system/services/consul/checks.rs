//! The checks that Consul's clients register: their first result, their removal, and their share of the agent.

use super::{PORTS, client, client_of, expect, get, put, register, start};
use crate::harness::api::{self, Api};
use crate::harness::cluster::wait_until;
use serde_json::{Value, json};
use std::fs;
use std::net::TcpListener;
use std::process::Command;

#[track_caller]
fn wait_check(api: &Api, id: &str, status: &str) -> Value {
    wait_until(&format!("{id} is {status}"), || {
        Some(get(api, "agent/checks")[id].take()).filter(|it| it["Status"] == status)
    })
}

#[test]
fn first_result_counts_whatever_the_thresholds() {
    let (_cluster, api) = start();
    let alive = TcpListener::bind("127.0.0.1:0").unwrap();
    let check = json!({"TCP": alive.local_addr().unwrap(), "Interval": "1h", "SuccessBeforePassing": 5});
    expect(register(&api, json!({"Name": "alive", "Check": check})), 200, "");
    let check = json!({"TCP": "127.0.0.1:1", "Interval": "1h", "FailuresBeforeCritical": 5, "Status": "passing"});
    expect(register(&api, json!({"Name": "dead", "Check": check})), 200, "");
    wait_check(&api, "service:alive", "passing");
    wait_check(&api, "service:dead", "critical");
}

#[test]
fn crash_removes_an_instance_only_after_its_ttl_can_have_run_out() {
    let (mut cluster, api) = start();
    for (name, ttl) in [("long", "ttl:1h"), ("short", "ttl:10s")] {
        cluster.run_via("n1", &["service", "add", name, "--id", name, "--check", ttl, "--remove-after", "5s"]).ok();
        expect(put(&api, &format!("agent/check/pass/service:{name}"), ""), 200, "");
    }
    cluster.kill("n1");
    cluster.restart("n1", &PORTS);
    cluster.wait_log("n1", &["service short is removed"]);
    expect(put(&client(&cluster, api.token.as_deref()), "agent/check/pass/service:long", ""), 200, "");
}

/// The checks are stored before the restart, so the test also shows that their owners are.
#[test]
fn hung_checks_of_one_team_delay_no_other_and_are_reported() {
    let (mut cluster, admin) = start();
    let (hung, pay) = (TcpListener::bind("127.0.0.1:0").unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let [red, blue] = ["red", "blue"].map(|team| {
        cluster.retry_on("n1", &["grant", team, "write", "--service", team]);
        client(&cluster, Some(&api::token(&cluster, &format!("{team}/app"), &["--role", "append"])))
    });
    let check = json!({"HTTP": format!("http://{}/", hung.local_addr().unwrap()), "Interval": "1s", "Timeout": "1h"});
    for number in 0..3 {
        expect(register(&red, json!({"Name": format!("red{number}"), "Checks": vec![&check; 64]})), 200, "");
    }
    let check = json!({"TCP": pay.local_addr().unwrap(), "Interval": "1s"});
    expect(register(&blue, json!({"Name": "blue", "Check": check})), 200, "");

    cluster.stop("n1");
    let mut agent = cluster.restarter("n1");
    agent.args(PORTS);
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -n 640 && exec \"$0\" \"$@\""]).arg(agent.get_program()).args(agent.get_args());
    limited.envs(agent.get_envs().filter_map(|(key, value)| Some((key, value?))));
    cluster.spawn("n1", limited).unwrap();
    cluster.leader();
    let admin = client(&cluster, admin.token.as_deref());
    wait_check(&admin, "service:blue", "passing");
    drop(pay);
    wait_check(&admin, "service:blue", "critical");
    cluster.wait_log("n1", &["the check has waited 30s to run"]);
    wait_until("the delay is an output", || admin.get("/v1/agent/checks").text().contains("has waited").then_some(()));
}

/// The checks without a team share one allowance, so that those of one team could delay another's.
#[test]
fn agent_without_the_log_records_the_team_of_a_check() {
    let (mut cluster, _) = start();
    cluster.retry_on("n1", &["grant", "red", "write", "--service", "web"]);
    let token = api::token(&cluster, "red/app", &["--role", "append"]);
    cluster.add("n2", &[&["--light"], &PORTS[..]].concat());
    let red = client_of(&cluster, "n2", Some(&token));
    let definition = json!({"Name": "web", "Check": {"TTL": "1h"}});
    wait_until("the service is registered", || (register(&red, definition.clone()).status == 200).then_some(()));
    let stored = fs::read_to_string(cluster.data("n2").join("services.json")).unwrap();
    assert!(stored.contains(r#""owner":"red""#), "{stored}");
}
