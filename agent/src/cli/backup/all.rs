//! `quorate backup DIR --all`: one backup file for the main log and for each shard, and a manifest that lists them.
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

/// Backs up all logs into `dir`. Each continues its file in the directory `since`, if its manifest lists one.
pub(super) async fn run(client: &Client, dir: &Path, since: Option<&Path>, ui: &Ui) -> Result<(), CliError> {
    if let Some(since) = since.filter(|since| matches!(named_file::is_dir(since), Ok(false))) {
        let what = format!("--since {} is not a directory", input::name(since));
        return Err(CliError::new(Exit::Usage, what, "with --all, give the directory of the previous backup"));
    }
    // A restore reads the base in this way, so it could not use a backup whose base fails here.
    let base = since.map(|since| chains(&[since.into()])).transpose().map_err(unusable_base)?.unwrap_or_default();
    claim(dir)?;
    let mut run = Run { dir, base, ui, files: Vec::new(), failed: Vec::new() };
    // The topics are listed first, because a restore can use only the shards that the saved catalog has.
    let listed = match client.list_topics(TopicFilter::All, true).await.map_err(|error| find::error(error, false)) {
        Err(error) if matches!(error.exit, Exit::NotAuthorised | Exit::Unreachable) => return Err(error),
        // The shards serve without the main log. Only the connected agent can list them then.
        Err(error) => {
            run.back_up(0, Err(error), None).await?;
            client.list_topics(TopicFilter::All, false).await.map_err(|error| find::error(error, false))?
        }
        Ok(listed) => {
            run.back_up(0, Ok(client.clone()), None).await?;
            listed
        }
    };
    let topics: Vec<_> = listed.topics.into_iter().filter(|topic| topic.state != TopicState::Deleting).collect();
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

/// Reads and validates a file that a manifest lists.
fn read_listed((path, listed): &(PathBuf, Contents)) -> Result<Option<VerifiedBackup>, CliError> {
    input::check_listed_exist(std::slice::from_ref(path))?;
    let Some(backup) = file::read_one(path)? else { return Ok(None) };
    check_is_listed(path, &Contents::new(backup.header.from, &backup.summary), listed)?;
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
        let written = async {
            let previous = self.base.get(&shard).and_then(|chain| chain.files.last());
            let previous = previous.map(read_listed).transpose().map_err(unusable_base)?.flatten();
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
                CliError::system(&what, &error, "give a directory that `quorate backup DIR --all` made")
            }
        })?;
        serde_json::from_reader(io::BufReader::new(io::Read::take(file, MANIFEST_BYTES_MAX)))
            .map_err(|error| CliError::new(Exit::Corrupt, format!("{} is damaged ({error})", input::name(&path)), hint))
    }
}

/// The files of one log in successive backups.
#[derive(Default)]
pub(super) struct Chain {
    /// Each file with the contents that its manifest lists.
    pub(super) files: Vec<(PathBuf, Contents)>,
    /// The number of leading files that a later one replaces.
    pub(super) replaced: usize,
}

/// Returns the files of each log that the last of `dirs` has, by shard number.
pub(super) fn chains(dirs: &[PathBuf]) -> Result<BTreeMap<u32, Chain>, CliError> {
    let mut manifests: Vec<Manifest> = dirs.iter().map(|dir| Manifest::read(dir)).collect::<Result<_, _>>()?;
    let shards: BTreeSet<u32> = manifests.last().iter().flat_map(|last| &last.files).map(|file| file.shard).collect();
    let chain = |shard: u32| {
        let mut chain = Chain::default();
        for (dir, manifest) in dirs.iter().zip(&mut manifests) {
            let Some(at) = manifest.files.iter().position(|file| file.shard == shard) else { continue };
            let FileObject { contents, replaces_earlier, .. } = manifest.files.remove(at);
            if replaces_earlier {
                chain.replaced = chain.files.len();
            }
            chain.files.push((dir.join(input::file_name(shard)), contents));
        }
        (shard, chain)
    };
    Ok(shards.into_iter().map(chain).collect())
}

/// Like [`chains`], in the form that a restore reads.
pub(in crate::cli) fn logs(dirs: &[PathBuf]) -> Result<BTreeMap<u32, LogBackup>, CliError> {
    let backup = |(shard, chain): (u32, Chain)| {
        let (files, listed) = chain.files.into_iter().map(|(file, contents)| (file, contents.sha256)).unzip();
        (shard, LogBackup { files, listed, replaced: chain.replaced, with_retention: false })
    };
    Ok(chains(dirs)?.into_iter().map(backup).collect())
}
