//! Makes the calls of rows with one identity, through one agent.

use crate::harness::api::{Api, Reply};
use crate::harness::cluster::wait_until;
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
use crate::harness::program::Program;
use crate::outcomes::row::{Granted, Log, Row, Stage, route, shows};
use crate::outcomes::trial::{VOTERS, leader};
use quorate::access::{Owner, OwnerRole};
use quorate::client::JoinTokenOptions;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) agent: &'static str,
    /// The agent that `leave` is sent to.
    pub(crate) leaver: &'static str,
    /// The value of `~`.
    pub(crate) prefix: &'static str,
    pub(crate) certs: PathBuf,
    pub(crate) token: String,
}

/// The exit code or the HTTP status, and the output.
type Output = (i32, String);

impl Caller {
    /// Runs the setup of `row`, and returns the value of `{granted}`, or for `login` its token.
    pub(crate) fn prepare(&self, cluster: &OwnCluster, row: &Row, log: Log) -> String {
        if row.call == "login" {
            let owner = Owner::new(format!("{}joined", self.prefix), OwnerRole::Read);
            return cluster.token(JoinTokenOptions::client(owner));
        }
        let mut granted = Granted::default();
        for call in row.setup {
            // The leader refuses a new topic while gossip suspects a voter.
            let run = || Some(self.call(cluster, &shows(call, ""), log, &granted.parameters)).filter(|it| it.0 != 10);
            match wait_until("the setup is not refused", run) {
                (0, _) => {}
                (200, reply) => granted.update(&serde_json::from_str(&reply).unwrap()),
                (code, text) => panic!("{call}: {code} {text}"),
            }
        }
        granted.parameters
    }

    /// Runs `row`. Returns false if it is not authorized, and panics after other errors.
    pub(crate) fn run(&self, cluster: &OwnCluster, row: &Row, log: Log, granted: &str) -> bool {
        // The leader refuses to drop a failed agent until it has watched it for some seconds.
        let is_early = |(code, _): &Output| *code == 10 && row.stage == Stage::Departures;
        let call = || Some(self.call(cluster, row, log, granted)).filter(|it| !is_early(it));
        let (mut code, mut text) = wait_until("the departure is not refused", call);
        // A forwarded append without an idempotency key has an unknown outcome if a connection to its leader fails
        // meanwhile, as a handshake on an overloaded machine can. A timeout that is too short for the condition would
        // fail the repetition too.
        if code == 504 && text.contains("it was sent to a leader, which did not answer") {
            (code, text) = self.call(cluster, row, log, granted);
        }
        // On slow disks, a new topic takes longer than the longest timeout of HTTP. Its creation is idempotent, so
        // repetitions give it the 180 s that the command has.
        for _ in 0..2 {
            if code == 504 && row.stage == Stage::NewTopics {
                (code, text) = self.call(cluster, row, log, granted);
            }
        }
        if matches!(code, 4 | 403) {
            return false;
        }
        assert!([0, 200, row.other_exit].contains(&code) && self.is_shown(row, &text), "{code} {text}");
        true
    }

    fn is_shown(&self, row: &Row, text: &str) -> bool {
        text.contains(&row.shows.replace('~', self.prefix))
    }

    fn call(&self, cluster: &OwnCluster, row: &Row, log: Log, granted: &str) -> Output {
        let [call, input] = [row.call, row.input].map(|text| text.replace('~', self.prefix));
        let target = match log {
            Log::Main => None,
            Log::Topic => Some("topic=events"),
            Log::Shard => Some("shard=1"),
        };
        if let Some((method, path)) = route(&call.replace("{granted}", granted)) {
            let separator = if path.contains('?') { '&' } else { '?' };
            let target = target.map(|target| format!("&{target}")).unwrap_or_default();
            return self.request(cluster, row, method, &format!("{path}{separator}timeout=60s{target}"), &input);
        }
        let mut args: Vec<String> = call.split(' ').map(|word| expand(cluster, word, &input)).collect();
        if let Some(target) = target {
            args.insert(args.iter().position(|arg| arg == "--").unwrap_or(args.len()), format!("--{target}"));
        }
        let agent = if call == "leave" { self.leaver } else { self.agent };
        let certs = if call == "login" { cluster.path("joined") } else { self.certs.clone() };
        let mut command = cluster.command_via(agent, &certs, &["--format", "json"]);
        command.args(args).env("QUORATE_TIMEOUT", "180s").envs((call == "login").then_some(("QUORATE_TOKEN", granted)));
        if row.follows {
            return self.follow(row, &mut command);
        }
        let output = CommandOutput::run_with_input(&mut command, input.as_bytes());
        (output.code, output.err + &output.out)
    }

    fn follow(&self, row: &Row, command: &mut Command) -> Output {
        let mut program = Program::start(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
        let mut lines = BufReader::new(program.stdout.take().unwrap()).lines().map(Result::unwrap);
        if let Some(line) = lines.find(|line| self.is_shown(row, line)) {
            return (0, line);
        }
        let output = program.wait_with_output();
        (output.status.code().unwrap_or(-1), String::from_utf8_lossy(&output.stderr).into())
    }

    fn request(&self, cluster: &OwnCluster, row: &Row, method: &str, path: &str, body: &str) -> Output {
        let (api, output) = (Api::at(cluster, self.agent, &self.token), |it: Reply| (it.status.into(), it.text()));
        if !row.follows {
            return output(api.send(method, path, &[], body.as_bytes()));
        }
        let is_last = |text: &String| self.is_shown(row, text) || text.contains("/v1/problems/");
        match api.events(path, &[]) {
            Ok(events) => (200, events.map(|event| event.data.to_string()).find(is_last).unwrap_or_default()),
            Err(reply) => output(*reply),
        }
    }
}

/// Replaces an argument that is a placeholder.
fn expand(cluster: &OwnCluster, word: &str, input: &str) -> String {
    static FILES: AtomicU32 = AtomicU32::new(0);
    match word {
        "{wait}" => "100s".into(),
        "{follower}" => VOTERS[if leader(cluster) == VOTERS[2] { 0 } else { 2 }].into(),
        "{new}" => cluster.path(&format!("file-{}", FILES.fetch_add(1, Ordering::Relaxed))).display().to_string(),
        "{file}" => {
            let path = expand(cluster, "{new}", input);
            std::fs::write(&path, input).unwrap();
            path
        }
        _ => word.into(),
    }
}
