//! The arguments of `quorate recover`, and the operator's confirmation.

use crate::cli::output::{CliError, Exit, Ui};
use clap::Args;
use quorate_protocol::limits::printable;
use std::io::{self, BufRead, IsTerminal};
use std::path::PathBuf;

/// Maximum length of the operator's answer, in bytes.
const ANSWER_BYTES_MAX: u64 = 256;

/// Arguments of `quorate recover`.
#[derive(Debug, Args)]
#[command(
    after_help = "First run it on every surviving disk without confirming: it only shows what the disk holds. Choose the disk with the
highest position (first the term, then the entry). Run it there again, and confirm with the log id. Never recover two
disks of one log: that would create two separate logs.
If the cluster has topics, run it with --rejoin on each other surviving disk afterwards."
)]
pub(crate) struct RecoverArgs {
    /// The data directory of a stopped agent
    #[arg(long, env = "QUORATE_DATA", value_name = "DIR")]
    pub(super) data: PathBuf,
    /// The id of the old log, to confirm without a prompt
    #[arg(long, env = "QUORATE_CONFIRM", value_name = "LOG-ID")]
    confirm: Option<String>,
    /// Recover this shard instead of the main log
    #[arg(long, value_name = "N", value_parser = crate::cli::target::parse_shard, group = "mode")]
    pub(super) shard: Option<u32>,
    /// Recover every shard that has a replica on this disk. Confirm with the id of the main log
    #[arg(long, group = "mode")]
    pub(super) all_shards: bool,
    /// A copy of another agent's file `catalog`, which is used if it is newer than this disk's list of topics
    #[arg(long, value_name = "FILE", group = "mode")]
    pub(super) catalog: Option<PathBuf>,
    /// Set this disk's main log aside and keep its shards, so that the agent joins the recovered or restored log
    #[arg(long, value_name = "NEW-LOG-ID", value_parser = parse_log_id, group = "mode")]
    pub(super) rejoin: Option<[u8; 16]>,
}

fn parse_log_id(text: &str) -> Result<[u8; 16], &'static str> {
    let mut log_id = [0; 16];
    let parsed = hex::decode_to_slice(text, &mut log_id);
    parsed.map(|()| log_id).map_err(|_| "give the 32 digits of the new log, as `recover` or `restore` printed them")
}

/// Requires the operator to enter the old log's id, which shows that they know which log is being replaced.
pub(super) fn confirm(args: &RecoverArgs, old: &str, ui: &Ui) -> Result<(), CliError> {
    let answer = match &args.confirm {
        Some(answer) => answer.clone(),
        None => {
            if io::stdin().is_terminal() {
                let log = if args.all_shards { "main" } else { "old" };
                ui.note(&format!("\nnothing has been changed yet; to end the old log and continue with this disk, type the id of the {log} log:"));
            }
            let mut line = String::new();
            let mut stdin = io::Read::take(io::stdin().lock(), ANSWER_BYTES_MAX);
            stdin.read_line(&mut line).map_err(|e| CliError::system("cannot read the answer", &e, "use --confirm"))?;
            line
        }
    };
    let refused = |what: String| Err(CliError::new(Exit::Refused, what, format!("to continue, answer with {old}")));
    match answer.trim() {
        answer if answer == old => Ok(()),
        "" => refused("nothing was changed (no log id was typed)".into()),
        other => refused(format!("nothing was changed ({} is not the id of this log)", printable(other))),
    }
}
