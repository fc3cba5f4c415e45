//! Reports the files of the log that were deleted while the agent ran. The disk restores them by itself.

use crate::node::context::Context;
use crate::node::io::Level;
use quorate_raft::Mono;
use std::time::Duration;

/// How long a restored file is reported, so that a monitor sees it.
const REPORTED_FOR: Duration = Duration::from_secs(25);
const ADVICE: &str = "find out what deletes files in the data directory";

/// The last report of the disk about a deleted file.
#[derive(Debug, Default)]
pub(crate) struct LostFiles {
    problem: Option<String>,
    /// The time at which the problem ends, if the file is restored.
    until: Option<Mono>,
}

impl LostFiles {
    /// Handles the name of a restored file, or the reason why a file is not restored.
    pub(crate) fn report(&mut self, cx: &mut Context, now: Mono, result: Result<String, String>) {
        self.until = result.is_ok().then(|| now.after(REPORTED_FOR));
        let text = match result {
            Ok(file) => format!("the file {file} was deleted, and this agent has restored it; {ADVICE}"),
            Err(why) => format!(
                "a file of this agent was deleted, and cannot be restored ({why}); it exists only while this agent runs, so make a backup before a restart"
            ),
        };
        if self.problem.as_ref() != Some(&text) {
            cx.note(Level::Error, text.clone());
        }
        self.problem = Some(text);
    }

    pub(super) fn tick(&mut self, now: Mono) {
        if self.until.take_if(|until| *until <= now).is_some() {
            self.problem = None;
        }
    }

    pub(crate) fn problem(&self) -> Option<&String> {
        self.problem.as_ref()
    }
}
