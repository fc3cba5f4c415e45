//! Prints the result of a restore, and warns about what it does not include.

use crate::cli::backup::input;
use crate::cli::output::{self, CliError, Ui, thousands};
use quorate_node::machine::old_levels::LEVEL_ACCESS;
use quorate_protocol::limits::printable;
use quorate_protocol::retention::Policy;
use quorate_protocol::units::exact_size;
use quorate_server::backup::{Restored, RestoredAccess, RestoredLog};
use quorate_server::server::offline::access::AuthorityOutcome;
use serde::Serialize;
use std::time::Duration;

#[derive(Serialize)]
struct RestoreObject {
    v: u32,
    #[serde(flatten)]
    main: Option<MainLogObject>,
    retention_commands: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    topics_not_restored: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    shards: Vec<ShardObject>,
}

#[derive(Serialize)]
struct MainLogObject {
    log_id: String,
    cluster: String,
    records: u64,
    first: u64,
    next: u64,
    level: u32,
    facts: Option<usize>,
    keys: u64,
    machines: u64,
    pins: u64,
    /// The shard that the backup was made of, and its topic. Absent for the backup of a main log.
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    /// Absent if the log has never used its access table.
    #[serde(skip_serializing_if = "Option::is_none")]
    access: Option<AccessObject>,
}

#[derive(Serialize)]
struct AccessObject {
    authority: AuthorityOutcome,
    name: Option<String>,
    last_change: String,
    tokens_void: bool,
}

impl AccessObject {
    fn new(access: &RestoredAccess) -> Self {
        let RestoredAccess { authority, ref name, last_change_us, is_from_survivor } = *access;
        Self {
            authority,
            name: name.clone(),
            last_change: output::time(last_change_us, 0),
            tokens_void: !is_from_survivor,
        }
    }

    fn warn(&self, ui: &Ui) {
        let is_new = self.authority == AuthorityOutcome::New;
        if is_new {
            let why = if self.tokens_void { "a backup has no signing key" } else { "--access-from has no signing key" };
            let next = "all other agents and all clients must join again, with tokens from `quorate token create`";
            ui.warn("authority_replaced", &format!("{why}, so the cluster has a new authority: {next}"));
        }
        if self.tokens_void {
            let what = if is_new { "change of grants" } else { "revocation and change of grants" };
            let what = format!("all tokens are void; repeat each {what} that was made after {}", self.last_change);
            ui.warn("access_outdated", &what);
        }
    }
}

#[derive(Serialize)]
struct ShardObject {
    shard: u32,
    topic: String,
    log_id: String,
    records: u64,
    first: u64,
    next: u64,
}

impl MainLogObject {
    fn new(log: &RestoredLog) -> Self {
        let RestoredLog { log_id, cluster, first, next, level, facts, keys, machines, pins, .. } = *log;
        let (shard, topic) = log.origin.clone().map(|origin| (origin.shard, origin.topic)).unzip();
        let (log_id, cluster, records) = (hex::encode(log_id), cluster.to_string(), next.saturating_sub(first));
        let access = log.access.as_ref().map(AccessObject::new);
        Self { log_id, cluster, records, first, next, level, facts, keys, machines, pins, shard, topic, access }
    }

    fn print(&self, ui: &Ui) -> Result<(), CliError> {
        let Self { log_id, cluster, records, first, next, level, facts, keys, machines, pins, shard, topic, access } =
            self;
        ui.line(&format!("records   {}, from offset {first} to before {next}", thousands(*records)))?;
        if let Some((shard, topic)) = shard.zip(topic.as_ref()) {
            ui.line(&format!("from      shard {shard} of {}, which is the main log here", printable(topic)))?;
        }
        ui.line(&format!("new log   {log_id}"))?;
        ui.line(&format!("cluster   {cluster}"))?;
        ui.line(&format!("level     {level}"))?;
        if let Some(facts) = facts {
            ui.line(&format!("facts     {}", thousands(*facts as u64)))?;
        }
        for (name, count) in [("keys", *keys), ("machines", *machines), ("pins", *pins)] {
            if count > 0 {
                ui.line(&format!("{name:<9} {}", thousands(count)))?;
            }
        }
        let Some(access) = access else { return Ok(()) };
        ui.line(&format!("access    last changed at {}", access.last_change))?;
        access.name.iter().try_for_each(|name| ui.line(&format!("agent     {name}")))
    }
}

impl ShardObject {
    fn new(log: &RestoredLog) -> Option<Self> {
        let (origin, RestoredLog { log_id, first, next, .. }) = (log.origin.clone()?, log);
        let (log_id, records) = (hex::encode(log_id), next.saturating_sub(*first));
        Some(Self { shard: origin.shard, topic: origin.topic, log_id, records, first: *first, next: *next })
    }

    fn line(&self) -> String {
        let (name, records) = (format!("shard {}", self.shard), output::records(self.records));
        format!("{name:<9} {records} of {}, new log {}", printable(&self.topic), self.log_id)
    }
}

