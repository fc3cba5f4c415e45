//! Reads the input of the `kv` commands from stdin.

use super::report::input_error;
use crate::cli::output::{self, CliError, Ui};
use std::io::{self, IsTerminal, Read};

/// Returns stdin. If that is a terminal, explains why the command waits.
pub(super) fn stdin(what: &str, ui: &Ui) -> io::Stdin {
    if io::stdin().is_terminal() {
        ui.note(&format!("reading {what} from the terminal; end it with Ctrl-D"));
    }
    io::stdin()
}

/// Reads all of stdin, which contains `what` and may have at most `bytes_max` bytes.
pub(super) fn read_stdin(what: &str, bytes_max: usize, ui: &Ui) -> Result<Vec<u8>, CliError> {
    let mut bytes = Vec::new();
    let read = stdin(what, ui).take(bytes_max as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|error| input_error(format!("cannot read stdin ({error})"), "check where it comes from"))?;
    if bytes.len() > bytes_max {
        let limit = output::bytes(bytes_max as u64);
        return Err(input_error(format!("{what} on stdin has more than {bytes_max} bytes ({limit})"), "split it"));
    }
    Ok(bytes)
}
