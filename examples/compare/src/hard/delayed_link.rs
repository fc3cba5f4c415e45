//! A network path with a long round trip between the members, which the program `.ci/delayed-link.c` provides.

use crate::process::{self, Process};
use anyhow::{Result, bail};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::ChildStderr;

/// The path exists until this value is dropped.
pub(crate) struct DelayedLink {
    _process: Process,
    _warnings: ChildStderr,
}

impl DelayedLink {
    /// Starts `program`. The path drops the fraction `loss` of the packets in each direction.
    pub(crate) async fn start(program: &Path, round_trip: Duration, loss: f64) -> Result<Self> {
        let mut command = process::command(program);
        command.args([(round_trip / 2).as_micros().to_string(), loss.to_string()]);
        let mut process = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()))?;
        let (stdout, mut stderr) = process.output_pipes()?;
        if BufReader::new(stdout).lines().next_line().await?.is_none() {
            let mut errors = String::new();
            stderr.read_to_string(&mut errors).await?;
            bail!("{} failed: {}", program.display(), errors.trim());
        }
        Ok(Self { _process: process, _warnings: stderr })
    }
}
