//! Runs a command on several shards of a topic at once, and reports the shards that fail together with the results of
//! the others.

use super::output::{CliError, Exit, Outcome, Ui};
use super::table::table;
use quorate_client::client::{Client, Start, Topic};
use quorate_client::client::{ReadLevel, TailFrom};
use quorate_protocol::hints;
use quorate_protocol::offsets::LogPosition;
use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};
use std::future::poll_fn;
use std::task::Poll;

/// The selected shards of a topic. There is at least one.
pub struct Shards {
    topic: Topic,
    selected: Vec<Client>,
}

impl Shards {
    /// Selects all shards of `topic`.
    pub fn new(topic: Topic) -> Self {
        Self { selected: topic.shards().to_vec(), topic }
    }

    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    pub fn clients(&self) -> &[Client] {
        &self.selected
    }

    /// Selects only the shard `number`. Returns `false` and changes nothing if that shard is not selected.
    pub fn select(&mut self, number: u32) -> bool {
        let found = self.selected.iter().find(|shard| shard.shard_number() == number).cloned();
        found.map(|shard| self.selected = vec![shard]).is_some()
    }

    /// Selects only the shard of the key that `from` reads, unless one shard is selected already, or Kafka's producers
    /// have put the key into others. An empty key belongs to no shard.
    pub(crate) async fn select_key(&mut self, from: &TailFrom, ui: &Ui) -> Result<(), CliError> {
        let Some(key) = from.key.as_deref().filter(|key| !key.is_empty() && self.only().is_none()) else {
            return Ok(());
        };
        let has_offset = matches!(from.start, Start::Offset(_) | Start::AfterFirst(_))
            || from.until.is_some()
            || matches!(from.read, ReadLevel::After(_));
        // A reader that follows the topic must also get the records that those producers have yet to write.
        if from.follow && !has_offset {
            return Ok(());
        }
        let elsewhere = self.topic.has_key_elsewhere(key, from.stream.as_deref(), from.read).await;
        let own = self.topic.of_key(key).shard_number();
        let unknown = |error| CliError {
            hint: format!("any shard may have the key; try again, or read only its usual one with --shard {own}"),
            ..crate::find::error(error, false)
        };
        if !elsewhere.map_err(unknown)? && self.select(own) {
            ui.set_shard(own);
        } else if has_offset {
            let what = "each shard has its own offsets, and Kafka's producers have put this key into another shard";
            return Err(CliError::new(Exit::Usage, what, "choose one with --shard N, or start at a time"));
        }
        Ok(())
    }

    /// Returns the shard if exactly one is selected.
    pub fn only(&self) -> Option<&Client> {
        self.selected.first().filter(|_| self.selected.len() == 1)
    }

    /// Returns the only selected shard, or a usage error which says that `what` needs one.
    pub fn require_one(&self, what: &str) -> Result<&Client, CliError> {
        self.only().ok_or_else(|| {
            let numbers = number_range(self.selected.iter().map(Client::shard_number));
            let message = format!("{what} needs one shard, and the topic {} has {numbers}", self.topic.name());
            CliError::new(Exit::Usage, message, "choose one with --shard N")
        })
    }

    /// Fails if several shards are selected and `position` has an offset, which means another record in each of them.
    pub fn check_position(&self, position: LogPosition) -> Result<(), CliError> {
        if position.until.is_none() && !matches!(position.start, Start::Offset(_) | Start::AfterFirst(_)) {
            return Ok(());
        }
        self.require_one("an offset").map(drop).map_err(|error| {
            let hint = format!("each shard has its own offsets: {}, or give start, end, -N or a time", error.hint);
            CliError { hint, ..error }
        })
    }

    /// Runs `step` on all selected shards concurrently.
    pub async fn each<T>(&self, step: impl AsyncFn(&Client) -> Result<T, CliError>) -> PerShard<T> {
        let done = self.selected.iter().map(|shard| (shard.clone(), ())).collect();
        PerShard { done, failed: Failures::default() }.then(async |shard, ()| step(shard).await).await
    }
}

/// Describes consecutive shard numbers: `shard 4` or `shards 4 to 6`.
pub fn number_range(mut numbers: impl Iterator<Item = u32>) -> String {
    match (numbers.next(), numbers.last()) {
        (Some(first), Some(last)) => format!("shards {first} to {last}"),
        (Some(only), None) => format!("shard {only}"),
        (None, _) => "no shards".into(),
    }
}

