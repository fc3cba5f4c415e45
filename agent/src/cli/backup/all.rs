//! A backup that is a directory: one file for the main log and for each shard, and a manifest that lists them.
//!
//! The logs are copied one after the other, so the files share no common moment. The manifest is written last, and only
//! if every log was backed up: a directory without one is incomplete.

use super::file::{self, Contents, Previous};
use super::input::{self, MANIFEST};
use crate::cli::new_file::NewFile;
use crate::cli::output::{self, CliError, Exit, Ui, bytes};
use crate::cli::{find, shards::Failures};
use quorate_client::client::Client;
use quorate_client::named_file;
use quorate_protocol::topics::{TopicFilter, TopicInfo, TopicState};
use quorate_server::backup::{LogBackup, ShardOrigin, VerifiedBackup};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// The maximum size of a manifest. One of a cluster with the most shards takes about 200 KiB.
const MANIFEST_BYTES_MAX: u64 = 4 << 20;

/// The content of the manifest, and the JSON output.
#[derive(Serialize, Deserialize)]
struct Manifest {
    v: u32,
    files: Vec<FileObject>,
    topics: Vec<TopicObject>,
    /// The logs that have no file. Always empty in a manifest.
    failed: Vec<FailureObject>,
}

#[derive(Serialize, Deserialize)]
struct FailureObject {
    shard: u32,
    code: String,
    message: String,
}

#[derive(Serialize, Deserialize)]
struct FileObject {
    shard: u32,
    /// The name of the file within the directory.
    file: String,
    #[serde(flatten)]
    contents: Contents,
    /// Whether the file replaces those of its shard in earlier directories.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    replaces_earlier: bool,
}

#[derive(Serialize, Deserialize)]
struct TopicObject {
    name: String,
    replicas: u32,
    /// The numbers of the shards, in the order in which keys are assigned to them.
    shards: Vec<u32>,
}

/// The topics that a backup must include. They are listed first, because a restore can use only the shards that the saved
/// catalog has.
pub(super) struct Inventory {
    topics: Vec<TopicInfo>,
    /// Why the main log did not confirm the list, which is then that of the connected agent.
    unconfirmed: Option<CliError>,
}

impl Inventory {
    pub(super) async fn take(client: &Client) -> Result<Self, CliError> {
        let list = async |is_linear| {
            let listed = client.list_topics(TopicFilter::All, is_linear).await;
            listed.map_err(|error| find::error(error, false))
        };
        let (listed, unconfirmed) = match list(true).await {
            Ok(listed) => (listed, None),
            Err(error) if matches!(error.exit, Exit::NotAuthorised | Exit::Unreachable) => return Err(error),
            // The shards serve without the main log, so they can still be saved.
            Err(error) => (list(false).await?, Some(error)),
        };
        let topics = listed.topics.into_iter().filter(|topic| topic.state != TopicState::Deleting).collect();
        Ok(Self { topics, unconfirmed })
    }

    pub(super) fn has_topics(&self) -> bool {
        !self.topics.is_empty()
    }

    /// Fails if the list may lack a topic.
    pub(super) fn confirm(self) -> Result<(), CliError> {
        self.unconfirmed.map_or(Ok(()), Err)
    }
}

/// Backs up all logs into `dir`. Each continues its file in the backup `since`, if that has one.
pub(super) async fn run(
    client: &Client,
    Inventory { topics, unconfirmed }: Inventory,
    dir: &Path,
    since: Option<&Path>,
    ui: &Ui,
) -> Result<(), CliError> {
    // A restore reads the base in this way, so it could not use a backup whose base fails here.
    let base = since.map(|since| chains(&[since.into()])).transpose().map_err(unusable_base)?.unwrap_or_default();
    let main = base.get(&0).and_then(|chain| chain.files.last());
    let main = match main {
        Some((file, None)) => read_previous(file, 0)?,
        _ => None,
    };
    claim(dir)?;
    let mut run = Run { dir, base, main, ui, files: Vec::new(), failed: Vec::new() };
    run.back_up(0, unconfirmed.map_or_else(|| Ok(client.clone()), Err), None).await?;
    for topic in &topics {
        for shard in &topic.shards {
            let log = if shard.state == TopicState::Restoring {
                let hint = format!("restore the shard, or delete its topic: `quorate topic delete {}`", topic.name);
                Err(CliError::new(Exit::NotFound, "no agent has a replica", hint))
            } else {
                client.shard(shard.shard).await.map_err(|error| find::error(error, false))
            };
            run.back_up(shard.shard, log, Some(origin(topic, shard.shard))).await?;
        }
    }
    run.finish(&topics)
}

