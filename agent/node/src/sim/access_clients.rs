//! Admins change the access table, clients log in and renew, and agents join and renew, each through any agent.
//!
//! Agents follow the protocol of the server. Clients also use tokens too often, and renew copies of their keys.

use super::access_request::{Enrolment, SentAccessRequest};
use super::client::{OperationKind, OperationOutcome, access_request};
use super::event::Event;
use super::fake_signer::{Certificate, new_key};
use super::invariant::Invariant;
use super::logs::LogName;
use super::machine::Machine;
use super::plan::{MS, SECOND, letter};
use super::random::Random;
use super::world::World;
use crate::node::{Certified, EnrolCall, Input, JoiningAgent, Reply, SigningInput};
use quorate_protocol::access::{
    AccessRequest, AccessResponse, CredentialId, Grant, JoinTerms, NewToken, Owner, OwnerRole, Resource, RevokeTarget,
    Right,
};
use quorate_protocol::api::Code;
use quorate_protocol::codec;
use quorate_protocol::wire::enrol::NAMESAKE_PHRASE;

const TIMEOUT_US: u64 = 3 * SECOND;
const CLIENTS: [&str; 3] = ["app", "red/app", "blue/app"];
/// Clients choose among this many of the newest credentials.
const RECENT: usize = 3;
/// The share of certificates whose response is lost, in thousandths.
const LOST_RESPONSES: u64 = 150;

fn recent<T: Copy>(random: &mut Random, all: &[T]) -> Option<T> {
    random.pick(&all[all.len().saturating_sub(RECENT)..])
}

impl World {
    /// Takes one step of all admins, clients and agents. Agents continue after the fault phase.
    pub(super) fn step_access(&mut self) {
        let pause = self.streams.access.between(MS, self.plan.knobs.access_us);
        self.push(self.at + pause, Event::Access);
        self.checker.check_access(&self.machines, self.at);
        self.inquire();
        let Some(generation) = self.checker.access_table().authority().map(|open| open.generation) else { return };
        (0..self.machines.len()).for_each(|agent| self.step_identity(agent, generation));
        if self.clients_run {
            self.step_access_client(generation);
        }
    }

    fn step_access_client(&mut self, generation: u32) {
        let (random, clients) = (&mut self.streams.access, &self.access_clients);
        let name = random.pick(&CLIENTS).unwrap_or_default();
        let grant = Grant::new("red", Right::Read, Resource::Stream, format!("shared-{}/", random.below(3)));
        let (token, key) = (recent(random, &clients.tokens), recent(random, &clients.keys));
        let enrolments: Vec<Enrolment> = match random.below(20) {
            0..=2 => {
                self.create_token(Owner::new(name, OwnerRole::Append), generation);
                return;
            }
            3..=6 => (0..random.between(1, 3))
                .filter_map(|_| Some(Enrolment { proof: token?, key: new_key(random) }))
                .collect(),
            7..=9 => key.map(|proof| Enrolment { proof, key: new_key(random) }).into_iter().collect(),
            10 | 11 => recent(random, &clients.enrolments).into_iter().collect(),
            choice => {
                let request = match (choice, if random.chance(500) { token } else { key }) {
                    (12, _) => AccessRequest::Revoke(RevokeTarget::Name(name.into())),
                    (13, Some(id)) => AccessRequest::Revoke(RevokeTarget::Id(id.short())),
                    (14, _) => AccessRequest::Grant(grant),
                    (15, _) => AccessRequest::RemoveGrant(grant),
                    (16, _) => AccessRequest::SetShare(random.between(24, 26) as u8),
                    _ => return,
                };
                self.send_access_request(request);
                return;
            }
        };
        for enrolment in enrolments {
            self.access_clients.enrolments.push(enrolment);
            self.send_enrolment(enrolment, None);
        }
    }

    /// Requests a join token, and returns its id and the operation.
    fn create_token(&mut self, owner: Owner, generation: u32) -> (CredentialId, Option<usize>) {
        let random = &mut self.streams.access;
        let (id, uses, mut ttl_secs) = (new_key(random), random.between(1, 3) as u32, 3_600);
        if !owner.is_agent() {
            ttl_secs = random.log_between(1, 60);
            self.access_clients.tokens.push(id);
        }
        self.checker.on_token_requested(id, uses);
        let join = Some(JoinTerms { uses, cert_ttl_secs: None, generation });
        (id, self.send_access_request(AccessRequest::CreateToken(NewToken { id, owner, ttl_secs, join })))
    }

