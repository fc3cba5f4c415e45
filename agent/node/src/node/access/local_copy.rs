//! This agent's copy of the access table: the newest version from its file, its own log or the leader.

use crate::machine::access::{AccessTable, Delta};
use crate::node::access_io::{AccessCopy, AccessFile, AccessMessage, AccessOutput};
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::{Class, Level, Output};
use crate::node::message::PeerMessage;
use quorate_protocol::codec;
use quorate_raft::{Mono, NodeId, mutant};
use std::time::Duration;

/// The maximum size of a delta. A full table of grants with the longest prefixes takes a third of it.
const DELTA_BYTES_MAX: usize = 64 << 20;
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A leader sends no table to an agent that is up to date. After this time, it would have begun to send one.
const CATCH_UP_TIME: Duration = Duration::from_secs(5);

/// The log and version of a copy.
type Stamp = ([u8; 16], u64);

fn stamp(copy: &AccessCopy) -> Stamp {
    (copy.log_id, copy.table.version())
}

/// The copy that this agent enforces, and the state of its file.
#[derive(Debug, Default)]
pub(super) struct LocalCopy {
    /// `None` while the agent has no valid copy.
    current: Option<AccessCopy>,
    /// Whether there is a file, valid or not.
    has_file: bool,
    saved: Option<Stamp>,
    saving: Option<Stamp>,
    /// When to repeat a write that has failed.
    retry_at: Option<Mono>,
    /// The start of a delta.
    partial: Vec<u8>,
    /// Whether [`AccessOutput::CaughtUp`] was emitted.
    has_caught_up: bool,
    /// The time since which a leader has been connected.
    led_since: Option<Mono>,
}

impl LocalCopy {
    pub(super) fn restore(cx: &Context, file: AccessFile) -> Self {
        match file {
            AccessFile::Valid(copy) => {
                Self { saved: Some(stamp(&copy)), current: Some(copy), has_file: true, ..Self::default() }
            }
            AccessFile::Invalid => Self { has_file: true, ..Self::default() },
            AccessFile::Missing => {
                // If the log has used the table, the file was lost, and the checkpoint may lack recent revocations.
                let is_unused = cx.had_log && cx.state.access.version() == 0;
                let empty = AccessCopy { log_id: cx.log_id.unwrap_or_default(), table: AccessTable::default() };
                Self { current: is_unused.then_some(empty), ..Self::default() }
            }
        }
    }

    pub(super) fn table(&self) -> Option<&AccessTable> {
        self.current.as_ref().map(|copy| &copy.table)
    }

    /// Returns the table, unless it comes from another log than this agent's.
    pub(super) fn table_of_own_log(&self, cx: &Context) -> Option<&AccessTable> {
        self.current.as_ref().filter(|copy| Some(copy.log_id) == cx.log_id).map(|copy| &copy.table)
    }

