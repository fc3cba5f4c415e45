//! Checks the agents' access tables, the certificates that they sign, and who has the signing key.
//!
//! The limits on tokens and renewals are checked on the certificates alone, without the table's own rules.

use super::InvariantChecker;
use super::access_observations::Shown;
use crate::machine::access::{AccessTable, Delta, IssuedKey};
use crate::machine::old_levels;
use crate::machine::registry::Command;
use crate::node::AccessFile;
use crate::sim::access_files;
use crate::sim::access_request::Enrolment;
use crate::sim::counters::Counters;
use crate::sim::fake_signer::Certificate;
use crate::sim::invariant::Invariant;
use crate::sim::machine::Machine;
use quorate_protocol::access::{CredentialId, ROWS_MAX};
use quorate_protocol::codec;
use quorate_raft::NodeId;
use quorate_raft::wal::{Entry, EntryKind};

/// The number of versions of the table that are kept. Only the run with a large fleet has more.
const VERSIONS_MAX: usize = 4_096;

impl InvariantChecker {
    /// Returns the committed access table.
    pub(in crate::sim) fn access_table(&self) -> &AccessTable {
        &self.access.table
    }

    pub(in crate::sim) fn access_counts(&self) -> &Counters {
        &self.access.counters
    }

    /// Whether the key of the machine's certificate is revoked.
    pub(in crate::sim) fn is_revoked(&self, machine: &Machine) -> bool {
        machine.identity.certified.is_some_and(|(key, _)| self.access.table.is_revoked(&key, &machine.name))
    }

    /// Records the effect of a committed entry on the access table.
    pub(super) fn record_access(&mut self, entry: &Entry) {
        let (access, header) = (&mut self.access, entry.header());
        let command = (header.kind == EntryKind::Registry).then(|| codec::decode(&entry.payload(), "registry").ok());
        let Some(command) = command.flatten() else { return };
        if let Command::RaiseLevel { level } = command {
            access.level = access.level.max(level);
        }
        let before = access.table.clone();
        access.table.apply_registry_command(header.time, access.level, &command);
        if old_levels::has_renewal_chains(access.level) {
            self.check_removed_credentials(&before);
        }
        let access = &mut self.access;
        access.versions.insert(access.table.version(), access.table.clone());
        if access.versions.len() > VERSIONS_MAX {
            access.versions.pop_first();
        }
        if let Command::Access(change) = &command
            && let Some((node, _)) = change.removed_agent()
        {
            access.revoked_nodes.insert(node);
            access.counters.count("agents revoked");
        }
        let Some(open) = access.table.authority() else { return };
        let changed = access.table.credentials_changed_since(&before).filter_map(|(_, new)| new);
        access.listed.extend(changed.filter_map(|it| Some((it.id, it.key()?.generation))));
        if access.authorities.insert(open.generation, open.key).is_none() && open.generation > 1 {
            access.rotations.push((header.index.0, open.key));
            access.counters.count(if open.link.is_empty() { "rotations without a link" } else { "rotations" });
        }
    }

    /// Checks that each key that the table has lost since `before` is revoked, together with its renewals. Only
    /// the dropped keys of a large fleet reach the limit on expired keys.
    fn check_removed_credentials(&mut self, before: &AccessTable) {
        let table = self.access.table.clone();
        let removed = table.credentials_changed_since(before).filter_map(|(old, new)| old.filter(|_| new.is_none()));
        let is_full = || table.credentials().nth(ROWS_MAX).is_some();
        for id in removed.filter(|it| it.key().is_some() && !(it.is_dropped() && is_full())).map(|it| it.id) {
            self.check(table.revocation(&id).is_some(), Invariant::KeyRevocable, || {
                format!("the key {id} is neither listed nor revoked any more")
            });
            let is_adjacent = |key: &IssuedKey| key.origin == Some(id) || key.successor == Some(id);
            let survivor = table.credentials().find(|it| it.key().is_some_and(is_adjacent));
            self.check(survivor.is_none(), Invariant::KeyRevocable, || {
                format!("the key {id} is revoked, but not its renewal {survivor:?}")
            });
        }
    }

    /// Checks that most voters have stored the key of each authority that was just committed. A lost disk counts,
    /// because it may have had the key.
    pub(super) fn check_rotations(&mut self, machines: &[Machine]) {
        for (index, key) in std::mem::take(&mut self.access.rotations) {
            let has_key = |node: NodeId| {
                machines.iter().find(|m| m.node == node).is_none_or(|m| access_files::has_key(&m.disk, key))
            };
            let configuration = self.configurations.range(..=index).next_back();
            let is_durable = configuration.is_some_and(|(_, c)| c.is_true_of_a_quorum(has_key));
            self.check(is_durable, Invariant::SigningKeyDurable, || {
                format!("entry {index} switches to the authority {key}, whose key most voters have not stored")
            });
        }
    }

