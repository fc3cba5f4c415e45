//! What the server does with a cluster token: it starts an agent with a provisional certificate, and turns it into a
//! joining one once it meets an established cluster.

use super::access_files;
use super::bootstrap_file;
use super::fake_signer;
use super::logs::LogName;
use super::machine::Machine;
use super::plan::letter;
use super::world::World;
use crate::bootstrap::{Keys, SymbolicKeys};
use crate::machine::access::Authority;
use crate::node::{AccessFile, Founding};
use quorate_protocol::access::{CredentialId, NewClusterToken};

const PROVISIONAL_KEY: CredentialId = CredentialId([0xc0; 32]);

impl Machine {
    pub(super) fn is_provisional(&self) -> bool {
        self.identity.certified.is_some_and(|(_, generation)| generation == Authority::PROVISIONAL_GENERATION)
    }

    /// Whether this agent no longer trusts the provisional authority, and `other` has an unlisted certificate from it.
    pub(super) fn refuses_provisional(&self, other: &Self) -> bool {
        let Some((key, _)) = other.identity.certified.filter(|_| other.is_provisional()) else { return false };
        match self.access_table().filter(|table| table.is_founded()) {
            Some(table) => table.credential(&key).is_none(),
            None => !self.is_provisional(),
        }
    }

    fn log_id(&self) -> Option<[u8; 16]> {
        self.process.as_ref()?.log_id
    }
}

impl World {
    /// Gives a machine that is about to start a provisional certificate, if it may found a cluster.
    pub(super) fn prepare_with_token(&mut self, machine: usize) {
        let (expect, m) = (self.plan.agents.get(machine).map_or(0, |it| it.expect), &mut self.machines[machine]);
        if m.identity.certified.is_none() && expect > 0 && !m.identity.has_met_cluster {
            let key = CredentialId(SymbolicKeys(m.node).public());
            m.identity.certified = Some((key, Authority::PROVISIONAL_GENERATION));
            m.identity.renew_at_us = u64::MAX;
        }
        m.expect = if m.is_provisional() { expect } else { 0 };
    }

    /// Returns what `machine` would record as the first leader, unless it has seen the founding complete.
    pub(super) fn founding_of(&self, machine: usize) -> Option<Founding> {
        let machine = &self.machines[machine];
        let is_founded =
            matches!(access_files::load_table(&machine.disk), AccessFile::Valid(it) if it.table.is_founded());
        (machine.is_provisional() && !is_founded).then(|| Founding {
            authority: fake_signer::authority(Authority::PROVISIONAL_GENERATION, PROVISIONAL_KEY, false).0,
            cert_ttl_secs: self.plan.knobs.cert_ttl_secs,
            tokens: vec![NewClusterToken { id: fake_signer::CLUSTER_TOKEN, is_light: false }],
        })
    }

    /// Lets each agent that waits to found a cluster ask the others whether they have one.
    pub(super) fn inquire(&mut self) {
        for machine in 0..self.machines.len() {
            let m = &self.machines[machine];
            if !m.is_up() || !m.is_provisional() || m.log_id().is_some() {
                continue;
            }
            let record = bootstrap_file::load(&*LogName::Main.folder(&m.disk), m.node).ok();
            let vote = record.and_then(|record| Some(record.bootstrap_vote?.proposal.id()));
            let holders = self.machines.iter().filter(|other| !other.identity.lacks_token);
            let logs: Vec<_> = holders.filter_map(Machine::log_id).collect();
            if !logs.is_empty() && vote.is_none_or(|own| !logs.contains(&own)) {
                self.log(format_args!("{} joins a cluster instead of founding one", letter(machine)));
                self.end_process(machine);
                self.empty_disk(machine);
                self.machines[machine].identity.has_met_cluster = true;
            }
        }
    }
}
