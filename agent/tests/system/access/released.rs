//! Tests that the certificates of the latest release have the same rights under the current agent as under its own.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::own::released_program;
use std::path::Path;
use std::process::Command;

const ROLES: [&str; 3] = ["read", "append", "admin"];
/// Commands whose exit code does not change when they are repeated.
const COMMANDS: [&str; 26] = [
    "members",
    "tail",
    "append value",
    "tags",
    "tags --set a=b",
    "autopilot state",
    "autopilot config --set replace_after=2h",
    "transfer",
    "forget absent",
    "drain absent",
    "remove absent",
    "promote absent",
    "stream list",
    "stream keep default --age 9d",
    "append value --stream red/a --id once",
    "tail --stream red/a",
    "consumer list",
    "consume reader -o start --until-end",
    "event deploy",
    "facts",
    "facts set a b",
    "services",
    "log keep",
    "log keep --age 9d",
    "log trim --before 0 --yes",
    "export -",
];

/// Returns `command` with `program` instead of the current one.
fn with_program(program: &Path, command: &Command) -> Command {
    let mut released = Command::new(program);
    released.args(command.get_args()).env_clear();
    released.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    released
}

#[test]
#[ignore = "needs QUORATE_OLD_BINARY"]
fn released_certificates_keep_exactly_their_rights() {
    let program = &released_program().expect("name the latest release in QUORATE_OLD_BINARY, or run .ci/renewal");
    let mut cluster = Cluster::new();
    let pki = cluster.path("released");
    let issue = |line: &str| {
        let mut command = cluster.command(&["certs"]);
        command.args(line.split(' ')).arg("--out").arg(&pki);
        command
    };
    let clients = ROLES.map(|role| format!("issue client {role} --role {role}"));
    for line in ["init", "issue agent n1"].into_iter().chain(clients.iter().map(String::as_str)) {
        CommandOutput::run(&mut with_program(program, &issue(line))).ok();
    }
    CommandOutput::run(&mut issue("issue client red/app --role append")).ok();

    let run = |cluster: &Cluster, name: &str, line: &str| {
        let args: Vec<_> = line.split(' ').chain(["--timeout", "60s"]).collect();
        cluster.command_via("n1", &pki.join(name), &args)
    };
    let exit_codes = |cluster: &Cluster| {
        let code = |name, line| CommandOutput::run(&mut with_program(program, &run(cluster, name, line))).code;
        wait_until("the agent leads", || (code("admin", "append first") == 0).then_some(()));
        COMMANDS.map(|line| (line, ["read", "append", "admin", "n1"].map(|name| code(name, line))))
    };
    let mut agent = cluster.command(&["agent", "--bootstrap", "--bind", "127.0.0.1:0", "--certs"]);
    agent.arg(pki.join("n1")).arg("--data").arg(cluster.data("n1"));
    cluster.spawn("n1", with_program(program, &agent)).unwrap();
    let before = exit_codes(&cluster);
    // A released agent must not take a team's member for a client with the same role.
    CommandOutput::run(&mut run(&cluster, "red/app", "append value --stream blue/a")).one_error(4);
    cluster.stop("n1");

    // The table is in use, and has grants for teams that are called like the clients.
    cluster.spawn("n1", agent).unwrap();
    for line in ["grant read write --stream default", "grant append read --stream red/", "revoke other"] {
        wait_until(line, || (CommandOutput::run(&mut run(&cluster, "admin", line)).code == 0).then_some(()));
    }
    CommandOutput::run(&mut run(&cluster, "red/app", "members")).ok();
    assert_eq!(exit_codes(&cluster), before, "{}", program.display());
    let count = |code| before.iter().flat_map(|(_, codes)| codes).filter(|it| **it == code).count();
    assert!(count(0) > 0 && count(4) > 0, "{before:?}");
    let known = 4 * COMMANDS.len() - count(2);
    println!("figure: {known} verdicts of {} are unchanged, {} of them refusals", program.display(), count(4));
}
