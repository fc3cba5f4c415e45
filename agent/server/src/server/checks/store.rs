//! Persists run-time changes to services in `services.json`.
//!
//! Version 2 has a checksummed list of [`Change`]s on each line. A request appends one line, and the file is rewritten
//! once it has doubled. Version 1, which is only read, is one checksummed [`Content`].

use crate::config::CheckedService;
use crate::config::checks::HealthCheck;
use crate::server::data_dir::archive::SERVICES;
use crate::server::data_dir::checksummed_json::{ChecksummedFile, decode, encode};
use crate::server::data_dir::files;
use crate::server::error::Error;
use quorate_protocol::log;
use quorate_protocol::services::registration::{WHOLE_AGENT, default_id};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// A smaller file is not rewritten.
const REWRITE_BYTES_MIN: usize = 64 << 10;

/// How version 1 names an instance: by its name and address, or by another id and an empty string.
pub(super) type Key = (String, String);

pub(super) fn key_of(id: &str) -> Key {
    let (name, address) = id.split_once('@').filter(|(_, address)| !address.is_empty()).unwrap_or((id, ""));
    (name.into(), address.into())
}

pub(super) fn id_of((name, address): Key) -> String {
    if address.is_empty() { name } else { default_id(&name, &address) }
}

/// The contents of version 1.
#[derive(Serialize, Deserialize)]
struct Content {
    added: Vec<CheckedService>,
    maintenance: Vec<(Key, String)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Change {
    Put(Box<CheckedService>),
    AgentChecks(Vec<HealthCheck>),
    /// Removes the instance with this id, and ends its maintenance.
    Remove(String),
    /// Starts the maintenance of an instance with a reason, or ends it.
    Maintenance(String, Option<String>),
}

impl Change {
    pub(super) fn put(service: CheckedService) -> Self {
        if service.name == WHOLE_AGENT { Self::AgentChecks(service.health_checks()) } else { Self::Put(service.into()) }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stored {
    /// The services that were added at run time by id, and always the entry [`WHOLE_AGENT`].
    pub(super) added: BTreeMap<String, CheckedService>,
    /// The ids of the services in maintenance mode, each with its reason.
    pub(super) maintenance: BTreeMap<String, String>,
}

impl Stored {
    fn apply(&mut self, changes: Vec<Change>) {
        for change in changes {
            match change {
                Change::Put(service) => drop(self.added.insert(service.id(), *service)),
                Change::AgentChecks(checks) => {
                    drop(self.added.insert(WHOLE_AGENT.into(), CheckedService::of_agent(checks)))
                }
                Change::Remove(id) => drop((self.added.remove(&id), self.maintenance.remove(&id))),
                Change::Maintenance(id, Some(reason)) => drop(self.maintenance.insert(id, reason)),
                Change::Maintenance(id, None) => drop(self.maintenance.remove(&id)),
            }
        }
    }

    fn has(&self, change: &Change) -> bool {
        match change {
            Change::Put(service) => self.added.get(&service.id()) == Some(service),
            Change::AgentChecks(checks) => self.added[WHOLE_AGENT].health_checks() == *checks,
            Change::Remove(id) => !self.added.contains_key(id),
            Change::Maintenance(id, reason) => self.maintenance.get(id) == reason.as_ref(),
        }
    }

    /// Writes a line for each instance, so that damage affects only that one.
    fn encode(self) -> Result<Vec<u8>, Error> {
        let maintenance = self.maintenance.into_iter().map(|(id, reason)| Change::Maintenance(id, Some(reason)));
        let lines = self.added.into_values().map(Change::put).chain(maintenance).map(|change| line(&[change]));
        Ok(lines.collect::<Result<Vec<_>, _>>()?.concat())
    }
}

fn line(changes: &[Change]) -> Result<Vec<u8>, Error> {
    Ok([&encode(2, &changes)?[..], b"\n"].concat())
}

#[derive(Debug)]
pub(super) struct Store {
    data: PathBuf,
    saved: Stored,
    /// The bytes that may be appended before the file is rewritten.
    appendable_bytes: usize,
}

impl Store {
    /// Reads the file. Damage does not prevent startup: the file is renamed, and its intact lines are kept.
    pub(super) fn open(data: &Path) -> Self {
        let mut store = Self { data: data.into(), saved: Stored::default(), appendable_bytes: 0 };
        store.saved.apply(vec![Change::AgentChecks(Vec::new())]);
        let empty = store.saved.clone();
        let file = ChecksummedFile::new(data, SERVICES);
        let why = match file.read_bytes() {
            Ok(Some(bytes)) if !store.load(&bytes) => file.damaged(),
            Ok(_) => return store,
            Err(why) => why,
        };
        let backup = file.path().with_extension("json.damaged");
        let _ = std::fs::rename(file.path(), &backup);
        log::error!("{why}; it was moved to {}; repeat `quorate service add` and `maintenance`", backup.display());
        if store.saved != empty
            && let Err(error) = store.rewrite(store.saved.clone())
        {
            log::error!("cannot store the intact services again: {error}");
        }
        store
    }

    /// Applies what is intact in `bytes`, and returns whether that is all.
    fn load(&mut self, bytes: &[u8]) -> bool {
        if let Some(Content { added, maintenance }) = decode(1, bytes) {
            self.saved.apply(added.into_iter().map(Change::put).collect());
            self.saved.maintenance = maintenance.into_iter().map(|(key, reason)| (id_of(key), reason)).collect();
            return true;
        }
        let mut is_intact = true;
        let mut has_lines = false;
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            match decode(2, line) {
                Some(changes) => {
                    has_lines = true;
                    self.saved.apply(changes);
                }
                // A crash has interrupted the last append, which was not acknowledged.
                None if !line.ends_with(b"\n") => {}
                None => is_intact = false,
            }
        }
        is_intact && has_lines
    }

    pub(super) fn get(&self) -> &Stored {
        &self.saved
    }

    /// Applies `changes` durably, or not at all.
    pub(super) fn update(&mut self, mut changes: Vec<Change>) -> Result<(), Error> {
        changes.retain(|change| !self.saved.has(change));
        if changes.is_empty() {
            return Ok(());
        }
        let line = line(&changes)?;
        // After a failure, the end of the file is unknown.
        let appendable_bytes = std::mem::take(&mut self.appendable_bytes);
        if line.len() <= appendable_bytes && files::append(&self.data.join(SERVICES), &line).is_ok() {
            self.appendable_bytes = appendable_bytes - line.len();
            self.saved.apply(changes);
            return Ok(());
        }
        let mut next = self.saved.clone();
        next.apply(changes);
        self.rewrite(next)
    }

    fn rewrite(&mut self, next: Stored) -> Result<(), Error> {
        let bytes = next.clone().encode()?;
        files::write(&self.data, SERVICES, &bytes)?;
        self.appendable_bytes = bytes.len().max(REWRITE_BYTES_MIN);
        self.saved = next;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn put(port: usize) -> Vec<Change> {
        vec![Change::put(format!("web=:{port}").parse().unwrap())]
    }

    #[test]
    fn version_1_is_read_and_replaced_by_a_file_that_is_appended_to() {
        let dir = tempfile::tempdir().unwrap();
        let read = || fs::read(dir.path().join(SERVICES)).unwrap();
        let added = (1..=1000).map(|port| format!("web=:{port}").parse().unwrap()).collect();
        let maintenance = vec![(("web".into(), ":7".into()), "why".into())];
        fs::write(dir.path().join(SERVICES), encode(1, &Content { added, maintenance }).unwrap()).unwrap();

        let mut upgraded = Store::open(dir.path());
        assert_eq!(upgraded.get().added.keys().filter(|id| id.starts_with("web@")).count(), 1000);
        assert_eq!(upgraded.get().maintenance, BTreeMap::from([("web@:7".into(), "why".into())]));
        upgraded.update(put(2000)).unwrap();
        let before = read();
        upgraded.update(put(2001)).unwrap();
        assert_eq!(read().strip_prefix(&before[..]), Some(&line(&put(2001)).unwrap()[..]));
        assert_eq!(Store::open(dir.path()).get(), upgraded.get());
    }

    #[test]
    fn torn_append_is_dropped_and_damage_loses_only_its_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(SERVICES);
        let ids = || Vec::from_iter(Store::open(dir.path()).saved.added.into_keys());
        let lines = String::from_utf8([1, 2, 3].map(|port| line(&put(port)).unwrap()).concat()).unwrap();
        fs::write(&path, &lines[..lines.len() - 9]).unwrap();
        Store::open(dir.path()).update(put(4)).unwrap();
        assert_eq!(ids(), ["", "web@:1", "web@:2", "web@:4"]);
        assert!(!path.with_extension("json.damaged").exists());

        fs::write(&path, lines.replace("\":2\"", "\":9\"")).unwrap();
        assert_eq!([ids(), ids()], [["", "web@:1", "web@:3"]; 2]);
        assert!(path.with_extension("json.damaged").exists());
    }
}
