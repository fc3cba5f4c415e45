//! One row of the table, and the placeholders in its calls.

use serde_json::Value;

/// One command or HTTP request.
#[derive(Clone, Copy)]
pub(crate) struct Row {
    /// The arguments of a command, or a method and a path.
    ///
    /// `~` is the prefix of the caller's team, if any. `{follower}` is a voter that does not lead, `{file}` has the row's
    /// input, `{new}` is an unused path, `{wait}` is a duration, and `{granted}` is what the setup has [`Granted`].
    pub(crate) call: &'static str,
    /// A text that occurs in the request on which the fault is aimed, and in no earlier one.
    pub(crate) write: &'static str,
    /// The entry of the [state](crate::outcomes::state) that the row changes. Without one, the agent's acknowledgement counts as
    /// the change.
    pub(crate) changes: Option<&'static str>,
    /// Calls that prepare the row.
    pub(crate) setup: &'static [&'static str],
    /// Standard input, or the body.
    pub(crate) input: &'static str,
    /// A text that the output must contain.
    pub(crate) shows: &'static str,
    /// Whether the call never ends. It succeeds once it shows its text.
    pub(crate) follows: bool,
    /// An exit code that is a result, like 0.
    pub(crate) other_exit: i32,
    /// A second log on which the row runs under each condition.
    pub(crate) twin: Option<Log>,
    /// Why the row is exempt for a team's member, who must be refused instead.
    pub(crate) no_team: Option<&'static str>,
    pub(crate) stage: Stage,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Log {
    Main,
    /// The topic `events`.
    Topic,
    /// The first of its two shards.
    Shard,
}

/// When a row runs under a condition. The rows of a stage run at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    First,
    /// Kafka's groups cannot be listed until every new shard has a leader.
    NewKafkaTopics,
    /// A new replica needs dozens of syncs.
    NewTopics,
    /// The row takes away records or tokens that others need.
    AfterReads,
    /// On slow disks, the agents renew their certificates for more than a minute afterwards.
    Rotation,
    Transfers,
    /// `n6` and `n7` have failed. Afterwards, every agent has a log.
    Departures,
}

pub(crate) const fn row(call: &'static str, write: &'static str, changes: &'static str) -> Row {
    Row { changes: Some(changes), ..acknowledged(call, write) }
}

pub(crate) const fn acknowledged(call: &'static str, write: &'static str) -> Row {
    Row { write, ..shows(call, "") }
}

pub(crate) const fn shows(call: &'static str, shows: &'static str) -> Row {
    Row {
        call,
        write: "",
        changes: None,
        setup: &[],
        input: "",
        shows,
        follows: false,
        other_exit: 0,
        twin: None,
        no_team: None,
        stage: Stage::First,
    }
}

pub(crate) const fn follows(call: &'static str, text: &'static str) -> Row {
    Row { follows: true, ..shows(call, text) }
}

impl Row {
    pub(crate) const fn after(self, setup: &'static [&'static str]) -> Self {
        Self { setup, ..self }
    }

    pub(crate) const fn with_input(self, input: &'static str) -> Self {
        Self { input, ..self }
    }

    pub(crate) const fn showing(self, shows: &'static str) -> Self {
        Self { shows, ..self }
    }

    pub(crate) const fn or_exit(self, other_exit: i32) -> Self {
        Self { other_exit, ..self }
    }

    pub(crate) const fn also(self, log: Log) -> Self {
        Self { twin: Some(log), ..self }
    }

    pub(crate) const fn no_team(self, reason: &'static str) -> Self {
        Self { no_team: Some(reason), ..self }
    }

    pub(crate) const fn at(self, stage: Stage) -> Self {
        Self { stage, ..self }
    }
}

/// Returns the path of an HTTP call, or `None` for a command.
pub(crate) fn route(call: &str) -> Option<(&str, &str)> {
    call.split_once(' ').filter(|(_, path)| path.starts_with("/v1/"))
}

/// The fence and the cursor that the HTTP calls of a setup have returned.
#[derive(Default)]
pub(crate) struct Granted {
    fence: Value,
    pub(crate) parameters: String,
}

impl Granted {
    pub(crate) fn update(&mut self, reply: &Value) {
        self.fence = reply.get("fence").unwrap_or(&self.fence).clone();
        let cursor = reply["cursor"].as_str().map(|cursor| format!("&cursor={cursor}"));
        self.parameters = format!("fence={}{}", self.fence, cursor.unwrap_or_default());
    }
}