    /// Lets an agent join, or renew its certificate if that is due.
    fn step_identity(&mut self, agent: usize, generation: u32) {
        let machine = &self.machines[agent];
        let identity = &machine.identity;
        let is_waiting = identity.operation.is_some_and(|number| self.operations[number].outcome.is_none());
        if is_waiting || !machine.is_participant() || machine.starting || self.held_down.contains(&agent) {
            return;
        }
        let proof = match (identity.certified, identity.token) {
            (None, None) if self.plan.knobs.has_cluster_token => machine.own_token(),
            (None, None) => {
                let (token, operation) = self.create_token(Owner::new("", OwnerRole::Agent), generation);
                let identity = &mut self.machines[agent].identity;
                (identity.token, identity.pending, identity.operation) = (Some(token), None, operation);
                return;
            }
            (None, Some(token)) => token,
            (Some((key, signed_by)), _) => {
                let known = machine.access_table().and_then(|table| table.authority());
                let is_closed = known.is_some_and(|open| open.generation > signed_by);
                let is_old = self.clients_run && self.at >= identity.renew_at_us;
                if !machine.is_up() || !(is_closed || is_old || identity.pending.is_some()) {
                    return;
                }
                key
            }
        };
        let joining = identity.certified.is_none().then_some(agent);
        let key = *self.machines[agent].identity.pending.get_or_insert_with(|| new_key(&mut self.streams.access));
        self.machines[agent].identity.operation = self.send_enrolment(Enrolment { proof, key }, joining);
    }

    fn any_running_agent(&mut self) -> Option<usize> {
        let running: Vec<usize> = (0..self.machines.len()).filter(|m| self.machines[*m].accepts_requests()).collect();
        self.streams.access.pick(&running)
    }

    /// Sends an admin's request to any agent.
    pub(super) fn send_access_request(&mut self, request: AccessRequest) -> Option<usize> {
        let machine = self.any_running_agent()?;
        let body = access_request(&request, TIMEOUT_US);
        let number = self.send_body(None, machine, OperationKind::Access, TIMEOUT_US, body)?;
        self.log(format_args!("    {request:?}"));
        self.access_clients.sent.insert(number, SentAccessRequest::Admin(request, self.at));
        Some(number)
    }

    fn send_enrolment(&mut self, enrolment: Enrolment, joining: Option<usize>) -> Option<usize> {
        // A cluster token is presented only to an agent that has proved it.
        let provers =
            joining.filter(|_| self.plan.knobs.has_cluster_token).map(|it| self.members_at_join_addresses(it));
        let joining = joining.map(|agent| &self.machines[agent]);
        let agent_name = joining.map(|it| it.name.clone());
        let agent =
            joining.map(|it| JoiningAgent { node: it.node, is_namesake: it.lineage.stored.is_namesake, addr: it.addr });
        let machine = match provers {
            Some(provers) => self.streams.access.pick(&provers)?,
            None => self.any_running_agent()?,
        };
        self.checker.on_enrolment_sent(enrolment);
        let call = EnrolCall { proof: enrolment.proof, csr: enrolment.key.0.into(), agent_name };
        let input = |id, deadline| Input::Signing(SigningInput::Enrol { id, deadline, call, agent });
        let number = self.send_input(machine, LogName::Main, OperationKind::Access, TIMEOUT_US, input)?;
        self.log(format_args!("    {enrolment:?}"));
        self.access_clients.sent.insert(number, SentAccessRequest::Enrol(enrolment));
        Some(number)
    }

