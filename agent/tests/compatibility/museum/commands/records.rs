//! The commands for records, consumers, backups, retention, events and facts.

use super::{CommandRecorder, CommandResult};
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program;
use crate::museum::programs::Program;
use crate::museum::shape::lines;
use quorate_certs::Role;
use std::fs;
use std::net::TcpListener;

impl CommandRecorder<'_> {
    /// Records only the exit code of a command that prints no JSON lines.
    #[track_caller]
    pub(super) fn run_text_command(&mut self, args: &str) {
        let typed = args.replace("DIR", self.dir.to_str().unwrap());
        CommandOutput::run(&mut self.program.bare_command(&typed.split(' ').collect::<Vec<_>>())).ok();
        self.results.push(CommandResult { command_line: args.to_owned(), code: 0, out: Vec::new(), err: None });
    }

    /// Records the first output line of a command that runs forever. Calls `provoke` repeatedly until that line
    /// appears.
    #[track_caller]
    pub(super) fn run_until_first_line(&mut self, args: &str, more: &[&str], provoke: impl Fn()) {
        let path = self.dir.join("watched");
        let mut command = self.program.bare_command(&args.split(' ').collect::<Vec<_>>());
        command.args(more).args(["--format", "json", "--timeout", "60s"]).stdout(fs::File::create(&path).unwrap());
        let _running = program::Program::start(&mut command);
        let first = wait_until(&format!("`{args}` prints a line"), || {
            provoke();
            Some(fs::read_to_string(&path).unwrap().split_once('\n')?.0.to_owned())
        });
        self.results.push(CommandResult { command_line: args.to_owned(), code: 0, out: lines(&first), err: None });
    }
}

/// Runs each command at least once, and provokes the exit codes that scripts check.
pub(super) fn commands(cluster: &mut Cluster, program: &Program) -> Vec<CommandResult> {
    let dir = cluster.path("typed");
    fs::create_dir(&dir).unwrap();
    let mut recorder = CommandRecorder { program, dir, results: Vec::new() };
    without_agent(&mut recorder);

    let web = TcpListener::bind("127.0.0.1:0").unwrap();
    let service = format!("web={}", web.local_addr().unwrap());
    let first = ["--bootstrap", "--event-handler", "query:load=echo 1", "--service", &service];
    program.start(cluster, "n1", "127.0.0.1:0", &first).unwrap();
    let addr = cluster.addr("n1").to_string();
    program.start(cluster, "n2", "127.0.0.1:0", &["--join", &addr]).unwrap();
    cluster.wait_group(1, 1);
    let certs = cluster.client_certs("admin", Role::Admin);
    let at = ["--addr", &addr, "--certs", certs.to_str().unwrap()];
    records(&mut recorder, &at);

    let event = || drop(program.run(cluster, "n1", &["event", "deploy", "v42"]));
    recorder.run(0, "event deploy v42 --coalesce", &at);
    recorder.run(0, "event billed 42 --durable", &at);
    recorder.run_until_first_line("watch --type user:deploy", &at, event);
    recorder.run_until_first_line("monitor --level debug", &at, event);
    recorder.run(0, "query load --member n1", &at);
    recorder.run(0, "facts set limit 5", &at);
    recorder.run(0, "facts", &at);
    recorder.run(0, "facts delete limit", &at);
    recorder.run(0, "services --all", &at);
    recorder.run(0, "rtt n2", &at);
    recorder.run(0, "reachability", &at);
    recorder.run(2, "top", &at);
    recorder.results
}

fn without_agent(recorder: &mut CommandRecorder<'_>) {
    recorder.run(0, "certs init --out DIR/pki", &[]);
    recorder.run(0, "certs issue agent a --out DIR/pki", &[]);
    recorder.run(0, "certs renew a --out DIR/pki", &[]);
    recorder.run(0, "certs renew --authority --out DIR/pki", &[]);
    for what in ["completions bash", "man DIR/man", "grafana", "alerts"] {
        recorder.run_text_command(&format!("generate {what}"));
    }
}

/// Runs the commands for idempotency keys, preconditions, consumers, backups and retention.
fn records(recorder: &mut CommandRecorder<'_>, at: &[&str]) {
    recorder.run(0, "append one --id order-1 --stream orders --key alice --type created -H a=1", at);
    recorder.run(0, "append one --id order-1 --stream orders --key alice", at);
    recorder.run(5, "append late --expect-next 0", at);
    recorder.run(5, "append late --stream orders --expect-stream-next 1", at);
    recorder.run_with_input(0, "append - --id feed --stream orders", at, b"two\nthree\n");
    recorder.run_with_input(5, "append - --id feed --stream orders", at, b"two\n");
    recorder.run(0, "tail --type created -H a=1", at);

    recorder.run(8, "consume mailer -n 1", at);
    recorder.run(0, "consume mailer -o start --stream orders -n 1 --hold-back", at);
    recorder.run(0, "consumer list", at);
    recorder.run(0, "consumer show mailer", at);
    recorder.run(8, "consumer show nobody", at);
    recorder.run(0, "consume mailer --until-end --exec", &[&["cat >/dev/null"], at].concat());
    recorder.run(0, "consumer seek mailer start", at);

    recorder.run(0, "backup DIR/full.backup", at);
    recorder.run(0, "export DIR/orders.ndjson --stream orders", at);
    recorder.run(0, "import DIR/orders.ndjson", at);
    recorder.run(0, "backup DIR/more.backup --since DIR/full.backup", at);
    recorder.run(0, "restore DIR/full.backup DIR/more.backup --data DIR/restored", &[]);

    recorder.run(0, "stream keep orders --records 1000 --age 7d --yes", at);
    recorder.run(0, "stream keep orders", at);
    recorder.run(0, "stream list", at);
    recorder.run(0, "log remember --ids 1h", at);
    recorder.run(0, "log keep --records 1000000 --age 30d --bytes 1GiB --yes", at);
    recorder.run(0, "log keep", at);
    recorder.run(0, "log keep --off --yes", at);
    recorder.run(0, "log trim --before 2 --yes", at);
    recorder.run(8, "tail -o 0", at);
    recorder.run(8, "consume mailer -n 1", at);
    recorder.run(0, "consumer drop mailer", at);
}