    /// Checks a table that an agent begins to enforce, at its start or later.
    pub(in crate::sim) fn on_table_enforced(&mut self, by: &Machine, table: &AccessTable, at: u64) {
        let (name, version, before) = (&by.name, table.version(), by.promises.enforced);
        self.check(version >= before, Invariant::AccessTrue, || {
            format!("{name} goes back from version {before} of the access table to {version}")
        });
        self.check_revocations(by, table, "enforces");
        if version > 0 {
            self.access
                .unchecked
                .push((at, Shown::Table { name: name.clone(), table: table.clone(), is_light: by.is_light }));
        }
    }

    /// Checks that the file of an agent has the revocations that it has confirmed.
    pub(in crate::sim) fn on_revocation_confirmed(&mut self, by: &Machine) {
        let stored =
            if let AccessFile::Valid(copy) = access_files::load_table(&by.disk) { Some(copy.table) } else { None };
        self.check_revocations(by, &stored.unwrap_or_default(), "has stored");
    }

    fn check_revocations(&mut self, by: &Machine, table: &AccessTable, verb: &str) {
        let missing = by.promises.revoked.iter().find(|id| table.revocation(id).is_none());
        self.check(missing.is_none(), Invariant::RevocationStays, || {
            format!("{} has confirmed the revocation of {missing:?}, but {verb} a table without it", by.name)
        });
    }

    pub(in crate::sim) fn on_revocation_reported(&mut self, ids: &[CredentialId]) {
        self.access.reported_revoked.extend(ids);
    }

    pub(in crate::sim) fn on_token_requested(&mut self, id: CredentialId, uses: u32) {
        self.access.uses.insert(id, uses);
    }

    pub(in crate::sim) fn on_enrolment_sent(&mut self, Enrolment { proof, key }: Enrolment) {
        self.access.is_too_late.entry(key).or_insert(self.access.reported_revoked.contains(&proof));
    }

    pub(in crate::sim) fn on_certificate(&mut self, Enrolment { proof, key }: Enrolment, signed: Certificate, at: u64) {
        let keys = self.access.certified.entry(proof).or_default();
        keys.insert(key);
        let count = keys.len();
        match self.access.uses.get(&proof).copied() {
            Some(uses) => self.check(count <= uses as usize, Invariant::TokenUses, || {
                format!("the token {proof} has {uses} uses, but was exchanged for {count} certificates")
            }),
            None => self.check(count == 1, Invariant::RenewedOnce, || format!("the key {proof} was renewed twice")),
        }
        self.check(self.access.is_too_late.get(&key) != Some(&true), Invariant::RevocationStays, || {
            format!("{proof} was reported as revoked, and then exchanged for a certificate")
        });
        self.check(signed.key == key, Invariant::CertificateListed, || format!("{signed:?} is not for the key {key}"));
        self.access.unchecked.push((at, Shown::Certificate(signed)));
    }

    /// Checks what agents have shown before `at`, and who has the key of the open authority.
    pub(in crate::sim) fn check_access(&mut self, machines: &[Machine], at: u64) {
        // A leader can lose power between applying an entry and showing its commit index to the checker. Its table, and
        // the certificates that follow it, are then checked once the next leader has committed that version or a later one.
        let committed = self.access.table.version();
        let is_due = |(shown_at, shown): &&(u64, Shown)| {
            *shown_at < at && !matches!(shown, Shown::Table { table, .. } if table.version() > committed)
        };
        let due = self.access.unchecked.iter().take_while(is_due).count();
        let due: Vec<_> = self.access.unchecked.drain(..due).collect();
        for (_, shown) in due {
            let access = &self.access;
            match shown {
                Shown::Table { name, table, is_light } => {
                    let empty = AccessTable::default();
                    let is_copy_of = |committed: &AccessTable| match is_light {
                        true => Delta::for_light_agent(&empty, committed) == Delta::between(&empty, &table),
                        false => *committed == table,
                    };
                    self.check(
                        access.versions.get(&table.version()).is_some_and(is_copy_of),
                        Invariant::AccessTrue,
                        || format!("version {} of the access table on {name} was never committed", table.version()),
                    );
                }
                Shown::Certificate(it) => {
                    let is_listed = access.listed.contains(&(it.key, it.generation));
                    let is_signed = access.authorities.get(&it.generation) == Some(&it.signed_with);
                    self.check(is_listed && is_signed, Invariant::CertificateListed, || {
                        format!("the committed table does not justify {it:?}")
                    });
                }
            }
        }
        let (head, revoked) = (self.access.table.head(), &self.access.revoked_nodes);
        let Some(open) = head.authorities.last() else { return };
        let may_have_key =
            |node| head.holders.contains_key(&node) && (head.is_rotation_due || !revoked.contains(&node));
        let wrong = machines.iter().find(|m| !may_have_key(m.node) && access_files::has_key(&m.disk, open.key));
        self.check(wrong.is_none(), Invariant::SigningKeyConfined, || {
            format!("{:?} has the signing key, but is revoked or no holder", wrong.map(|m| &m.name))
        });
    }
}
