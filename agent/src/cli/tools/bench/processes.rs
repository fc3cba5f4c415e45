//! Worker processes that generate load concurrently. Each runs this executable and reads its job from stdin.
//!
//! Only processes started here are ever killed. A worker exits by itself when its stdin closes.

use crate::cli::find;
use crate::cli::output::{CliError, Exit};
use crate::cli::tools::launcher::command::isolated;
use quorate_certs::Identity;
use quorate_cli::load::generator::{Job, LoadGenerator};
use quorate_cli::load::run::{Measurements, Window};
use quorate_protocol::limits::printable;
use serde::{Deserialize, Serialize};
use std::process::Stdio;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines, Stdin};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

/// A message from a worker: `Ready` and then `Done`, or `Failed`.
#[derive(Debug, Serialize, Deserialize)]
enum WorkerMessage {
    Ready,
    Done(Vec<Measurements>),
    Failed { exit: Exit, message: String, hint: String },
}

/// A running worker process.
struct Worker {
    child: Child,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
}

/// The worker processes of one run.
pub(super) struct Workers(Vec<Worker>);

impl Workers {
    /// Starts a process for each job, and waits until all are connected.
    pub(super) async fn start(jobs: &[Job]) -> Result<Self, CliError> {
        let mut workers = Vec::with_capacity(jobs.len());
        for job in jobs {
            workers.push(Worker::start(job).await?);
        }
        for worker in &mut workers {
            match worker.receive().await? {
                WorkerMessage::Ready => {}
                _ => return Err(unexpected_message()),
            }
        }
        Ok(Self(workers))
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.0.iter().filter_map(|worker| worker.child.id()).collect()
    }

    /// Sends the start signal to every worker.
    pub(super) async fn go(&mut self) -> Result<(), CliError> {
        for worker in &mut self.0 {
            worker.stdin.write_all(b"go\n").await.map_err(|e| failed(&e))?;
        }
        Ok(())
    }

    /// Waits for the workers and returns their measurements of each log, in job order.
    pub(super) async fn finish(self) -> Result<Vec<Vec<Measurements>>, CliError> {
        let mut all = Vec::with_capacity(self.0.len());
        for mut worker in self.0 {
            match worker.receive().await? {
                WorkerMessage::Done(measured) => all.push(measured),
                _ => return Err(unexpected_message()),
            }
            drop(worker.stdin);
            worker.child.wait().await.map_err(|e| failed(&e))?;
        }
        Ok(all)
    }
}

impl Worker {
    async fn start(job: &Job) -> Result<Self, CliError> {
        let program = std::env::current_exe().map_err(|e| failed(&e))?;
        let mut command = Command::from(isolated(program));
        command.args(["bench", "--worker"]).kill_on_drop(true);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|e| failed(&e))?;
        let (Some(mut stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(failed(&"its stdin or stdout is not available"));
        };
        let mut line = serde_json::to_string(job).map_err(|e| failed(&e))?;
        line.push('\n');
        stdin.write_all(line.as_bytes()).await.map_err(|e| failed(&e))?;
        Ok(Self { child, stdin, stdout: BufReader::new(stdout).lines() })
    }

    /// Reads the worker's next message. A `Failed` message is returned as an error.
    async fn receive(&mut self) -> Result<WorkerMessage, CliError> {
        let line = self.stdout.next_line().await.map_err(|e| failed(&e))?;
        let line = line.ok_or_else(|| failed(&"it ended early"))?;
        match serde_json::from_str(&line).map_err(|e| failed(&e))? {
            WorkerMessage::Failed { exit, message, hint } => Err(CliError::new(exit, message, hint)),
            word => Ok(word),
        }
    }
}

fn failed(why: &dyn std::fmt::Display) -> CliError {
    let why = printable(&why.to_string());
    CliError::system(
        "a load-generating process failed",
        &why,
        "check the limits of this process, or use fewer --processes",
    )
}

fn unexpected_message() -> CliError {
    failed(&"it sent unexpected output")
}

/// Entry point of a worker process (`--worker`).
pub(super) async fn worker_main() -> Result<(), CliError> {
    let result = run_job().await;
    if let Err(CliError { exit, message, hint, .. }) = &result {
        send(&WorkerMessage::Failed { exit: *exit, message: message.clone(), hint: hint.clone() }).await?;
    }
    result
}

async fn run_job() -> Result<(), CliError> {
    let mut stdin = BufReader::new(tokio::io::stdin()).lines();
    let job: Job = serde_json::from_str(&read_command(&mut stdin).await?).map_err(|e| failed(&e))?;
    let identity = Arc::new(Identity::load(&job.certs).map_err(|e| find::identity_error(&e))?);
    let (warm_up, duration) = (job.warm_up, job.duration);
    let generator = LoadGenerator::connect(job, &identity).await?;
    send(&WorkerMessage::Ready).await?;
    read_command(&mut stdin).await?;
    let load = generator.run(Window::after(warm_up, duration));
    tokio::select! {
        measured = load => send(&WorkerMessage::Done(measured?)).await,
        // The parent closed stdin, so it no longer waits for the result.
        _ = read_command(&mut stdin) => Ok(()),
    }
}

async fn read_command(stdin: &mut Lines<BufReader<Stdin>>) -> Result<String, CliError> {
    match stdin.next_line().await.map_err(|e| failed(&e))? {
        Some(line) => Ok(line),
        None => Err(failed(&"its orders ended")),
    }
}

async fn send(message: &WorkerMessage) -> Result<(), CliError> {
    let mut line = serde_json::to_string(message).map_err(|e| failed(&e))?;
    line.push('\n');
    let mut out = tokio::io::stdout();
    out.write_all(line.as_bytes()).await.map_err(|e| failed(&e))?;
    out.flush().await.map_err(|e| failed(&e))
}