/// Prints the result of a restore into the directory `data`. `is_agent` says whether it belonged to an agent before.
pub(super) fn print(restored: &Restored, (data, is_agent): (&str, bool), ui: &Ui) -> Result<(), CliError> {
    let shards: Vec<ShardObject> = restored.shards.iter().filter_map(ShardObject::new).collect();
    let of_shards = restored.shards.iter().zip(&shards).flat_map(|(log, it)| retention_commands(log, Some(it.shard)));
    let of_main = restored.main.iter().flat_map(|log| retention_commands(log, None));
    let is_restored = |number| shards.iter().any(|shard| shard.shard == number);
    let topics = restored.main.iter().flat_map(|main| &main.topics);
    let incomplete = topics.filter(|(_, numbers)| !numbers.clone().all(is_restored));
    let object = RestoreObject {
        v: 1,
        main: restored.main.as_ref().map(MainLogObject::new),
        retention_commands: of_main.chain(of_shards).collect(),
        topics_not_restored: incomplete.map(|(name, _)| name.clone()).collect(),
        shards,
    };
    restored.main.iter().chain(&restored.shards).for_each(|log| warn_of_ignored_files(log, ui));
    warn(&object, ui);
    if ui.is_json() {
        return ui.json(&object);
    }
    object.main.iter().try_for_each(|main| main.print(ui))?;
    object.shards.iter().try_for_each(|shard| ui.line(&shard.line()))?;
    ui.note(&match &object.main {
        Some(_) if object.topics_not_restored.is_empty() => {
            format!("start one agent with --data {data}; all others join it with empty data directories")
        }
        Some(main) => format!(
            "start one agent with --data {data}; all others join it, those with surviving shards after `quorate recover --rejoin {} --data DIR`",
            main.log_id
        ),
        None if is_agent => "start this agent now: the cluster adopts a new log if its shard has no leader".into(),
        None => format!("start an agent with --data {data} and --join: the cluster adopts a new log if its shard has no leader"),
    });
    match object.main.as_ref().map(|main| (&main.access, main.level)) {
        Some((Some(AccessObject { name: Some(_), .. }), _)) => ui.note(
            "the first agent needs no --certs; those with empty data directories need a token from `quorate token create agent`",
        ),
        Some((None, LEVEL_ACCESS..)) => ui.note("the backup knows no revocation: repeat any that was made after it"),
        _ => {}
    }
    Ok(())
}

fn warn_of_ignored_files(log: &RestoredLog, ui: &Ui) {
    if !log.ignored.is_empty() {
        let names: Vec<String> = log.ignored.iter().map(|path| input::name(path)).collect();
        let next = "to get the records that were deleted in between, restore the earlier backups alone";
        ui.warn("files_ignored", &format!("a later full backup replaces {}; {next}", names.join(", ")));
    }
}

fn warn(object: &RestoreObject, ui: &Ui) {
    // The shard's former cluster may still run, and these commands would then limit its main log.
    let was_shard = object.main.as_ref().is_some_and(|main| main.shard.is_some());
    let through = if was_shard { " in the new cluster" } else { "" };
    for command in &object.retention_commands {
        ui.warn(
            "retention_not_restored",
            &format!("a retention limit is not restored; to set it again{through}, run: {command}"),
        );
    }
    if object.main.as_ref().is_some_and(|main| main.facts.is_none()) {
        let what =
            "the backup was made without the facts of the cluster; if it had any, write them with `quorate facts set`";
        ui.warn("facts_missing", what);
    }
    if let Some(access) = object.main.as_ref().and_then(|main| main.access.as_ref()) {
        access.warn(ui);
    }
    if !object.topics_not_restored.is_empty() {
        let names = object.topics_not_restored.join(", ");
        let what = format!(
            "these topics have shards that are not restored here: {names}; each is listed as restoring until another agent provides them"
        );
        ui.warn("topics_not_restored", &what);
    }
}

/// Returns the commands that reapply the old log's retention policies. `shard` is `None` for the main log.
fn retention_commands(restored: &RestoredLog, shard: Option<u32>) -> Vec<String> {
    let log = Some(restored.policy).filter(|policy| !policy.is_off());
    let log = log.map(|policy| format!("quorate log keep {}", flags(policy, shard)));
    let streams = restored.stream_policies.iter().map(|(stream, policy)| stream_command(stream, *policy, shard));
    log.into_iter().chain(streams).collect()
}

fn stream_command(stream: &str, policy: Policy, shard: Option<u32>) -> String {
    // Stream names need no quotes in a shell, but a name that begins with `-` must follow `--` so that it is not taken
    // for a flag.
    if stream.starts_with('-') {
        format!("quorate stream keep {} -- {stream}", flags(policy, shard))
    } else {
        format!("quorate stream keep {stream} {}", flags(policy, shard))
    }
}

pub(super) fn flags(policy: Policy, shard: Option<u32>) -> String {
    let age = policy.age_us.map(|us| quorate_protocol::duration::written(Duration::from_millis(us.div_ceil(1000))));
    let flags = [
        age.map(|age| format!("--age {age}")),
        policy.bytes.map(|bytes| format!("--bytes {}", exact_size(bytes))),
        policy.records.map(|records| format!("--records {records}")),
        shard.map(|shard| format!("--shard {shard}")),
    ];
    flags.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_commands_preserve_exact_limits() {
        for (bytes, text) in
            [(200, "200B"), (20 << 20, "20MiB"), (500_000_000, "500MB"), ((1 << 30) + 1, "1073741825B")]
        {
            assert_eq!(exact_size(bytes), text);
            assert_eq!(text.parse::<bytesize::ByteSize>().unwrap().as_u64(), bytes);
        }
        let policy = Policy::new(Some(90_000_000), None, Some(1_000));
        assert_eq!(stream_command("a/b", policy, None), "quorate stream keep a/b --age 90s --records 1000");
        assert_eq!(
            stream_command("-x", policy, Some(3)),
            "quorate stream keep --age 90s --records 1000 --shard 3 -- -x"
        );
    }
}
