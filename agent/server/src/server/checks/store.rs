//! Persists run-time changes to services in `services.json`.

use crate::config::CheckedService;
use crate::server::data_dir::archive::SERVICES;
use crate::server::data_dir::checksummed_json::ChecksummedFile;
use crate::server::error::Error;
use quorate_protocol::log;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// The name and the address of a service.
pub(super) type Key = (String, String);

pub(super) fn key_of(service: &CheckedService) -> Key {
    (service.name.clone(), service.address.clone())
}

/// The contents of `services.json`, version 1.
#[derive(Default, Serialize, Deserialize)]
struct Content {
    added: Vec<CheckedService>,
    maintenance: Vec<(Key, String)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stored {
    /// The services that were added at run time.
    pub(super) added: BTreeMap<Key, CheckedService>,
    /// The services in maintenance mode, each with its reason.
    pub(super) maintenance: BTreeMap<Key, String>,
}

#[derive(Debug)]
pub(super) struct Store {
    file: ChecksummedFile,
    saved: Stored,
}

impl Store {
    /// Reads the file. A corrupt file is renamed and does not prevent startup.
    pub(super) fn open(data: &Path) -> Self {
        let file = ChecksummedFile::new(data, SERVICES);
        let Content { added, maintenance } = file.read().unwrap_or_else(|why| {
            let backup = file.path().with_extension("json.damaged");
            let _ = std::fs::rename(file.path(), &backup);
            log::error!("{why}; it was moved to {}; repeat `quorate service add` and `maintenance`", backup.display());
            Content::default()
        });
        let added = added.into_iter().map(|service| (key_of(&service), service)).collect();
        Self { file, saved: Stored { added, maintenance: maintenance.into_iter().collect() } }
    }

    pub(super) fn get(&self) -> &Stored {
        &self.saved
    }

    /// Applies `change` durably, or not at all.
    pub(super) fn update(&mut self, change: impl FnOnce(&mut Stored)) -> Result<(), Error> {
        let mut next = self.saved.clone();
        change(&mut next);
        if next != self.saved {
            self.file.write(&Content {
                added: next.added.values().cloned().collect(),
                maintenance: next.maintenance.clone().into_iter().collect(),
            })?;
            self.saved = next;
        }
        Ok(())
    }
}
