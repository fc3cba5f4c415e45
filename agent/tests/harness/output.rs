//! The result of one CLI invocation: its stdout, stderr, exit code and duration.

use super::program::Program;
use std::io::Write;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

pub(crate) struct CommandOutput {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
    pub(crate) took: Duration,
}

impl CommandOutput {
    /// Runs `command` to completion with empty stdin.
    #[track_caller]
    pub(crate) fn run(command: &mut Command) -> Self {
        Self::run_with_input(command, &[])
    }

    /// Runs `command` to completion with `input` on stdin.
    #[track_caller]
    pub(crate) fn run_with_input(command: &mut Command, input: &[u8]) -> Self {
        let started = Instant::now();
        let mut program = Program::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()));
        let (mut stdin, input) = (program.stdin.take().unwrap(), input.to_vec());
        // Ignore write errors, because a command that fails early does not read its input.
        thread::spawn(move || drop(stdin.write_all(&input)));
        let output = program.wait_with_output();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let code = output.status.code().unwrap_or(-1);
        Self { code, out: text(output.stdout), err: text(output.stderr), took: started.elapsed() }
    }

    /// Asserts that the command succeeded, and returns its stdout.
    #[track_caller]
    pub(crate) fn ok(&self) -> &str {
        assert_eq!(self.code, 0, "stdout: {}\nstderr: {}", self.out, self.err);
        &self.out
    }

    /// Asserts that the command exited with `code` and printed one line to stderr, in the form
    /// `error: what (why); what to do`. Returns that line.
    #[track_caller]
    pub(crate) fn one_error(&self, code: i32) -> &str {
        assert_eq!(self.code, code, "stdout: {}\nstderr: {}", self.out, self.err);
        let errors: Vec<_> = self.err.lines().collect();
        assert_eq!(errors.len(), 1, "one line: {}", self.err);
        assert!(errors[0].starts_with("error: ") && errors[0].contains("; "), "{}", self.err);
        errors[0]
    }

    /// Asserts that the command succeeded with one line of output, and parses that line as JSON.
    #[track_caller]
    pub(crate) fn json(&self) -> serde_json::Value {
        let text = self.ok();
        assert_eq!(text.lines().count(), 1, "{text}");
        serde_json::from_str(text).unwrap()
    }

    /// Asserts that the command exited with `code`, and returns the JSON `error` object from stderr.
    #[track_caller]
    pub(crate) fn json_error(&self, code: i32) -> serde_json::Value {
        assert_eq!(self.code, code, "stdout: {}\nstderr: {}", self.out, self.err);
        let value: serde_json::Value = serde_json::from_str(&self.err).unwrap();
        assert_eq!(value["v"], 1);
        value["error"].clone()
    }
}
