//! Confirmation prompts shown before something is replaced or permanently deleted.
//!
//! Scripts are never prompted: if stdin is not a terminal, the command proceeds.

use super::output::{CliError, Exit, Ui};
use quorate_protocol::limits::printable;
use std::io::{self, BufRead, IsTerminal, Read, Write};

/// Maximum length of the operator's answer, in bytes.
const ANSWER_BYTES_MAX: u64 = 256;

/// Prints the description `what` and waits for confirmation, unless `yes` is set or the output format is JSON.
pub(super) fn proceed(what: &str, yes: bool, ui: &Ui) -> Result<(), CliError> {
    deletion(what, yes || ui.is_json(), ui)
}

/// Returns whether [`deletion`] would prompt.
pub(super) fn would_prompt(yes: bool) -> bool {
    !yes && io::stdin().is_terminal()
}

/// Prints the description `what` and waits for confirmation of a deletion, unless `yes` is set. Unlike `proceed`, it
/// also prompts if the output format is JSON.
pub(super) fn deletion(what: &str, yes: bool, ui: &Ui) -> Result<(), CliError> {
    deletion_with_details(&[], what, yes, ui)
}

/// Like [`deletion`], but prints the lines `details` before the question.
pub(super) fn deletion_with_details(details: &[String], what: &str, yes: bool, ui: &Ui) -> Result<(), CliError> {
    if !would_prompt(yes) {
        return Ok(());
    }
    let _ = ui.flush();
    for line in details {
        let _ = writeln!(io::stderr(), "{}", printable(line));
    }
    let _ = writeln!(io::stderr(), "{}. Continue? [y/N]", printable(&ui.with_shard(what)));
    if is_yes(&mut io::stdin().lock())? {
        return Ok(());
    }
    Err(CliError::new(Exit::Refused, "nothing was changed (the answer was no)", "answer y, or use --yes"))
}

fn is_yes(input: &mut impl BufRead) -> Result<bool, CliError> {
    let mut line = String::new();
    let read = input.take(ANSWER_BYTES_MAX).read_line(&mut line);
    read.map_err(|e| CliError::system("cannot read the answer", &e, "use --yes"))?;
    Ok(["y", "yes"].contains(&line.trim().to_lowercase().as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_y_or_yes_confirms_prompt() {
        for (line, yes) in [("y\n", true), ("Yes\r\n", true), ("\n", false), ("", false), ("yesterday\n", false)] {
            assert_eq!(is_yes(&mut line.as_bytes()).unwrap(), yes, "{line:?}");
        }
    }
}
