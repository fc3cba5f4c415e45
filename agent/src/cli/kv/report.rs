//! The errors and the formatting that the `kv` commands share.

use crate::cli::find;
use crate::cli::output::{CliError, Exit, Outcome, Ui, thousands};
use quorate_client::client::{ClientError, Repeat};

pub(super) fn read_error(error: ClientError) -> CliError {
    find::error(error, false)
}

pub(super) fn write_error(error: ClientError) -> CliError {
    if let ClientError::Invalid { why } = error {
        return input_error(why, "correct it");
    }
    let hint = "before you retry, check with `quorate kv get` or `quorate kv list` whether it was applied";
    find::request_error(error, Repeat::Unsafe(hint))
}

/// Returns the error for input that was rejected before anything was sent.
pub(super) fn input_error(what: impl Into<String>, hint: &str) -> CliError {
    CliError::new(Exit::Error, what, format!("nothing was written; {hint}")).outcome(Outcome::NotApplied)
}

/// Flushes the result of a committed write. If printing fails, the error must not suggest that the write did.
pub(super) fn report_committed(printed: Result<(), CliError>, ui: &Ui) -> Result<(), CliError> {
    match printed.and_then(|()| ui.flush()) {
        Err(error) if error.exit != Exit::Ok => {
            let what = format!("the write was committed, but its result could not be printed: {}", error.message);
            Err(CliError::new(Exit::Unknown, what, "do not repeat it").outcome(Outcome::Unknown))
        }
        result => result,
    }
}

/// Formats a count of keys: `1 key`, `1,000 keys`.
pub(super) fn keys(n: u64) -> String {
    format!("{} key{}", thousands(n), if n == 1 { "" } else { "s" })
}