    pub(super) fn on_access_outcome(&mut self, number: usize, outcome: &OperationOutcome) {
        let (Some(sent), OperationOutcome::Answered(result)) = (self.access_clients.sent.remove(&number), outcome)
        else {
            return;
        };
        let agent = self.machines.iter().position(|machine| machine.identity.operation == Some(number));
        let is_decoded = match (sent, result) {
            (SentAccessRequest::Admin(request, sent_at), Ok(Reply::Machine(body))) => {
                codec::decode(body, "response").map(|it| self.on_admin_response(&request, sent_at, it)).is_ok()
            }
            (SentAccessRequest::Enrol(enrolment), Ok(Reply::Machine(body))) => {
                let chain = codec::decode::<Certified>(body, "response").map(|it| it.chain).unwrap_or_default();
                let certificate = chain.first().and_then(|first| codec::decode(first, "certificate").ok());
                certificate.map(|certificate| self.on_certificate(agent, enrolment, certificate)).is_some()
            }
            (sent, Err(failure)) => {
                self.log(format_args!("    {sent:?}: {}", failure.what));
                if let Some(agent) = agent.filter(|_| failure.what.contains(NAMESAKE_PHRASE)) {
                    self.machines[agent].lineage.stored.is_namesake = true;
                }
                if matches!(sent, SentAccessRequest::Enrol(_)) && failure.code == Code::NotAuthorised {
                    self.counters.count("enrolments refused");
                    // The token was never listed, or a rotation has voided it.
                    agent.into_iter().for_each(|agent| self.machines[agent].identity.token = None);
                }
                true
            }
            (_, Ok(_)) => false,
        };
        if !is_decoded {
            self.checker.report_violation(Invariant::Decodes, "a response about access does not decode".into());
        }
    }

    fn on_admin_response(&mut self, request: &AccessRequest, sent_at: u64, response: AccessResponse) {
        match (request, response) {
            (AccessRequest::Revoke(_), AccessResponse::Revoked(result)) => {
                self.counters.count(if result.silent.is_empty() {
                    "revocations"
                } else {
                    "revocations with silent agents"
                });
                let ids: Vec<CredentialId> = result.revoked.iter().filter_map(|it| it.id).collect();
                self.checker.on_revocation_reported(&ids);
                // A name may belong to a new disk by now. The leader also remembers the confirmation of an agent that
                // has lost its file since, until that agent is back.
                let has_confirmed = |m: &&mut Machine| {
                    result.confirmed.contains(&m.name)
                        && !result.silent.contains(&m.name)
                        && m.promises.since_us < sent_at
                        && (m.promises.since_us == 0 || m.promises.saved > 0)
                };
                for machine in self.machines.iter_mut().filter(has_confirmed) {
                    machine.promises.revoked.extend(&ids);
                    self.checker.on_revocation_confirmed(machine);
                }
            }
            (_, AccessResponse::Granted { has_changed: true }) => self.counters.count("grants changed"),
            _ => {}
        }
    }

    fn on_certificate(&mut self, agent: Option<usize>, enrolment: Enrolment, certificate: Certificate) {
        let (key, generation) = (certificate.key, certificate.generation);
        let is_agent = certificate.owner.is_agent();
        self.checker.on_certificate(enrolment, certificate, self.at);
        if self.clients_run && self.streams.access.chance(LOST_RESPONSES) {
            return self.counters.count("certificates lost");
        }
        let Some(agent) = agent else {
            if !is_agent && !self.access_clients.keys.contains(&key) {
                let is_login = self.access_clients.tokens.contains(&enrolment.proof);
                self.counters.count(if is_login { "clients logged in" } else { "clients renewed" });
                self.access_clients.keys.push(key);
                // A copy of the renewed key asks for a successor of its own.
                if !is_login && self.clients_run {
                    let key = new_key(&mut self.streams.access);
                    self.send_enrolment(Enrolment { key, ..enrolment }, None);
                }
            }
            return;
        };
        self.log(format_args!("{} has a certificate for {key} from generation {generation}", letter(agent)));
        let ttl_us = self.plan.knobs.cert_ttl_secs * SECOND;
        let identity = &mut self.machines[agent].identity;
        (identity.pending, identity.renew_at_us) = (None, self.at + ttl_us * self.streams.access.between(45, 55) / 100);
        if identity.certified.replace((key, generation)).is_some() {
            self.present_certificate(agent);
            return self.counters.count("agents renewed");
        }
        self.counters.count("agents joined");
        self.start_at(agent, self.at + MS);
    }
}
