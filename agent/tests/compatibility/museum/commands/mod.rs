//! Checks that the command line stays compatible with the latest release: JSON output, exit codes and flags.
//!
//! The script `make-commands` writes the fixtures by running these tests with that release's binary.

mod compaction;
mod flags;
mod leases;
mod names;
mod provisioning;
mod records;
mod stores;

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::museum::programs::{Program, current_build, released};
use crate::museum::shape::{lines, shape_changes};
use crate::museum::silent::UnresponsiveAddr;
use quorate_certs::Role;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};

/// A command with its exit code and output.
struct CommandResult {
    /// The command line, with `DIR` as a placeholder for the test's temporary directory.
    command_line: String,
    code: i32,
    /// The lines of stdout, parsed as JSON.
    out: Vec<Value>,
    /// The contents of stderr, if they are JSON.
    err: Option<Value>,
}

impl CommandResult {
    fn as_json(&self) -> Value {
        json!({"typed": self.command_line, "code": self.code, "out": self.out, "err": self.err})
    }

    fn of_json(value: &Value) -> Self {
        let err = Some(value["err"].clone()).filter(|err| !err.is_null());
        Self {
            command_line: value["typed"].as_str().unwrap().to_owned(),
            code: i32::try_from(value["code"].as_i64().unwrap()).unwrap(),
            out: value["out"].as_array().unwrap().clone(),
            err,
        }
    }
}

/// Runs commands in sequence and records their results.
struct CommandRecorder<'a> {
    program: &'a Program,
    dir: PathBuf,
    results: Vec<CommandResult>,
}

impl CommandRecorder<'_> {
    /// Runs a command that must exit with `code`. Retries while the cluster is still busy with the previous command or
    /// has not yet seen its effect.
    #[track_caller]
    fn run(&mut self, code: i32, args: &str, more: &[&str]) {
        self.run_with_input(code, args, more, b"");
    }

    #[track_caller]
    fn run_with_input(&mut self, code: i32, args: &str, more: &[&str], input: &[u8]) {
        let dir = self.dir.to_str().unwrap().to_owned();
        let typed: Vec<String> = args.split(' ').map(|word| word.replace("DIR", &dir)).collect();
        let mut all: Vec<&str> = typed.iter().map(String::as_str).collect();
        all.extend_from_slice(more);
        all.extend(["--format", "json"]);
        let mut before = code;
        let output = wait_until(&format!("`{args}` ends with {code}"), || {
            // A loaded test machine may exceed the default timeout.
            let output =
                CommandOutput::run_with_input(self.program.bare_command(&all).env("QUORATE_TIMEOUT", "60s"), input);
            let may_change = [0, 3, 6, 7, 9, 10, 124].contains(&output.code);
            assert!(
                output.code == code || may_change,
                "`{args}` ended with {}, not {code}: {}{}",
                output.code,
                output.out,
                output.err
            );
            if output.code != before {
                println!("`{args}` ends with {}: {}", output.code, output.err);
                before = output.code;
            }
            (output.code == code).then_some(output)
        });
        let err = serde_json::from_str(&output.err).ok();
        self.results.push(CommandResult { command_line: args.to_owned(), code, out: lines(&output.out), err });
    }
}

