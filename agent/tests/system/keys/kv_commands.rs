//! Tests the `kv` commands against a real agent: output, exit codes and JSON.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use quorate_certs::Role;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

/// Runs `quorate` with the space-separated arguments in `line`.
#[track_caller]
pub(crate) fn run(cluster: &Cluster, line: &str) -> CommandOutput {
    run_with_input(cluster, line, b"")
}

#[track_caller]
pub(crate) fn run_with_input(cluster: &Cluster, line: &str, input: impl AsRef<[u8]>) -> CommandOutput {
    CommandOutput::run_with_input(&mut cluster.command(&line.split(' ').collect::<Vec<_>>()), input.as_ref())
}

pub(crate) fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the stdout of `kv get` as bytes.
pub(crate) fn get_bytes(cluster: &Cluster, store: &str, key: &str) -> Vec<u8> {
    let mut get = cluster.command(&["kv", "get", "--store", store, key]);
    let output = Program::start(get.stdout(Stdio::piped())).wait_with_output();
    assert!(output.status.success(), "{key}");
    output.stdout
}

#[track_caller]
fn revision(output: &CommandOutput) -> u64 {
    output.ok().trim_end().parse().unwrap()
}

#[test]
fn kv_commands_have_documented_output_and_exit_codes() {
    let cluster = Cluster::of(1);
    conditional_writes_report_the_current_revision(&cluster);
    values_are_byte_exact(&cluster);
    transactions_apply_or_return_current_values(&cluster);
    watch_distinguishes_all_kinds_of_change(&cluster);
    limit_refuses_growth(&cluster);
    #[cfg(target_os = "linux")]
    terminal_gets_escaped_values_and_a_prompt(&cluster);
}

fn conditional_writes_report_the_current_revision(cluster: &Cluster) {
    let run = |line: &str| run(cluster, line);
    run("kv get a").one_error(8);
    assert_eq!(run("kv create a one").ok(), "0\n");
    assert!(run("kv create a two").one_error(5).contains("has the revision 0"));
    let second = revision(&run("kv put a two --cas 0"));
    let stale = run("kv put a three --cas 0 --format json").json_error(5);
    assert_eq!((&stale["revision"], &stale["outcome"]), (&json!(second), &json!("not_applied")));
    assert_eq!(run("kv put b x --cas 0 --format json").json_error(5).get("revision"), Some(&Value::Null));
    let expected = json!({"v": 1, "key": "a", "value": "two", "revision": second, "ttl_s": null});
    assert_eq!(run("kv get a --read committed --format json").json(), expected);
    run("kv get a --store other").one_error(8);
    assert_eq!(run("kv list").ok(), format!("KEY  REVISION  VALUE\na    {second:<8}  two\n"));

    let first = run("kv put b x --id once --ttl 1h --format json").json();
    let repeated = run("kv put b y --id once --format json");
    let expected = |deduped| json!({"v": 1, "key": "b", "revision": first["revision"], "deduped": deduped});
    assert_eq!([&first, &repeated.json()], [&expected(false), &expected(true)]);
    assert!(repeated.err.contains("nothing was written"));
    for reused in ["kv put c x --id once", "kv create a x --id once", "kv put b x --id once --store other"] {
        assert!(run(reused).one_error(5).contains("an id of its own"), "{reused}");
    }
    run("kv get c").one_error(8);
    let b = run("kv get b --format json").json();
    assert_eq!((&b["value"], &b["revision"]), (&json!("x"), &first["revision"]));
    assert!((1..=3600).contains(&b["ttl_s"].as_u64().unwrap()), "{b}");

    let reader = cluster.client_certs("reader", Role::Read);
    assert_eq!(cluster.run_via_as("n1", &reader, &["kv", "get", "a"]).ok(), "two");
    cluster.run_via_as("n1", &reader, &["kv", "delete", "a"]).one_error(4);
    assert_eq!(run("kv delete a --cas 0 --format json").json_error(5)["revision"], second);
    assert_eq!(run(&format!("kv delete a --cas {second} --format json")).json()["deleted"], 1);
    assert_eq!(run("kv delete a --format json").json()["deleted"], 0);
}

fn values_are_byte_exact(cluster: &Cluster) {
    let all: Vec<u8> = (0..=255).cycle().take(512 << 10).collect();
    for value in [&all[..], b"", b"\x1b[2Jline\r\n"] {
        run_with_input(cluster, "kv put bytes -", value).ok();
        assert!(get_bytes(cluster, "default", "bytes") == value, "{} bytes", value.len());
    }
    assert!(run(cluster, "kv list bytes").ok().ends_with("  \\u{1b}[2Jline\\r\\n\n"));
    assert!(run_with_input(cluster, "kv put bytes -", [&all[..], b"x"].concat()).one_error(1).contains("524288"));
    for line in ["kv put bytes -- -", "kv put bytes --value -"] {
        run_with_input(cluster, line, "unused").ok();
        assert_eq!(run(cluster, "kv get bytes").ok(), "-");
    }
    run_with_input(cluster, "kv put bytes -", b"\xff").ok();
    assert_eq!(run(cluster, "kv get bytes --format json").json()["value_b64"], "/w==");
}

