//! Remembers what an agent has refused to reload, for `status` and `doctor`.

use quorate_client::mutex::lock;
use quorate_protocol::limits::printable;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// What SIGHUP reloads. Each part succeeds or fails by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reloaded {
    Configuration,
    Certificate,
    #[cfg(feature = "gateway")]
    ApiCertificate,
}

/// The error of each part whose last reload failed. Clones share them. The default, for embedded agents, records nothing.
#[derive(Clone, Debug, Default)]
pub(super) struct ReloadRefusals(Option<Arc<Mutex<BTreeMap<Reloaded, String>>>>);

impl ReloadRefusals {
    pub(super) fn enabled() -> Self {
        Self(Some(Arc::default()))
    }

    /// Records the result of a reload. `None` means success.
    pub(super) fn set(&self, part: Reloaded, error: Option<String>) {
        let Some(errors) = &self.0 else { return };
        match error {
            Some(error) => lock(errors).insert(part, error),
            None => lock(errors).remove(&part),
        };
    }

    /// Describes all errors in one line, if there are any.
    pub(super) fn describe(&self, agent: &str) -> Option<String> {
        let errors: Vec<String> = lock(self.0.as_deref()?).values().cloned().collect();
        (!errors.is_empty()).then(|| printable(&format!("the last reload of {agent} failed: {}", errors.join("; "))))
    }
}