fn unusable_base(error: CliError) -> CliError {
    CliError { hint: "give --since a complete backup, or make a full one without it".into(), ..error }
}

/// Reads and validates a file, and compares it with what its manifest lists.
pub(super) fn read_listed((path, listed): &ChainFile) -> Result<Option<VerifiedBackup>, CliError> {
    input::check_listed_exist(std::slice::from_ref(path))?;
    let Some(backup) = file::read_one(path)? else { return Ok(None) };
    let contents = Contents::new(backup.header.from, &backup.summary);
    listed.iter().try_for_each(|listed| check_is_listed(path, &contents, listed))?;
    Ok(Some(backup))
}

/// Fails unless the `contents` of the file `path` are those that its manifest has `listed`.
pub(super) fn check_is_listed(path: &Path, contents: &Contents, listed: &Contents) -> Result<(), CliError> {
    if contents == listed {
        return Ok(());
    }
    let what = format!("{} is not the file that the manifest lists", input::name(path));
    Err(CliError::new(Exit::Corrupt, what, "copy the right file, or make another backup"))
}

/// Describes the shard `number` of `topic` for the header of its backup.
pub(super) fn origin(topic: &TopicInfo, number: u32) -> ShardOrigin {
    ShardOrigin {
        topic: topic.name.clone(),
        shard: number,
        first_shard: topic.shards.first().map_or(number, |first| first.shard),
        shards: topic.shards.len() as u32,
        replicas: topic.replicas,
    }
}

/// Creates `dir` durably, or checks that it is empty. Files of an earlier attempt would lack the newest records.
fn claim(dir: &Path) -> Result<(), CliError> {
    let name = input::name(dir);
    let failed = |error: io::Error| {
        CliError::system(&format!("cannot use the directory {name}"), &error, "give a new directory in one that exists")
    };
    match named_file::access(dir, fs::create_dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        created => {
            created.map_err(failed)?;
            // Some file systems cannot sync a directory. The files in it are synced in any case.
            let _ = named_file::open(&dir.join("..")).and_then(|parent| parent.sync_all());
        }
    }
    for entry in named_file::access(dir, fs::read_dir).map_err(failed)? {
        let entry = entry.map_err(failed)?.file_name();
        if !["lost+found", ".snapshot", ".zfs"].iter().any(|of_volume| entry == *of_volume) {
            let what = format!("{name} is not empty (it contains {})", entry.to_string_lossy());
            return Err(CliError::new(Exit::Refused, what, "give a new directory"));
        }
    }
    Ok(())
}

/// The progress of a backup of all logs.
struct Run<'a> {
    dir: &'a Path,
    /// The files of the backup that this one continues, by shard number.
    base: BTreeMap<u32, Chain>,
    /// The backup that this one continues, if that is a single file. It may be a pipe, so it is read only once.
    main: Option<VerifiedBackup>,
    ui: &'a Ui,
    files: Vec<FileObject>,
    failed: Vec<(u32, CliError)>,
}

