//! Waits until an agent serves clients, after its drain was undone.

use crate::cli::Global;
use crate::cli::find::{self, AgentTarget};
use crate::cli::output::{CliError, Exit, Ui};
use quorate_client::client::{Client, ConnectOptions, Operated, TagsChange};
use quorate_protocol::limits::printable;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The interval between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for one request. The agent may start while a request to its former process is pending.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that the checks get even if undoing the drain has used up `--timeout`.
const WAIT_MIN: Duration = Duration::from_secs(1);
/// Delay before the progress report, so that a short wait prints none.
const PROGRESS_DELAY: Duration = Duration::from_secs(1);

/// Waits until the agent of `done` serves, and then updates the fault tolerance in `done`.
pub(super) async fn wait(global: &Global, ui: &Ui, done: &mut Operated, deadline: Instant) -> Result<(), CliError> {
    let client = find::client(global, AgentTarget::Any)?.with_timeout(REQUEST_TIMEOUT);
    let name = printable(&done.name);
    let mut reason = "it does not answer".to_owned();
    let mut report_at = Some(Instant::now() + PROGRESS_DELAY);
    let poll = async {
        while let Err(why) = check(&client, &done.name).await {
            reason = why;
            if report_at.take_if(|at| *at <= Instant::now()).is_some() {
                ui.note(&format!("waiting until {name} serves: {reason}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let serves = timeout_at(deadline.max(Instant::now() + WAIT_MIN), poll).await.is_ok();
    // The leader has counted without an agent that was still down. Unlike that count, a status includes drained agents.
    if serves
        && !done.present
        && let Ok(status) = client.status().await
        && status.draining.is_empty()
    {
        done.tolerates = done.tolerates.max(status.tolerates);
    }
    client.close().await;
    if serves {
        return Ok(());
    }
    let what = format!("{name} is not drained, but does not serve ({reason})");
    let next = "check that it runs, with `quorate doctor` on its machine; repeat this command to wait again";
    Err(CliError::new(Exit::WaitTimeout, what, next).allowing_partial())
}

/// Checks that the agent `name` serves, or returns why it does not.
async fn check(client: &Client, name: &str) -> Result<(), String> {
    check_runs(client, name).await?;
    let Some(agent) = pinned_client(client, name).await else { return Err("its address is unknown".into()) };
    let result = match agent.status().await {
        Ok(status) if status.name == name && status.draining.contains(&status.name) => {
            Err("it has not learned that its drain has ended".into())
        }
        // An agent with a full disk cannot catch up, whether it is drained or not. `status` reports that.
        Ok(status) if status.name == name && status.space.full => Ok(()),
        Ok(status) if status.name == name => match agent.barrier().await {
            Ok(_) => Ok(()),
            Err(_) => Err("it has no leader, or has not caught up".into()),
        },
        // Its address may be reachable only within the cluster, so it must suffice that the agent still runs.
        _ => check_runs(client, name).await,
    };
    agent.close().await;
    result
}

/// Checks that the agent `name` answers through the agent of `client`. Gossip lists a dead agent as alive for a while.
async fn check_runs(client: &Client, name: &str) -> Result<(), String> {
    client.tags(Some(name), &TagsChange::default()).await.map(drop).map_err(|_| "it does not answer".into())
}

/// Returns a client that uses only the agent `name`.
async fn pinned_client(client: &Client, name: &str) -> Option<Client> {
    let members = client.members().await.ok()?;
    let member = members.into_iter().filter(|it| it.name == name).max_by_key(|it| it.state == "alive")?;
    Client::new(ConnectOptions::new([member.addr], client.identity()?).timeout(REQUEST_TIMEOUT).pinned()).ok()
}