/// Runs every command that does not start its own cluster at least once, and provokes each common exit code.
fn common_commands(cluster: &mut Cluster, program: &Program) -> Vec<CommandResult> {
    let dir = cluster.path("typed");
    fs::create_dir(&dir).unwrap();
    let mut recorder = CommandRecorder { program, dir, results: Vec::new() };

    recorder.run(0, "certs init --out DIR/pki", &[]);
    recorder.run(0, "certs issue agent a --out DIR/pki", &[]);
    recorder.run(0, "certs issue client app --role append --out DIR/pki", &[]);
    recorder.run(0, "certs inspect DIR/pki/a", &[]);
    recorder.run(0, "certs verify DIR/pki/a", &[]);
    recorder.run(0, "certs verify DIR/pki", &[]);
    recorder.run(9, "certs verify DIR", &[]);
    recorder.run(10, "certs issue agent a --out DIR/pki", &[]);
    recorder.run(0, "explain", &[]);
    recorder.run(0, "explain E0130", &[]);
    recorder.run(8, "explain E9999", &[]);
    recorder.run(2, "members --nonsense", &[]);
    let silent = UnresponsiveAddr::new();
    recorder.run(3, "status --timeout 200ms --certs DIR/pki/app", &["--addr", &silent.addr()]);
    recorder.run(78, "agent --config DIR/none.toml", &[]);

    program.bootstrap(cluster, &["n1", "n2", "n3", "n4"]);
    program.start(cluster, "n5", "127.0.0.1:0", &["--join", &cluster.addr("n1").to_string()]).unwrap();
    cluster.wait_group(5, 0);
    for name in ["n1", "n2"] {
        cluster.wait_status(name, "that all is well", |status| status.healthy);
    }
    let [n1, n2] = ["n1", "n2"].map(|name| cluster.addr(name).to_string());
    let certs = cluster.client_certs("admin", Role::Admin);
    let at =
        |addr: &str| ["--addr".to_owned(), addr.to_owned(), "--certs".to_owned(), certs.to_str().unwrap().to_owned()];
    let (n1, n2) = (at(&n1), at(&n2));
    let (n1, n2) = (n1.each_ref().map(String::as_str), n2.each_ref().map(String::as_str));

    let record = "append {\"total\":42.5} --stream orders --key alice --type order.created -H a=1 --correlation c-1";
    recorder.run(0, record, &n1);
    recorder.run_with_input(0, "append - --batch 2", &n1, b"one\ntwo\n\xff\n");
    recorder.run(0, "tail", &n1);
    recorder.run(0, "tail -o 1 -n 1 --read linear", &n2);
    recorder.run(0, "tail -f -n 3", &n2);
    recorder.run(0, "tail --stream orders --key alice -o start", &n2);
    let reader = cluster.client_certs("reader", Role::Read);
    recorder.run(4, "append refused", &["--addr", n1[1], "--certs", reader.to_str().unwrap()]);
    recorder.run(0, "members", &n1);
    recorder.run(0, "members n2 --state alive", &n1);
    recorder.run(8, "members nobody", &n1);
    recorder.run(0, "members --wait voters=5,leader", &n1);
    recorder.run(124, "members --wait voters=7 --timeout 1s", &n1);
    recorder.run(0, "status", &n1);
    recorder.run(0, "status --check", &n2);
    recorder.run(0, "tags", &n1);
    recorder.run(0, "tags n2 --set rack=r2 --set room=7", &n1);
    recorder.run(0, "tags n2 --delete room", &n1);
    recorder.run(8, "tags nobody", &n1);
    recorder.run(0, "autopilot config --set replace_after=5m", &n1);
    recorder.run(0, "autopilot state", &n1);
    recorder.run(0, "autopilot explain n4", &n1);
    recorder.run(0, "transfer n2", &n1);
    recorder.run(8, "transfer nobody", &n1);
    recorder.run(0, "drain n3", &n1);
    recorder.run(0, "drain --undo n3", &n1);
    recorder.run(10, "demote n4", &n1);
    recorder.run(0, "demote n4 --allow-even", &n1);
    recorder.run(0, "promote n4", &n1);
    recorder.run(0, "promote n4 --undo", &n1);
    recorder.run(0, "remove n4", &n1);
    recorder.run(8, "remove nobody", &n1);
    recorder.run(10, "forget n2", &n1);
    cluster.kill("n5");
    cluster.wait_member("n1", "n5 as failed", |all| all.iter().any(|m| m.name == "n5" && m.state == "failed"));
    recorder.run(9, "status --check", &n1);
    recorder.run(9, "doctor", &n1);
    recorder.run(0, "forget n5", &n1);

    let data = |name: &str| cluster.data(name).to_str().unwrap().to_owned();
    let (n1_data, n2_data) = (data("n1"), data("n2"));
    recorder.run(75, "verify", &["--data", &n1_data]);
    let n3 = at(&cluster.addr("n3").to_string());
    recorder.run(0, "leave", &n3.each_ref().map(String::as_str));
    recorder.run(0, "doctor", &["--data", &n2_data]);
    cluster.stop("n1");
    cluster.wait_status("n2", "no leader", |status| status.leader.is_none());
    recorder.run(6, "append refused --timeout 4s", &n2);
    recorder.run(0, "status", &n2);
    recorder.run(6, "doctor", &n2);
    recorder.run(0, "verify", &["--data", &n1_data]);
    recorder.run(0, "log dump", &["--data", &n1_data]);
    recorder.run(0, "log dump --entries", &["--data", &n1_data]);
    recorder.run(10, "recover", &["--data", &n1_data]);
    let id = recorder.results.last().unwrap().out[0]["old_log_id"].as_str().unwrap().to_owned();
    recorder.run(0, "recover", &["--data", &n1_data, "--confirm", &id]);
    cluster.kill("n2");
    damage(&cluster.data("n2"));
    recorder.run(11, "verify", &["--data", &n2_data]);
    recorder.results
}

/// Flips a bit in the middle of the written data of the first log segment.
fn damage(data: &Path) {
    let segments = fs::read_dir(data.join("log")).unwrap().map(|file| file.unwrap().path());
    let segment = segments.filter(|file| file.extension().is_some_and(|end| end == "wal")).min().unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.iter().rposition(|byte| *byte != 0).unwrap() / 2;
    bytes[at] ^= 1;
    fs::write(segment, bytes).unwrap();
}

/// Runs the commands that start their own cluster.
fn long_running_commands(cluster: &mut Cluster, program: &Program) -> Vec<CommandResult> {
    let mut recorder = CommandRecorder { program, dir: cluster.path("."), results: Vec::new() };
    let short = "--duration 200ms --warm-up 50ms --floor 20ms --in-flight 4 --verify";
    recorder.run(0, &format!("bench --nodes 1 {short}"), &[]);
    recorder.run(0, "demo --records 100", &[]);
    recorder.run(0, "torture --seed 5 --minutes 0.1", &[]);
    recorder.results
}

