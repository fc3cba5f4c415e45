//! `quorate consumer drop --idle`: deletes the consumers and Kafka groups that have been idle for a given time.

use super::output::{CliError, Exit, Ui};
use super::table::{cell, table};
use super::target::{Logs, Target};
use super::{Global, confirm, find};
use quorate_client::client::{Client, ClientError, ConsumerLogs, IdleConsumer};
use quorate_protocol::api::WriteEffect;
use quorate_protocol::duration::written;
use quorate_protocol::limits::printable;
use serde::Serialize;
use std::time::Duration;

/// The arguments of the command.
pub(super) struct Cleanup {
    pub(super) idle: Duration,
    pub(super) dry_run: bool,
    pub(super) yes: bool,
}

/// What to delete in the main log or in one topic.
struct Plan {
    topic: Option<String>,
    logs: ConsumerLogs,
    consumers: Vec<IdleConsumer>,
}

#[derive(Serialize)]
struct Row {
    name: String,
    topic: Option<String>,
    idle_s: u64,
}

#[derive(Default, Serialize)]
struct Report {
    v: u32,
    dry_run: bool,
    dropped: Vec<Row>,
    /// The idle consumers that are dropped only by name.
    protected: Vec<Row>,
    /// The consumers that were used while the command ran.
    kept: Vec<Row>,
    /// The Kafka groups whose keys are deleted, if all logs are selected. That includes those without an offset.
    groups: Vec<String>,
}

impl Cleanup {
    pub(super) async fn run(&self, global: &Global, target: &Target, ui: &Ui) -> Result<(), CliError> {
        if target.shard.is_some_and(|shard| shard > 0) {
            let hint = "use --topic without --shard, or --shard 0 for the main log";
            return Err(CliError::new(Exit::Usage, "--idle drops a consumer in all shards of its topic", hint));
        }
        let command = async |logs| {
            let selected = match logs {
                Logs::One(main) if target.is_default() => {
                    main.logs_with_consumers().await.map_err(|it| find::error(it, false))?
                }
                Logs::One(main) => vec![(None, main)],
                Logs::Topic(shards) => vec![(target.topic.clone(), shards.clients()[0].clone())],
            };
            let main = target.is_default().then(|| selected[0].1.clone());
            self.execute(selected, main, ui).await
        };
        target.run(global, ui, command).await
    }

    /// With `main`, also deletes the keys of Kafka groups whose offsets are gone, for example with their topic.
    async fn execute(
        &self,
        selected: Vec<(Option<String>, Client)>,
        main: Option<Client>,
        ui: &Ui,
    ) -> Result<(), CliError> {
        let mut report = Report { v: 1, dry_run: self.dry_run, ..Report::default() };
        let mut plans = Vec::new();
        let mut planned = Vec::new();
        for (topic, log) in selected {
            let failed = |error| survey_error(topic.as_deref(), error);
            let logs = ConsumerLogs::of(&log).map_err(failed)?;
            let idle = logs.find_idle(self.idle).await.map_err(failed)?;
            let (protected, consumers): (Vec<_>, _) = idle.into_iter().partition(|consumer| consumer.is_protected);
            report.protected.extend(protected.iter().map(|consumer| row(topic.as_deref(), consumer)));
            planned.extend(consumers.iter().map(|consumer| row(topic.as_deref(), consumer)));
            if !consumers.is_empty() {
                plans.push(Plan { topic, logs, consumers });
            }
        }
        let groups = match &main {
            Some(main) => main.idle_groups(self.idle).await.map_err(|error| survey_error(None, error))?,
            None => Vec::new(),
        };
        if self.dry_run || planned.is_empty() && groups.is_empty() {
            return self.print(&Report { dropped: planned, groups, ..report }, ui);
        }
        let mut details: Vec<String> = listing(&planned).lines().map(str::to_owned).collect();
        details.extend(groups.iter().map(|group| format!("the key of the Kafka group {}", printable(group))));
        let what = format!("this deletes the positions of {}", count(&planned, &groups));
        confirm::deletion_with_details(&details, &what, self.yes, ui)?;
        if let Some(main) = main.filter(|_| !groups.is_empty()) {
            report.groups = main.drop_idle_groups(&groups, self.idle).await.map_err(find::idempotent_error)?;
            ui.raise_effect(WriteEffect::Applied);
        }
        for Plan { topic, logs, consumers } in plans {
            let record = |consumer: &IdleConsumer, is_dropped| {
                ui.raise_effect(WriteEffect::Applied);
                let rows = if is_dropped { &mut report.dropped } else { &mut report.kept };
                rows.push(row(topic.as_deref(), consumer));
            };
            if let Err(error) = logs.drop_idle(&consumers, self.idle, record).await {
                if !report.dropped.is_empty() {
                    let _ = self.print(&report, ui);
                }
                return Err(find::idempotent_error(error));
            }
        }
        self.print(&report, ui)
    }

    fn print(&self, report: &Report, ui: &Ui) -> Result<(), CliError> {
        for Row { name, .. } in &report.kept {
            ui.warn("consumer_kept", &format!("the consumer {} was used meanwhile, and remains", printable(name)));
        }
        if ui.is_json() {
            return ui.json(report);
        }
        if !report.dropped.is_empty() {
            ui.line(&listing(&report.dropped))?;
        }
        for Row { name, .. } in &report.protected {
            ui.note(&format!("{} is a view or holds back retention, so it is dropped only by name", printable(name)));
        }
        let verb = if self.dry_run { "would drop" } else { "dropped" };
        ui.note(&format!(
            "{verb} {} with an idle time of {} or more",
            count(&report.dropped, &report.groups),
            written(self.idle)
        ));
        Ok(())
    }
}

fn survey_error(topic: Option<&str>, error: ClientError) -> CliError {
    let mut error = find::error(error, false);
    if let Some(topic) = topic {
        error.message = format!("nothing was dropped, because the topic {topic} cannot be checked: {}", error.message);
        error.hint += "; or select other logs with --topic or --shard 0";
    }
    error
}

fn row(topic: Option<&str>, consumer: &IdleConsumer) -> Row {
    Row { name: consumer.name.clone(), topic: topic.map(str::to_owned), idle_s: consumer.idle.as_secs() }
}

fn count(rows: &[Row], groups: &[String]) -> String {
    let consumers = format!("{} consumer{}", rows.len(), if rows.len() == 1 { "" } else { "s" });
    match groups.len() {
        0 => consumers,
        1 => format!("{consumers} and the key of 1 Kafka group"),
        groups => format!("{consumers} and the keys of {groups} Kafka groups"),
    }
}

fn listing(rows: &[Row]) -> String {
    let cells = |row: &Row| [printable(&row.name), cell(row.topic.as_deref()), idle_cell(Some(row.idle_s))];
    table(["NAME", "TOPIC", "IDLE"], rows.iter().map(cells))
}

/// Formats an idle time. It is rounded down, so `--idle` with the shown value selects the consumer.
pub(super) fn idle_cell(seconds: Option<u64>) -> String {
    cell(seconds.map(|seconds| {
        let unit = [86_400, 3_600, 60].into_iter().find(|unit| seconds >= 2 * unit).unwrap_or(1);
        written(Duration::from_secs(seconds - seconds % unit))
    }))
}
