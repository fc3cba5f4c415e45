//! `quorate monitor`: streams an agent's log output at a level chosen by the client.

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{self, CliError, Ui};
use clap::Args;
use quorate_protocol::limits::printable;
use serde::Serialize;

/// Arguments of `quorate monitor`.
#[derive(Debug, Args)]
pub(crate) struct MonitorArgs {
    /// Show lines of this level and more severe levels
    #[arg(long, env = "QUORATE_LEVEL", value_name = "LEVEL", default_value = "info", ignore_case = true, value_parser = ["error", "warn", "info", "debug", "trace"])]
    level: String,
}

#[derive(Serialize)]
struct LineObject<'a> {
    v: u32,
    time: String,
    level: &'a str,
    target: &'a str,
    message: &'a str,
}

/// Prints log lines until stdout is closed or the agent disconnects.
pub(crate) async fn run(global: &Global, args: &MonitorArgs, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, AgentTarget::One)?;
    let failed = |error| find::error(error, false);
    let mut monitor = client.monitor(&args.level).await.map_err(failed)?;
    let stdout_closed = ui.stdout_closed();
    tokio::pin!(stdout_closed);
    let mut missed = 0;
    loop {
        let line = tokio::select! {
            line = monitor.next() => line.map_err(failed)?,
            () = &mut stdout_closed => break,
        };
        if monitor.missed() > missed {
            ui.warn(
                "missed",
                &format!("{} lines were dropped because they arrived too fast", monitor.missed() - missed),
            );
            missed = monitor.missed();
        }
        let (time, level, target) = (output::time(line.time, 6), line.level.as_str(), line.target.as_str());
        if ui.is_json() {
            ui.json(&LineObject { v: 1, time, level, target, message: &line.text })?;
        } else {
            ui.line(&format!("{time} {level:>5} {}: {}", printable(target), printable(&line.text)))?;
        }
        ui.flush()?;
    }
    client.close().await;
    Ok(())
}