pub(crate) fn fixture_path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compatibility/museum/commands/recorded").join(file)
}

/// Returns the path to which the script `make-commands` wants the fixture `file` written, or `None` in a normal test run.
pub(crate) fn recording_path(file: &str) -> Option<PathBuf> {
    std::env::var_os("QUORATE_MUSEUM_OUT").map(|dir| Path::new(&dir).join(file))
}

fn recorded_results(file: &str) -> Vec<CommandResult> {
    lines(&fs::read_to_string(fixture_path(file)).unwrap()).iter().map(CommandResult::of_json).collect()
}

/// The path of the object in the JSON report of `torture` whose keys are the names of injected faults. Those keys
/// depend on timing, so they are not compared.
const FAULT_COUNTS_PATH: &str = ".blows.";

type Scenario = fn(&mut Cluster, &Program) -> Vec<CommandResult>;

/// Runs `scenario` with the current build and compares its output with the fixture `file`, or records that fixture.
#[track_caller]
fn assert_compatible(file: &str, scenario: Scenario) {
    let mut cluster = Cluster::new();
    if let Some(path) = recording_path(file) {
        let program = released(&cluster).unwrap();
        let recorded = scenario(&mut cluster, &program);
        let text: String = recorded.iter().map(|recorded| format!("{}\n", recorded.as_json())).collect();
        let text = text.replace(cluster.path("").to_str().unwrap(), "DIR/");
        return fs::write(path, text).unwrap();
    }
    let program = current_build(&cluster);
    let mismatches = differences(&recorded_results(file), &scenario(&mut cluster, &program));
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

/// Returns the keys, types and error codes of `expected` that `current` lacks.
#[track_caller]
fn differences(expected: &[CommandResult], current: &[CommandResult]) -> Vec<String> {
    assert_eq!(current.len(), expected.len(), "the commands that are typed are those that were typed");
    let mut mismatches = Vec::new();
    for (current, expected) in current.iter().zip(expected) {
        assert_eq!((&current.command_line, current.code), (&expected.command_line, expected.code));
        let out =
            shape_changes(&expected.out, &current.out).into_iter().filter(|what| !what.starts_with(FAULT_COUNTS_PATH));
        let err = shape_changes(expected.err.as_slice(), current.err.as_slice());
        mismatches.extend(out.chain(err).map(|what| format!("{}: {what}", current.command_line)));
        let error_code = |result: &CommandResult| {
            // A warning on stderr has no `error` key. It is ignored here, because the current build may print warnings
            // that a release did not.
            let error = result.err.as_ref().and_then(|err| err.get("error"));
            error.map(|error| [&error["code"], &error["outcome"]].map(Value::clone))
        };
        if error_code(current) != error_code(expected) {
            mismatches.push(format!(
                "{}: {:?} was {:?}",
                current.command_line,
                error_code(current),
                error_code(expected)
            ));
        }
    }
    mismatches
}

#[test]
fn operator_commands_keep_their_json_and_exit_codes() {
    assert_compatible("operations.ndjson", common_commands);
}

#[test]
fn bench_demo_and_torture_keep_their_json_and_exit_codes() {
    assert_compatible("long.ndjson", long_running_commands);
}

#[test]
fn commands_for_records_keep_their_json_and_exit_codes() {
    assert_compatible("records.ndjson", records::commands);
}

#[test]
fn commands_for_stores_keep_their_json_and_exit_codes() {
    assert_compatible("stores.ndjson", stores::commands);
}

#[test]
fn commands_for_leases_keep_their_json_and_exit_codes() {
    assert_compatible("leases.ndjson", leases::commands);
}

#[test]
fn commands_for_names_keep_their_json_and_exit_codes() {
    assert_compatible("names.ndjson", names::commands);
}

#[test]
fn commands_for_compaction_keep_their_json_and_exit_codes() {
    assert_compatible("compaction.ndjson", compaction::commands);
}

#[test]
fn commands_for_provisioning_keep_their_json_and_exit_codes() {
    assert_compatible("provisioning.ndjson", provisioning::commands);
}

/// Every released command has a recorded output fixture.
#[test]
fn every_released_command_has_output_fixture() {
    let files = fs::read_dir(fixture_path("")).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    let outputs = files.filter(|file| file.ends_with(".ndjson"));
    let typed: Vec<CommandResult> = outputs.flat_map(|file| recorded_results(&file)).collect();
    let flags = fs::read_to_string(fixture_path("flags.txt")).unwrap();
    let commands: Vec<&str> = flags.lines().filter_map(|line| line.strip_prefix("quorate ")).collect();
    let begins = |text: &str, name: &str| format!("{text} ").starts_with(&format!("{name} "));
    let is_group = |name: &str| commands.iter().any(|other| *other != name && begins(other, name));
    let has_fixture = |name: &str| typed.iter().any(|result| begins(&result.command_line, name));
    let missing: Vec<_> = commands.iter().filter(|name| !is_group(name) && !has_fixture(name)).collect();
    assert!(commands.len() > 30 && missing.is_empty(), "{missing:?} of {commands:?}");
}
