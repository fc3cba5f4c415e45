//! Executes the outputs that concern the access table and the signing keys, as the server does.

use super::access_files;
use super::agent_identity::AgentIdentity;
use super::event::ProcessEvent;
use super::fake_signer::{self, FakeSigner, new_key};
use super::plan::{SECOND, letter};
use super::world::World;
use crate::machine::access::AccessTable;
use crate::node::{
    AccessCopy, AccessInput, AccessOutput, InitialAuthority, Input, SigningBoot, SigningInput, SigningKey,
};
use std::sync::Arc;

impl World {
    pub(super) fn has_own_authority(&self) -> bool {
        self.plan.knobs.access_us > 0
    }

    /// Gives an agent an authority and a certificate, as `agent --init` does.
    pub(super) fn create_authority(&mut self, machine: usize) {
        let (random, cert_ttl_secs) = (&mut self.streams.access, self.plan.knobs.cert_ttl_secs);
        let ((authority, secret), agent_key) = (fake_signer::authority(1, new_key(random), false), new_key(random));
        let machine = &mut self.machines[machine];
        let key = SigningKey { generation: 1, id: authority.key, secret };
        access_files::save_keys(&machine.disk, &[key]).expect("a new disk has no faults");
        let expires = machine.wall(self.at + cert_ttl_secs * SECOND).0 / SECOND as i64;
        machine.identity = AgentIdentity {
            certified: Some((agent_key, 1)),
            renew_at_us: self.at + cert_ttl_secs * SECOND / 2,
            initial: Some(InitialAuthority { authority, agent_key, expires, cert_ttl_secs }),
            ..AgentIdentity::default()
        };
    }

    /// Passes the signing keys to a process that has just started, and checks the table that it begins with.
    pub(super) fn start_access(&mut self, machine: usize) {
        let founding = self.founding_of(machine);
        let (has_own_authority, m) = (self.has_own_authority(), &mut self.machines[machine]);
        let now = m.clock(self.at);
        let Some(process) = &mut m.process else { return };
        if has_own_authority {
            let (signer, keys) = (Arc::new(FakeSigner(process.boot.into())), access_files::load_keys(&m.disk));
            let initial = m.identity.initial.clone().filter(|it| keys.iter().any(|key| key.id == it.authority.key));
            let boot = SigningBoot { signer, keys, initial, founding };
            process.node.handle(now, Input::Signing(SigningInput::Start(Box::new(boot))));
        }
        m.promises.enforced = m.promises.saved;
        if let Some(table) = process.node.access_table().cloned() {
            self.enforce(machine, &table);
        }
    }

    pub(super) fn access_output(&mut self, machine: usize, output: AccessOutput) {
        match output {
            AccessOutput::Publish(table) => self.enforce(machine, &table),
            AccessOutput::Save(copy) => self.save_later(machine, ProcessEvent::SaveAccessTable(copy)),
            // No operator changes the file of a simulated agent.
            AccessOutput::ReadSigningKeys | AccessOutput::CaughtUp => {}
        }
    }

    /// Checks a table that the agent enforces from now on, and closes its connections to revoked agents.
    fn enforce(&mut self, machine: usize, table: &AccessTable) {
        if self.machines[machine].foreign {
            return;
        }
        if !self.skips_access_tables {
            self.checker.on_table_enforced(&self.machines[machine], table, self.at);
        }
        self.machines[machine].promises.enforced = table.version();
        let run_id = self.machines[machine].start_count;
        if table.version() > 0 {
            self.log(format_args!("{} enforces version {} of the access table", letter(machine), table.version()));
            self.push_to(self.at, machine, run_id, ProcessEvent::CloseRevoked);
        }
    }

    pub(super) fn close_revoked(&mut self, machine: usize, run_id: u64) {
        for (link, side) in self.network.links_of(machine, run_id) {
            let other = self.network.links.get(&link).map(|link| link.ends[1 - side].machine);
            if other.is_some_and(|other| self.machines[machine].refuses(&self.machines[other])) {
                self.counters.count("revoked agents disconnected");
                self.link_down(link, side, "its key is revoked");
            }
        }
    }

    /// Schedules the replacement of a file after the time that its fsyncs take.
    pub(super) fn save_later(&mut self, machine: usize, write: ProcessEvent) {
        let (m, knobs) = (&self.machines[machine], &self.plan.knobs);
        let slow_us = m.slow_disk.filter(|(_, until)| *until > self.at).map(|(sync_us, _)| sync_us);
        let sync_us = slow_us.unwrap_or_else(|| self.streams.access.between(knobs.sync_us_min, knobs.sync_us_max));
        self.push_to(self.at + 2 * sync_us, machine, m.start_count, write);
    }

    pub(super) fn save_access_table(&mut self, machine: usize, copy: &AccessCopy) {
        let saved = if self.skips_access_tables {
            Ok(())
        } else {
            access_files::save_table(&self.machines[machine].disk, copy)
        };
        if saved.is_ok() {
            self.machines[machine].promises.saved = copy.table.version();
        }
        if let Some(result) = self.survive(machine, saved) {
            self.counters.add("access tables not saved", u64::from(result.is_err()));
            self.feed(machine, Input::Access(AccessInput::Saved(result)));
        }
    }

    pub(super) fn save_signing_keys(&mut self, machine: usize, keys: &[SigningKey]) {
        let saved = access_files::save_keys(&self.machines[machine].disk, keys);
        self.log(format_args!("{} stores the signing keys {keys:?}: {}", letter(machine), saved.is_ok()));
        if let Some(result) = self.survive(machine, saved) {
            self.counters.add("signing keys deleted", u64::from(keys.is_empty() && result.is_ok()));
            self.feed(machine, Input::Signing(SigningInput::Saved(result)));
        }
    }
}
