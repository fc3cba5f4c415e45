//! `--spread`: the flag of the commands that follow a log.

use super::switch;
use clap::Args;
use quorate_client::client::Client;

/// The flag that moves a command's reads off the leader.
#[derive(Debug, Args)]
pub struct SpreadArg {
    /// Read from a follower or learner that is caught up, and from the leader only if there is none
    #[arg(long, env = "QUORATE_SPREAD", value_parser = switch())]
    spread: bool,
}

impl SpreadArg {
    pub fn apply(&self, client: Client) -> Client {
        if self.spread { client.spread_reads() } else { client }
    }
}
