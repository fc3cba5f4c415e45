//! The explanations of the codes in the errors of commands and of the HTTP API.

use crate::cli::output::Exit;

/// The explanation of one code.
pub(super) struct ErrorCode {
    pub(super) code: &'static str,
    /// `None` if only the HTTP API reports this code.
    pub(super) exit: Option<Exit>,
    pub(super) title: &'static str,
    advice: &'static str,
}

impl ErrorCode {
    pub(super) fn of(text: &str) -> Option<Self> {
        let code = text.trim().to_ascii_lowercase().replace('-', "_");
        Self::all().find(|known| known.code == code)
    }

    pub(super) fn all() -> impl Iterator<Item = Self> {
        ROWS.iter().map(|&(code, exit, title, advice)| Self { code, exit, title, advice })
    }

    pub(super) fn page(&self) -> String {
        let origin = self.exit.map_or("HTTP".into(), |exit| format!("exit code {}", exit as u8));
        format!("{}  {}  ({origin})\n\nWhat to do\n  {}", self.code, self.title, self.advice.replace(". ", ".\n  "))
    }
}

/// The fields of each [`ErrorCode`].
#[rustfmt::skip]
const ROWS: &[(&str, Option<Exit>, &str, &str)] = &[
    ("error", Some(Exit::Error), "a failure without a more specific code",
        "Follow the hint of the error. `quorate doctor` looks for problems of the cluster."),
    ("database", Some(Exit::Error), "a view cannot use its database",
        "Check --url, the password and the SQL of the mapping, and start the view again."),
    ("record_rejected", Some(Exit::Error), "a statement of a view failed for a record",
        "Correct the statement or the table, and start the view again. Earlier log entries are committed."),
    ("usage", Some(Exit::Usage), "the command line or the request is invalid",
        "Correct it as the message says. Each command lists its arguments with --help."),
    ("unreachable", Some(Exit::Unreachable), "no agent responds",
        "Check the address, that the agent runs, and that firewalls pass UDP to its port."),
    ("not_authorised", Some(Exit::NotAuthorised), "the certificate or token was rejected, or lacks permission",
        "Check its expiry, role and team, and the clock. `quorate access list` shows grants and revocations."),
    ("conflict", Some(Exit::Conflict), "a concurrent change, a failed condition or a reused idempotency key",
        "Read the current state, and decide again."),
    ("lock_lost", Some(Exit::Conflict), "a lock expired or was taken from its holder",
        "Check how far the work got before you repeat it. `quorate locks` shows the current holder."),
    ("no_quorum", Some(Exit::NoQuorum), "there is no leader or no majority of voters, or the agent is busy",
        "The request was not applied, so a retry is safe. If the error persists, run `quorate doctor`."),
    ("no_space", Some(Exit::NoQuorum), "disks are too full to accept the write",
        "Free disk space, or delete old records with `quorate log trim`. A retry is then safe."),
    ("unknown", Some(Exit::Unknown), "the write may or may not have been applied",
        "If it had an idempotency key (--id), repeat it with the same key. \
         Otherwise wait as long as its --timeout, and check the result before you repeat it. \
         `quorate tail --read linear -o -100` shows the last records."),
    ("not_found", Some(Exit::NotFound), "a name, key or offset does not exist, or was trimmed",
        "Check the spelling, --topic and --store. A team needs a grant to see what belongs to others."),
    ("unhealthy", Some(Exit::Unhealthy), "a check found a problem, or a query got too few responses",
        "Read the output of the command. `quorate doctor` names causes and remedies."),
    ("refused", Some(Exit::Refused), "the request would endanger the cluster or its data",
        "Resolve the reason that the message gives, and repeat the request."),
    ("corrupt", Some(Exit::Corrupt), "data is damaged or incomplete",
        "For a data directory, run `quorate doctor --data DIR`. For a backup, use another copy."),
    ("in_use", Some(Exit::InUse), "another process uses the data directory",
        "Stop that process, or give another directory with --data."),
    ("bad_config", Some(Exit::Config), "the configuration is invalid",
        "Correct the flag, variable or file that the message names. Restarting alone does not help."),
    ("wait_timeout", Some(Exit::WaitTimeout), "a wait timed out",
        "Wait longer with --timeout. `quorate status` shows what is missing."),
    ("interrupted", Some(Exit::Interrupted), "a signal, such as Ctrl-C, stopped the command",
        "If the command writes, check how far it got before you repeat it."),
    ("busy", None, "the agent or this client has reached a limit",
        "Retry after the time in Retry-After, or at another agent."),
    ("fenced", None, "the fencing token is no longer valid",
        "Stop the work that it protects, and acquire the lock or the consumer again."),
    ("trimmed", None, "the requested records were deleted",
        "Start again without the cursor. The field `first` has the first available offset. With the field \
         `discard_state`, you may have missed deleted keys: discard your state, and read from the start."),
    ("other_log", None, "the cursor belongs to another log, as after a restore",
        "Start again without the cursor."),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_documented_error_code_is_explained() {
        let read = |name| std::fs::read_to_string(format!("{}/../docs/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let manual = read("cli.md");
        let section = manual.split_once("## Exit codes").unwrap().1.split("\n#").next().unwrap();
        for row in section.lines().filter(|line| line.starts_with('|')) {
            let cells: Vec<&str> = row.split('|').collect();
            for code in cells[2].split('`').skip(1).step_by(2) {
                let exit = ErrorCode::of(code).and_then(|known| known.exit).expect(code);
                assert_eq!((exit as u8).to_string(), cells[1].trim_matches([' ', '*']), "{code}");
            }
        }
        let api: serde_json::Value = serde_json::from_str(&read("openapi.json")).unwrap();
        for code in api["components"]["schemas"]["ProblemCode"]["enum"].as_array().unwrap() {
            assert!(ErrorCode::of(code.as_str().unwrap()).is_some(), "{code}");
        }
    }
}
