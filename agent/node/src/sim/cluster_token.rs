//! What machines do with cluster tokens: provisional certificates, inquiries at join addresses, and edits of the file.

use super::access_files;
use super::fake_signer::{self, CLUSTER_TOKEN, LIGHT_TOKEN};
use super::machine::Machine;
use super::plan::TokenFile;
use super::world::World;
use crate::bootstrap::{Keys, SymbolicKeys};
use crate::entry::Survey;
use crate::machine::access::Authority;
use crate::node::{AccessFile, Founding, Input, SigningInput};
use quorate_protocol::access::{CredentialId, NewClusterToken};

const PROVISIONAL_KEY: CredentialId = CredentialId([0xc0; 32]);

impl Machine {
    pub(super) fn is_provisional(&self) -> bool {
        self.identity.certified.is_some_and(|(_, generation)| generation == Authority::PROVISIONAL_GENERATION)
    }

    pub(super) fn sign_provisional(&mut self) {
        let key = CredentialId(SymbolicKeys(self.node).public());
        self.identity.certified = Some((key, Authority::PROVISIONAL_GENERATION));
        self.identity.renew_at_us = u64::MAX;
        self.identity.has_foreign_certificate = self.tokens == TokenFile::Wrong;
    }

    /// Whether `other` has a provisional certificate that this agent does not trust, or no longer does.
    pub(super) fn refuses_provisional(&self, other: &Self) -> bool {
        let Some((key, _)) = other.identity.certified.filter(|_| other.is_provisional()) else { return false };
        match self.access_table().filter(|table| table.is_founded()) {
            _ if self.identity.has_foreign_certificate || other.identity.has_foreign_certificate => true,
            Some(table) => table.credential(&key).is_none(),
            None => !self.is_provisional(),
        }
    }

    /// Returns the cluster token with which this agent joins.
    pub(super) fn own_token(&self) -> CredentialId {
        if self.is_light { LIGHT_TOKEN } else { CLUSTER_TOKEN }
    }

    /// Returns the tokens of this cluster that the agent can prove.
    fn cluster_tokens(&self) -> Vec<NewClusterToken> {
        let ids: &[CredentialId] = match self.tokens {
            TokenFile::Wrong => &[],
            _ if self.is_light => &[LIGHT_TOKEN],
            TokenFile::Servers => &[CLUSTER_TOKEN],
            TokenFile::Both => &[CLUSTER_TOKEN, LIGHT_TOKEN],
        };
        ids.iter().map(|id| NewClusterToken { id: *id, is_light: *id == LIGHT_TOKEN }).collect()
    }

    pub(super) fn log_id(&self) -> Option<[u8; 16]> {
        self.process.as_ref()?.log_id
    }
}

impl World {
    /// Returns what `machine` would record as the first leader, unless it has seen the founding complete.
    pub(super) fn founding_of(&self, machine: usize) -> Option<Founding> {
        let machine = &self.machines[machine];
        let is_founded =
            matches!(access_files::load_table(&machine.disk), AccessFile::Valid(it) if it.table.is_founded());
        (machine.is_provisional() && !is_founded).then(|| Founding {
            authority: fake_signer::authority(Authority::PROVISIONAL_GENERATION, PROVISIONAL_KEY, false).0,
            cert_ttl_secs: self.plan.knobs.cert_ttl_secs,
            tokens: machine.cluster_tokens(),
        })
    }

    /// Returns the members of a cluster that `machine` reaches at its join addresses, and that prove its token.
    pub(super) fn members_at_join_addresses(&self, machine: usize) -> Vec<usize> {
        let asking = &self.machines[machine];
        let addrs: Vec<_> = asking.join.iter().flat_map(|name| self.resolve(machine, name)).flatten().collect();
        let answers = |other: &usize| {
            let it = &self.machines[*other];
            let has_token = it.cluster_tokens().iter().any(|token| token.id == asking.own_token());
            let is_member = it.accepts_requests() && (it.log_id().is_some() || !it.is_provisional());
            let is_reached = addrs.contains(&it.addr) && self.are_connected(machine, *other);
            is_member && is_reached && has_token && !it.identity.lacks_token && asking.tokens != TokenFile::Wrong
        };
        (0..self.machines.len()).filter(|other| *other != machine).filter(answers).collect()
    }

    pub(super) fn are_connected(&self, one: usize, other: usize) -> bool {
        self.network.is_open(one, other) && self.network.is_open(other, one)
    }

    pub(super) fn survey(&self, machine: usize) -> Survey {
        let members = self.members_at_join_addresses(machine);
        Survey {
            has_member: !members.is_empty(),
            has_same_cluster_id: !members.is_empty() && !self.machines[machine].identity.has_foreign_certificate,
            logs: members.iter().filter_map(|member| self.machines[*member].log_id()).collect(),
        }
    }

    pub(super) fn edit_tokens(&mut self, machine: usize, tokens: TokenFile) -> bool {
        let has_changed = std::mem::replace(&mut self.machines[machine].tokens, tokens) != tokens;
        let tokens = self.machines[machine].cluster_tokens();
        self.feed(machine, Input::Signing(SigningInput::ClusterTokens(tokens)));
        has_changed
    }

    pub(super) fn remove_stranger(&mut self, machine: usize) -> bool {
        let is_stranger = self.machines[machine].tokens == TokenFile::Wrong;
        if is_stranger {
            self.end_process(machine);
            (self.machines[machine].retired, self.machines[machine].identity.is_waiting) = (true, false);
        }
        is_stranger
    }
}
