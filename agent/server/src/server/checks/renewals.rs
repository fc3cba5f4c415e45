//! Preserves the states of TTL checks from a clean stop to the next start, in `renewals.json`.
//!
//! The file is not updated while the agent runs and would become stale, so it is deleted at startup. The file is
//! deleted rather than rewritten, because deletion also works on a full disk.

use super::running::CheckKey;
use super::store::{Key, id_of, key_of};
use crate::server::data_dir::checksummed_json::ChecksummedFile;
use crate::server::data_dir::files::sync_dir;
use crate::server::wall_clock::now_us;
use quorate_protocol::log;
use quorate_protocol::services::CheckState;
use quorate_protocol::services::registration::default_check_id;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;

const FILE: &str = "renewals.json";

/// The saved state of one TTL check. Version 1 of the file is a list of service keys and states.
#[derive(Debug, Serialize, Deserialize)]
enum Saved {
    /// The check passes until this time, in microseconds since the Unix epoch.
    Healthy(i64),
    /// The check is failing with this reason.
    Failing(String),
    /// What the other variants cannot express.
    Detailed { check: String, state: CheckState, output: String, until: i64 },
}

/// The state of one TTL check.
pub(super) struct Renewal {
    pub(super) key: CheckKey,
    pub(super) state: CheckState,
    pub(super) output: String,
    pub(super) time_left: Duration,
}

impl Renewal {
    fn encode(self) -> (Key, Saved) {
        let Self { key: CheckKey { check, instance }, state, output, time_left } = self;
        let until = now_us().saturating_add(i64::try_from(time_left.as_micros()).unwrap_or(0));
        let is_single = check == default_check_id(&instance);
        let saved = match state {
            CheckState::Passing if is_single && output.is_empty() => Saved::Healthy(until),
            CheckState::Failing if is_single => Saved::Failing(output),
            _ => Saved::Detailed { check, state, output, until },
        };
        (key_of(&instance), saved)
    }

    /// Returns `None` if the state has expired.
    fn decode((key, saved): (Key, Saved)) -> Option<Self> {
        let instance = id_of(key);
        let (check, state, output, until) = match saved {
            Saved::Healthy(until) => (default_check_id(&instance), CheckState::Passing, String::new(), until),
            Saved::Failing(reason) => (default_check_id(&instance), CheckState::Failing, reason, 0),
            Saved::Detailed { check, state, output, until } => (check, state, output, until),
        };
        let time_left = Duration::from_micros(u64::try_from(until.saturating_sub(now_us())).unwrap_or(0));
        let is_current = state == CheckState::Failing || !time_left.is_zero();
        is_current.then_some(Self { key: CheckKey { check, instance }, state, output, time_left })
    }
}

pub(super) fn save(data: &Path, renewals: impl Iterator<Item = Renewal>) {
    let renewals = Vec::from_iter(renewals.map(Renewal::encode));
    if !renewals.is_empty()
        && let Err(error) = ChecksummedFile::new(data, FILE).write(&renewals)
    {
        log::warn!("TTL checks must be renewed after the next start: {error}");
    }
}

/// Reads the TTL check states that were saved at the last stop, and deletes their file. If the deletion fails, the
/// states are ignored and the list is empty. Otherwise both this start and a later one would apply the same states.
pub(super) fn take(data: &Path) -> Vec<Renewal> {
    let file = ChecksummedFile::new(data, FILE);
    let renewals = file.read::<Vec<_>>().unwrap_or_default().into_iter().filter_map(Renewal::decode).collect();
    std::fs::remove_file(file.path()).and_then(|()| sync_dir(data)).map_or_else(|_| Vec::new(), |()| renewals)
}