fn transactions_apply_or_return_current_values(cluster: &Cluster) {
    let txn = |flags: &str, txn: &Value| run_with_input(cluster, &format!("kv txn --store t{flags}"), txn.to_string());
    let todo = revision(&run(cluster, "kv put --store t todo job"));
    let moving = json!({
        "when": [{"key": "todo", "revision": todo}, {"key": "todo", "value": "job"}, {"key": "doing", "absent": true}],
        "then": [{"delete": "todo"}, {"put": "doing", "value": {"n": 1}}, {"get": "doing"}, {"get": "todo"}],
    });
    let (deleted, doing) = (todo + 1, todo + 2);
    let results = json!([
        {"delete": "todo", "revision": deleted},
        {"put": "doing", "revision": doing},
        {"get": "doing", "value": {"n": 1}, "revision": doing, "ttl_s": null},
        {"get": "todo", "value": null, "revision": null, "ttl_s": null},
    ]);
    let expected = json!({"v": 1, "succeeded": true, "revision": doing, "results": results, "compared": []});
    assert_eq!(txn(" --format json", &moving).json(), expected);

    let failed = txn(" --format json", &moving);
    assert_eq!(failed.json_error(5)["outcome"], "not_applied");
    let current = json!({"key": "doing", "holds": false, "value": {"n": 1}, "revision": doing, "ttl_s": null});
    let failed = &json_lines(&failed.out)[0];
    assert_eq!((&failed["succeeded"], &failed["compared"][2]), (&json!(false), &current));
    let text = txn("", &moving);
    assert!(text.one_error(5).contains(r#"comparison 1 failed (the key "todo" does not exist)"#));
    assert!(text.out.ends_with(&format!("false  todo   -\nfalse  doing  {doing:<8}  {{\"n\":1}}\n")), "{}", text.out);

    let misspelled = json!({"if": [{"key": "doing", "absent": true}], "then": [{"delete": "doing"}]});
    assert!(txn("", &misspelled).one_error(1).contains("unknown field `if`"));
    assert_eq!(run(cluster, "kv get --store t doing").ok(), r#"{"n":1}"#);
}

fn watch_distinguishes_all_kinds_of_change(cluster: &Cluster) {
    let run = |line: &str| run(cluster, &format!("{line} --store w"));
    let first = revision(&run("kv put app/a 1"));
    let mut command = cluster.command(&["kv", "watch", "app/", "--initial", "--store", "w", "--format", "json"]);
    let mut watch = Program::start(command.stdout(Stdio::piped()));
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut next = || {
        let line: Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        Value::from_iter(["key", "value", "deleted", "prefix", "expired"].map(|field| line[field].clone()))
    };
    assert_eq!(next(), json!(["app/a", 1, false, false, false]));
    run("kv put other x").ok();
    run("kv put app/b x --ttl 1ms").ok();
    assert_eq!(
        [next(), next()],
        [json!(["app/b", "x", false, false, false]), json!(["app/b", null, true, false, true])]
    );
    run("kv delete app/a").ok();
    assert_eq!(next(), json!(["app/a", null, true, false, false]));
    assert!(run("kv delete --prefix=").one_error(2).contains("--yes"));
    let deleted = run("kv delete --prefix= --yes --format json").json();
    assert_eq!((next(), &deleted["deleted"]), (json!(["", null, true, true, false]), &json!(1)));
    drop(lines);
    assert_eq!(watch.wait().code(), Some(0), "an idle watch ends when its pipe is closed");

    assert_eq!(run(&format!("kv watch app/ -o {first} -n 1")).ok(), format!("{first}  put  app/a  1\n"));
    assert!(run("kv watch app/a -o -2 -n 1").ok().ends_with("  delete  app/a\n"));
    run("kv watch -o 999999").one_error(8);
    cluster.run(&["log", "trim", "--before", "end", "--yes"]).ok();
    wait_until("the log is trimmed", || (cluster.status("n1").ok()?.first > first).then_some(()));
    assert!(run(&format!("kv watch -o {first} -n 1")).one_error(8).contains("kv watch --initial"));
}

fn limit_refuses_growth(cluster: &Cluster) {
    let usage = run(cluster, "kv limit --format json").json();
    assert_eq!((&usage["keys"], &usage["bytes_max"]), (&json!(3), &json!(256 << 20)));
    assert!(
        run(cluster, &format!("kv limit {}B", usage["bytes"])).ok().contains(&format!("limit   {} B", usage["bytes"]))
    );
    assert!(run(cluster, "kv put new x").one_error(10).contains("quorate kv limit"));
    run(cluster, "kv limit 1MiB").ok();
    run(cluster, "kv put new x").ok();
}

#[cfg(target_os = "linux")]
fn terminal_gets_escaped_values_and_a_prompt(cluster: &Cluster) {
    if !crate::harness::terminal::Session::is_available() {
        return;
    }
    run_with_input(cluster, "kv put tty/a -", "one\x1b[2J\ntwo\n").ok();
    let mut session = crate::harness::terminal::Session::start(cluster);
    session.send("\"$PROGRAM\" kv get tty/a\n");
    session.expect("one\\u{1b}[2J\r\ntwo\r\nexit=0;");
    for (answer, prompt, code) in [("n\n", "exit=10;", 0), ("y\n", "exit=0;", 8)] {
        session.send("\"$PROGRAM\" kv delete --prefix tty/ --format json\n");
        session.expect("that is now 1 key. Continue?");
        session.send(answer);
        session.expect(prompt);
        assert_eq!(run(cluster, "kv get tty/a").code, code);
    }
}
