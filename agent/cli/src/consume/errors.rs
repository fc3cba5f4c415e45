//! The errors of the commands that use consumers.

use crate::find;
use crate::output::{CliError, Exit};
use quorate_client::client::{ClientError, Code};
use quorate_protocol::limits::Illegal;

pub fn usage_error(error: Illegal) -> CliError {
    CliError::new(Exit::Usage, error.to_string(), "correct it")
}

pub(super) fn interrupted() -> CliError {
    CliError::new(Exit::Interrupted, "interrupted", "run this again to resume with the next record")
}

/// Converts the error of a consumer that reads its records. In a compacted shard, a trim deletes tombstones too.
pub(super) fn read_error(error: ClientError, is_compacted: bool) -> CliError {
    let may_miss_tombstones = is_compacted && matches!(error, ClientError::Trimmed { .. });
    let cli_error = consumer_error(error, false);
    let hint = "they may include tombstones: discard the state that was built from this shard, \
                and use `quorate consumer seek NAME start`";
    if may_miss_tombstones { CliError { hint: hint.into(), ..cli_error } } else { cli_error }
}

/// Converts a consumer error into a CLI error with a hint. `lacks_start` means that no start offset was given for a new
/// consumer.
pub fn consumer_error(error: ClientError, lacks_start: bool) -> CliError {
    let is_new = matches!(&error, ClientError::Failed(failure) if failure.code == Code::NotFound);
    let is_fenced = matches!(&error, ClientError::Fenced { .. });
    let cli_error = find::reader_error(error);
    if is_new && lacks_start {
        CliError { hint: "give a start offset, for example -o start".into(), ..cli_error }
    } else if is_fenced {
        CliError {
            hint: "another program has taken over this consumer and resumes from its offset".into(),
            ..cli_error
        }
    } else {
        cli_error
    }
}