/// Returns ` of shard N` for the client of a shard, and nothing for the main log.
pub fn of_shard(client: &Client) -> String {
    match client.shard_number() {
        0 => String::new(),
        shard => format!(" of shard {shard}"),
    }
}

/// Lists shard numbers: `shard 4` or `shards 4, 7`.
pub fn number_list(numbers: impl Iterator<Item = u32>) -> String {
    let numbers: Vec<String> = numbers.map(|number| number.to_string()).collect();
    format!("shard{} {}", if numbers.len() == 1 { "" } else { "s" }, numbers.join(", "))
}

/// The errors of the shards that have failed.
#[derive(Debug, Default)]
pub struct Failures(Vec<(u32, CliError)>);

impl Failures {
    pub fn push(&mut self, shard: u32, error: CliError) {
        self.0.insert(self.0.partition_point(|(other, _)| *other < shard), (shard, error));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, shard: u32) -> bool {
        self.0.iter().any(|(failed, _)| *failed == shard)
    }

    /// Returns one error that names every failed shard. It has the cause, the hint and the exit code of the first
    /// shard whose outcome is unknown, or else of the first shard.
    pub fn into_result(self) -> Result<(), CliError> {
        let unknown = self.0.iter().find(|(_, error)| error.outcome == Outcome::Unknown);
        let Some((shard, error)) = unknown.or(self.0.first()) else { return Ok(()) };
        let mut error = in_shard(*shard, error.clone()).allowing_partial();
        if self.0.len() > 1 {
            let others = self.0.iter().map(|(other, _)| *other).filter(|other| other != shard);
            error.message += &format!("; {} failed too", number_list(others));
        }
        Err(error)
    }
}

/// Names `shard` in the message of `error`, and in the commands of its hint.
pub fn in_shard(shard: u32, error: CliError) -> CliError {
    CliError {
        message: format!("shard {shard}: {}", error.message),
        hint: hints::for_shard(&error.hint, shard),
        ..error
    }
}

/// The result of a step for each shard, in the order of their numbers.
pub struct PerShard<T> {
    done: Vec<(Client, T)>,
    failed: Failures,
}

/// A row of a table or a JSON object, with the number of its shard.
#[derive(Serialize)]
pub struct ShardRow<T> {
    pub shard: u32,
    #[serde(flatten)]
    pub row: T,
}

impl<T> PerShard<T> {
    /// Runs `step` concurrently on the shards that have not failed.
    pub async fn then<U>(self, step: impl AsyncFn(&Client, T) -> Result<U, CliError>) -> PerShard<U> {
        let (Self { done, mut failed }, step) = (self, &step);
        let steps = done.into_iter().map(|(shard, value)| async move { (step(&shard, value).await, shard) });
        let mut done = Vec::new();
        for (result, shard) in join_all(steps).await {
            match result {
                Ok(value) => done.push((shard, value)),
                Err(error) => failed.push(shard.shard_number(), error),
            }
        }
        PerShard { done, failed }
    }

    /// Returns the number and the result of each shard that has not failed.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.done.iter().map(|(shard, value)| (shard.shard_number(), value))
    }

    /// Returns the results of all shards, or none if any has failed.
    pub fn complete_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.done.iter_mut().filter(|_| self.failed.is_empty()).map(|(_, value)| value)
    }

    pub fn into_parts(self) -> (Vec<(Client, T)>, Failures) {
        (self.done, self.failed)
    }

    /// Returns the lines that precede a confirmation prompt: one for each shard that `describe` returns a text for,
    /// and one for each shard that the command leaves out because it has failed.
    pub fn details(&self, describe: impl Fn(&T) -> Option<String>) -> Vec<String> {
        let line = |shard: u32, text: &str| format!("shard {shard}: {}", hints::for_shard(text, shard));
        let done = self.iter().filter_map(|(shard, value)| Some(line(shard, &describe(value)?)));
        let failed = self.failed.0.iter().map(|(shard, error)| line(*shard, &format!("unchanged ({})", error.message)));
        done.chain(failed).collect()
    }

    /// Prints `rows` as the list `field` of a JSON object, or as a table with the columns `SHARD` and `header`. Then
    /// returns the error of the failed shards, which the JSON object also lists. Prints nothing if all have failed.
    pub fn print<R: Serialize, const N: usize>(
        &self,
        (field, rows): (&'static str, &[ShardRow<R>]),
        header: [&str; N],
        cells: impl Fn(&R) -> [String; N],
        ui: &Ui,
    ) -> Result<(), CliError> {
        let printed = if self.done.is_empty() {
            Ok(())
        } else if ui.is_json() {
            ui.json(&RowsObject { field, rows, failed: &self.failed })
        } else {
            let line = |row: &ShardRow<R>| [row.shard.to_string()].into_iter().chain(cells(&row.row)).collect();
            let header: Vec<&str> = ["SHARD"].into_iter().chain(header).collect();
            ui.line(&table(header, rows.iter().map::<Vec<String>, _>(line)))
        };
        Failures(self.failed.0.clone()).into_result().and(printed)
    }

    /// Like [`print`](Self::print) with one row for each shard, in the JSON field `shards`.
    pub fn print_each<const N: usize>(
        &self,
        header: [&str; N],
        cells: impl Fn(&T) -> [String; N],
        ui: &Ui,
    ) -> Result<(), CliError>
    where
        T: Serialize,
    {
        let rows: Vec<_> = self.iter().map(|(shard, row)| ShardRow { shard, row }).collect();
        self.print(("shards", &rows), header, |row| cells(row), ui)
    }
}

