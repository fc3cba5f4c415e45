//! Explains how to add machines to the cluster that `quorate agent --init` has just created.
//!
//! A token is printed only to a terminal, because any other output may end up in a log.

use super::access::token::addresses;
use quorate_client::client::{Client, ClientError, JoinTokenOptions};
use quorate_protocol::limits::printable;
use quorate_server::server::Agent;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The uses of the token. With the first agent, they make five voters.
const USES: u32 = 4;
/// The interval at which the token is requested until the log has its authority.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The number of such requests after which the agent prints `HINT` instead of a token.
const ATTEMPTS_MAX: usize = 300;
const HINT: &str = "to add two machines, run `quorate token create agent --uses 2` on this one";

/// Prints the command for the next machine once the cluster can create a token. Must be called inside a tokio runtime.
pub(super) fn announce(agent: &Agent, data: PathBuf) {
    let client = std::io::stdout().is_terminal().then(|| agent.client().ok()).flatten();
    let Some(client) = client else { return tracing::info!("{HINT}") };
    tokio::spawn(async move {
        match command(&client, &data).await {
            Ok(command) => {
                let text =
                    format!("\nTo add up to {USES} machines within an hour, run this on each:\n\n    {command}\n\n");
                let _ = std::io::stdout().write_all(text.as_bytes());
            }
            Err(error) => tracing::warn!("no token was created ({}); {HINT}", error.what()),
        }
        client.close().await;
    });
}

async fn command(client: &Client, data: &Path) -> Result<String, ClientError> {
    for _ in 0..ATTEMPTS_MAX {
        if client.authority().await.is_ok_and(|authority| authority.is_some()) {
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    let token = client.create_join_token(JoinTokenOptions::agent().uses(USES)).await?;
    let (data, addresses) = (printable(&data.to_string_lossy()), addresses(client).await);
    let is_plain = data.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte));
    let data = if is_plain { data } else { format!("'{}'", data.replace('\'', r"'\''")) };
    Ok(format!("QUORATE_TOKEN={} quorate agent --data {data} --join {addresses}", token.secret()))
}