    /// Returns the version of the log `log_id` that this agent would enforce after a restart.
    pub(super) fn saved_version(&self, log_id: [u8; 16]) -> Option<u64> {
        self.saved.filter(|(id, _)| *id == log_id).map(|(_, version)| version)
    }

    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Mono) {
        if let Some(log_id) = cx.log_id.filter(|_| cx.applied.halted.is_none() && !cx.applied.lacks_state) {
            let (copy, is_leader) = (AccessCopy { log_id, table: cx.state.access.clone() }, cx.is_ready_leader());
            self.offer(cx, copy, is_leader);
        }
        self.led_since = cx.reachable_leader(host).map(|_| self.led_since.unwrap_or(now));
        let has_waited = self.led_since.is_some_and(|since| now.since(since) >= CATCH_UP_TIME);
        if cx.is_ready_leader() || has_waited && self.partial.is_empty() {
            self.set_caught_up(cx);
        }
        self.save(host, cx, now);
    }

    fn set_caught_up(&mut self, cx: &mut Context) {
        if !std::mem::replace(&mut self.has_caught_up, true) {
            cx.emit(Output::Access(AccessOutput::CaughtUp));
        }
    }

    /// Adopts `copy` if it is newer. Only the leader's copy can replace an invalid one, or one from another log.
    fn offer(&mut self, cx: &mut Context, copy: AccessCopy, is_from_leader: bool) {
        let is_newer = match &self.current {
            Some(own) if own.log_id == copy.log_id => {
                copy.table.version() > own.table.version()
                    || mutant!(OlderAccessTableAdopted) && copy.table != own.table
            }
            _ => is_from_leader,
        };
        if is_newer {
            cx.emit(Output::Access(AccessOutput::Publish(copy.table.clone())));
            self.current = Some(copy);
        }
    }

    fn save(&mut self, host: &Host, cx: &mut Context, now: Mono) {
        let Some(copy) = self.current.as_ref().filter(|copy| self.saved != Some(stamp(copy))) else { return };
        // An empty table needs a file only if the agent must serve shards after a restart without the main log.
        let needs_file = copy.table.version() > 0 || self.has_file || host.shards.catalog().is_enabled();
        if needs_file && self.saving.is_none() && self.retry_at.is_none_or(|at| at <= now) {
            (self.saving, self.has_file) = (Some(stamp(copy)), true);
            cx.emit(Output::Access(AccessOutput::Save(copy.clone())));
        }
    }

    pub(super) fn on_saved(&mut self, host: &Host, cx: &mut Context, now: Mono, result: Result<(), String>) {
        let written = self.saving.take();
        if let Err(why) = result {
            if self.retry_at.replace(now.after(SAVE_RETRY_INTERVAL)).is_none() {
                cx.note(Level::Error, format!("the access table applies, but cannot be stored yet: {why}"));
            }
            return;
        }
        (self.saved, self.retry_at) = (written, None);
        if let Some(leader) = cx.reachable_leader(host) {
            self.report(cx, leader);
        }
        self.save(host, cx, now);
    }

    /// Handles a probe or a chunk. Only the leader's are accepted, and no agent passes them on.
    pub(super) fn on_message(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Mono,
        node: NodeId,
        message: AccessMessage,
    ) {
        let (AccessMessage::Probe { log_id, .. } | AccessMessage::Chunk { log_id, .. }) = message else { return };
        if cx.followed_leader(host) != Some(node) || cx.followed_log_id(host).is_some_and(|own| own != log_id) {
            return;
        }
        let table = match message {
            AccessMessage::Chunk { offset, total, bytes, .. } => self.receive(offset as usize, total as usize, &bytes),
            _ => {
                self.partial = Vec::new();
                matches!(message, AccessMessage::Probe { is_empty: true, .. }).then(AccessTable::default)
            }
        };
        if let Some(table) = table {
            self.offer(cx, AccessCopy { log_id, table }, true);
            self.set_caught_up(cx);
            self.save(host, cx, now);
        }
        self.report(cx, node);
    }

    /// Adds a chunk to the delta, and returns the new table once that is complete.
    fn receive(&mut self, offset: usize, total: usize, bytes: &[u8]) -> Option<AccessTable> {
        let mut delta = std::mem::take(&mut self.partial);
        if offset == 0 {
            delta.clear();
        }
        if offset != delta.len() || total > DELTA_BYTES_MAX || offset + bytes.len() > total {
            return None;
        }
        delta.extend_from_slice(bytes);
        if delta.len() < total {
            self.partial = delta;
            return None;
        }
        let delta: Delta = codec::decode(&delta, "change of the access table").ok()?;
        delta.apply_to(&self.table().cloned().unwrap_or_default())
    }

    fn report(&self, cx: &mut Context, leader: NodeId) {
        let log_id = self.current.as_ref().map(|copy| copy.log_id).unwrap_or_default();
        let (version, saved) = (self.table().map(AccessTable::version), self.saved_version(log_id));
        let saved = if mutant!(AccessConfirmedUnsaved) { version } else { saved };
        let report = AccessMessage::Report { log_id, version, saved, received: self.partial.len() as u32 };
        cx.send(leader, Class::Peer, PeerMessage::Access(Box::new(report)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::access::{Credential, Detail, IssuedKey, Revocation, Row};
    use quorate_protocol::access::{
        CredentialId, CredentialKind, Grant, Owner, OwnerRole, REVOCATIONS_MAX, ROWS_MAX, Resource, Right,
    };

    /// The table has the most grants, expired keys and revocations, each with the longest names.
    #[test]
    fn largest_table_fits_into_a_delta() {
        let (id, label) = (CredentialId([255; 32]), "x".repeat(63));
        let (by, max) = (format!("{label}/{label}"), Some(id));
        let owner = Owner::new(&by, OwnerRole::Append);
        let size = |row: Row| codec::encode_named(&row).len();
        let grants = (0..).map(|len| Grant::new(&label, Right::Write, Resource::Key, "x".repeat(len)).in_store(&label));
        let grant = grants.take_while(|grant| grant.check().is_ok()).last().unwrap();
        let (cert_ttl_secs, node, expires) = (u64::MAX, Some(NodeId::MAX), i64::MAX);
        let key = IssuedKey {
            generation: u32::MAX,
            cert_ttl_secs,
            origin: max,
            successor: max,
            is_reused: true,
            node,
            is_light: true,
            is_dropped: true,
        };
        let key = Credential {
            id,
            owner: owner.clone(),
            by: by.clone(),
            created: expires,
            expires,
            detail: Detail::Key(key),
        };
        let (kind, creator) = (CredentialKind::JoinToken, Some(by.clone()));
        let revocation = Revocation {
            id,
            kind,
            owner,
            expires,
            by: by.clone(),
            creator,
            closes: Some(u32::MAX),
            chain: max,
            detail: None,
        };
        let total = ROWS_MAX * (size(Row::Grant { grant, by }) + size(Row::Credential(key)))
            + REVOCATIONS_MAX * size(Row::Revocation(revocation));
        assert!(total < DELTA_BYTES_MAX, "{total}");
    }
}