impl Run<'_> {
    /// Backs up one log. Its failure is only recorded, unless the following logs would fail in the same way.
    async fn back_up(
        &mut self,
        shard: u32,
        log: Result<Client, CliError>,
        origin: Option<ShardOrigin>,
    ) -> Result<(), CliError> {
        let name = input::file_name(shard);
        let single = self.main.take_if(|_| shard == 0);
        let written = async {
            let listed = self.base.get(&shard).and_then(|chain| chain.files.last()).filter(|_| single.is_none());
            let previous = single.or(listed.map(read_listed).transpose().map_err(unusable_base)?.flatten());
            let previous = previous.as_ref().map(|backup| Previous { backup, accepts_gap: true });
            file::write(&log?, origin, &self.dir.join(&name), previous, self.ui).await
        };
        match written.await {
            Ok(file::Written { contents, is_full_instead }) => {
                // A closed output must not end the backup with exit code 0 before all logs are saved.
                if !self.ui.is_json() {
                    let _ = self.ui.line(&format!("{name}: {}", contents.line())).and_then(|()| self.ui.flush());
                }
                self.files.push(FileObject { shard, file: name, contents, replaces_earlier: is_full_instead });
            }
            Err(error) if shard == 0 && matches!(error.exit, Exit::NotAuthorised | Exit::Unreachable) => {
                return Err(error);
            }
            Err(error) if error.exit == Exit::Refused && named_file::metadata(&self.dir.join(&name)).is_ok() => {
                let message = format!("another command writes into {} ({name} exists already)", input::name(self.dir));
                return Err(CliError { message, hint: "give a new directory".into(), ..error });
            }
            Err(error) => {
                self.ui.warn("not_backed_up", &format!("{name} is missing: {}", error.message));
                self.failed.push((shard, error));
            }
        }
        Ok(())
    }

    fn finish(self, topics: &[TopicInfo]) -> Result<(), CliError> {
        let topic = |topic: &TopicInfo| TopicObject {
            name: topic.name.clone(),
            replicas: topic.replicas,
            shards: topic.shards.iter().map(|shard| shard.shard).collect(),
        };
        let failure = |(shard, error): &(u32, CliError)| FailureObject {
            shard: *shard,
            code: error.exit.code().into(),
            message: error.message.clone(),
        };
        let failed = self.failed.iter().map(failure).collect();
        let manifest = Manifest { v: 1, files: self.files, topics: topics.iter().map(topic).collect(), failed };
        if manifest.failed.is_empty() {
            let path = self.dir.join(MANIFEST);
            let mut new_file = NewFile::create(&path)?;
            writeln!(new_file, "{}", output::json_line(&manifest)?).map_err(file::write_error)?;
            file::finish(new_file, &path)?;
        }
        let printed = if self.ui.is_json() { self.ui.json(&manifest) } else { self.ui.line(&manifest.total()) };
        let mut failures = Failures::default();
        self.failed.into_iter().for_each(|(shard, error)| failures.push(shard, error));
        let incomplete = |error: CliError| CliError {
            message: format!("the backup is incomplete: {}", error.message),
            hint: format!("{}; the next attempt needs a new or empty directory", error.hint),
            ..error
        };
        failures.into_result().map_err(incomplete).and(printed)
    }
}

impl Manifest {
    fn total(&self) -> String {
        let sum = |of: fn(&Contents) -> u64| self.files.iter().map(|file| of(&file.contents)).sum();
        let (saved, logs) = (self.files.len(), self.files.len() + self.failed.len());
        format!("{saved} of {logs} logs, {}, {}", output::records(sum(|c| c.records)), bytes(sum(|c| c.bytes)))
    }

    fn read(dir: &Path) -> Result<Self, CliError> {
        let (path, hint) = (dir.join(MANIFEST), "each file in it can be verified and restored by itself");
        let file = named_file::open(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound if !named_file::is_missing(dir) => {
                let what = format!("{} is not a complete backup (it has no {MANIFEST})", input::name(dir));
                CliError::new(Exit::Corrupt, what, hint)
            }
            _ => {
                let what = format!("cannot open {}", input::name(&path));
                CliError::system(&what, &error, "give a backup that `quorate backup` made")
            }
        })?;
        serde_json::from_reader(io::BufReader::new(io::Read::take(file, MANIFEST_BYTES_MAX)))
            .map_err(|error| CliError::new(Exit::Corrupt, format!("{} is damaged ({error})", input::name(&path)), hint))
    }
}