impl<T> PerShard<Option<T>> {
    /// Drops the shards without a value. Fails with `missing` if every shard has responded and none has one.
    pub fn found(self, missing: impl FnOnce() -> CliError) -> Result<PerShard<T>, CliError> {
        let done: Vec<_> = self.done.into_iter().filter_map(|(shard, value)| Some((shard, value?))).collect();
        if done.is_empty() && self.failed.0.is_empty() {
            return Err(missing());
        }
        Ok(PerShard { done, failed: self.failed })
    }
}

impl<T> PerShard<Vec<T>> {
    /// Returns the rows of all shards, sorted by `name` and then by shard.
    pub fn rows_by(&self, name: impl Fn(&T) -> &str) -> Vec<ShardRow<&T>> {
        let mut all: Vec<_> =
            self.iter().flat_map(|(shard, rows)| rows.iter().map(move |row| ShardRow { shard, row })).collect();
        all.sort_by(|a, b| name(a.row).cmp(name(b.row)));
        all
    }
}

struct RowsObject<'a, R> {
    field: &'static str,
    rows: &'a [ShardRow<R>],
    failed: &'a Failures,
}

#[derive(Serialize)]
struct FailureObject<'a> {
    shard: u32,
    code: &'static str,
    message: &'a str,
    outcome: Outcome,
}

impl<R: Serialize> Serialize for RowsObject<'_, R> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let failed = self.failed.0.iter().map(|(shard, error)| FailureObject {
            shard: *shard,
            code: error.specific_code.unwrap_or(error.exit.code()),
            message: &error.message,
            outcome: error.outcome,
        });
        let mut object = serializer.serialize_map(Some(3))?;
        object.serialize_entry("v", &1)?;
        object.serialize_entry(self.field, self.rows)?;
        object.serialize_entry("failed", &failed.collect::<Vec<_>>())?;
        object.end()
    }
}

/// Polls `futures` concurrently on the current task, and returns their results in order.
pub(crate) async fn join_all<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    let mut slots: Vec<_> = futures.map(|future| (Box::pin(future), None)).collect();
    poll_fn(|context| {
        for (future, result) in slots.iter_mut().filter(|(_, result)| result.is_none()) {
            if let Poll::Ready(value) = future.as_mut().poll(context) {
                *result = Some(value);
            }
        }
        if slots.iter().all(|(_, result)| result.is_some()) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    slots.into_iter().filter_map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_all_failed_shards_and_prefers_an_unknown_outcome() {
        let mut failures = Failures::default();
        failures.push(9, CliError::new(Exit::NoQuorum, "no leader", ""));
        failures.push(7, CliError::new(Exit::Unknown, "lost", "check `quorate log keep`").outcome(Outcome::Unknown));
        failures.push(4, CliError::new(Exit::NoQuorum, "no leader", ""));
        let error = failures.into_result().unwrap_err();
        assert_eq!((error.exit, error.message.as_str()), (Exit::Unknown, "shard 7: lost; shards 4, 9 failed too"));
        assert_eq!(error.hint, "check `quorate log keep --shard 7`");
        assert_eq!(Failures::default().into_result(), Ok(()));
    }
}
