//! Remembers what an agent has refused to reload, for `status` and `doctor`.

use quorate_protocol::limits::printable;
use std::collections::BTreeMap;
use tokio::sync::watch;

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
pub(super) struct ReloadRefusals(Option<watch::Sender<BTreeMap<Reloaded, String>>>);

impl ReloadRefusals {
    pub(super) fn enabled() -> Self {
        Self(Some(watch::Sender::default()))
    }

    /// Records the result of a reload. `None` means success.
    pub(super) fn set(&self, part: Reloaded, error: Option<String>) {
        let Some(errors) = &self.0 else { return };
        errors.send_modify(|errors| match error {
            Some(error) => drop(errors.insert(part, error)),
            None => drop(errors.remove(&part)),
        });
    }

    /// Calls `start`, waits for the result that it causes, and returns the error of `part`.
    pub(super) async fn result_of(&self, part: Reloaded, start: impl FnOnce()) -> Option<String> {
        let results = self.0.as_ref().map(watch::Sender::subscribe);
        start();
        let mut results = results?;
        results.changed().await.ok()?;
        results.borrow().get(&part).cloned()
    }

    /// Describes all errors in one line, if there are any.
    pub(super) fn describe(&self, agent: &str) -> Option<String> {
        let errors: Vec<String> = self.0.as_ref()?.borrow().values().cloned().collect();
        (!errors.is_empty()).then(|| printable(&format!("the last reload of {agent} failed: {}", errors.join("; "))))
    }
}