/// A backup file, with the contents that its manifest lists. A backup that is a single file has no manifest.
pub(super) type ChainFile = (PathBuf, Option<Contents>);

/// The files of one log in successive backups.
#[derive(Default)]
pub(super) struct Chain {
    pub(super) files: Vec<ChainFile>,
    /// The number of leading files that a later one replaces.
    pub(super) replaced: usize,
}

/// Returns the files of each log, by shard number. The shards are those of the last directory in `backups`. A backup that
/// is a single file holds only the main log.
pub(super) fn chains(backups: &[PathBuf]) -> Result<BTreeMap<u32, Chain>, CliError> {
    let mut chains: BTreeMap<u32, Chain> = BTreeMap::new();
    let mut newest = BTreeSet::new();
    for backup in backups {
        if input::is_stdio(backup) || matches!(named_file::is_dir(backup), Ok(false)) {
            chains.entry(0).or_default().files.push((backup.clone(), None));
            newest.insert(0);
            continue;
        }
        newest.clear();
        for FileObject { shard, contents, replaces_earlier, .. } in Manifest::read(backup)?.files {
            let chain = chains.entry(shard).or_default();
            if replaces_earlier {
                chain.replaced = chain.files.len();
            }
            chain.files.push((backup.join(input::file_name(shard)), Some(contents)));
            newest.insert(shard);
        }
    }
    chains.retain(|shard, _| newest.contains(shard));
    Ok(chains)
}

/// Reads the backup of the log `shard` from `since`, which is a file or a directory.
pub(super) fn read_previous(since: &Path, shard: u32) -> Result<Option<VerifiedBackup>, CliError> {
    if input::has_directory(&[since.into()]).unwrap_or(false) {
        let Some(file) = chains(&[since.into()])?.remove(&shard).and_then(|mut chain| chain.files.pop()) else {
            let what = format!("{} has no backup of shard {shard}", input::name(since));
            return Err(CliError::new(Exit::NotFound, what, "make a full backup, without --since"));
        };
        return read_listed(&file);
    }
    let previous = file::read_one(since)?;
    previous.iter().try_for_each(|previous| check_same_shard(previous, shard))?;
    Ok(previous)
}

/// Fails unless `since` is a backup of the shard `selected`, which is 0 for the main log.
fn check_same_shard(since: &VerifiedBackup, selected: u32) -> Result<(), CliError> {
    let saved = since.header.origin.as_ref().map_or(0, |origin| origin.shard);
    if saved == selected {
        return Ok(());
    }
    let log = |shard| if shard == 0 { "the main log".into() } else { format!("shard {shard}") };
    let what = format!("that backup is of {}, not of {}", log(saved), log(selected));
    let hint = format!("to continue it, give --shard {saved}; otherwise make a full backup, without --since");
    Err(CliError::new(Exit::Conflict, what, hint))
}

/// Like [`chains`], in the form that a restore reads.
pub(in crate::cli) fn logs(backups: &[PathBuf]) -> Result<BTreeMap<u32, LogBackup>, CliError> {
    let chains = chains(backups)?;
    let ends_with_file = chains.get(&0).and_then(|main| main.files.last()).is_some_and(|(_, listed)| listed.is_none());
    let backup = |(shard, chain): (u32, Chain)| {
        let checksums = chain.files.into_iter().map(|(file, listed)| (file, listed.map(|listed| listed.sha256)));
        let (files, listed) = checksums.unzip();
        (
            shard,
            LogBackup {
                files,
                listed,
                replaced: chain.replaced,
                may_be_deleted: ends_with_file,
                ..LogBackup::default()
            },
        )
    };
    Ok(chains.into_iter().map(backup).collect())
}
