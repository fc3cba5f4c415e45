//! A cluster with an own authority, and the access table of its agents.

use std::sync::Arc;

use quorate_certs::{
    AgentName, ClusterId, Identity, Issued, JoinToken, KeyHash, KeyStatus, OwnAuthority, Policy, Principal, PrivateKey,
    Role, Subject, Validity,
};
use quorate_transport::{Endpoint, Limits, Options};

use crate::common::{Agent, PersistentState, loopback, options};

#[derive(Clone, Default)]
pub struct Table {
    pub authorities: Vec<Vec<u8>>,
    pub listed: Vec<KeyHash>,
    pub for_agents: Vec<KeyHash>,
    pub revoked: Vec<KeyHash>,
}

impl Policy for Table {
    fn authorities(&self) -> Vec<Vec<u8>> {
        self.authorities.clone()
    }

    fn certificate_status(&self, key: &KeyHash, _principal: &Principal) -> KeyStatus {
        self.joining_status(key)
    }

    fn joining_status(&self, key: &KeyHash) -> KeyStatus {
        match (self.revoked.contains(key), self.listed.contains(key)) {
            (true, _) => KeyStatus::Revoked,
            (false, true) => KeyStatus::Listed,
            (false, false) => KeyStatus::Unknown,
        }
    }

    fn is_for_agent(&self, key: &KeyHash) -> bool {
        self.for_agents.contains(key)
    }
}

pub struct OwnCluster {
    pub authority: OwnAuthority,
    pub table: Table,
}

impl OwnCluster {
    pub fn new() -> Self {
        let authority = OwnAuthority::create(ClusterId::random().unwrap()).unwrap();
        Self { table: Table { authorities: vec![authority.certificate().to_vec()], ..Table::default() }, authority }
    }

    pub fn agent(&mut self, name: &str) -> Arc<Identity> {
        self.issue(&Subject::agent(self.authority.cluster(), AgentName::new(name).unwrap()).into())
    }

    pub fn client(&mut self, name: &str) -> Arc<Identity> {
        self.issue(&Principal::client(self.authority.cluster(), Role::Append, name).unwrap())
    }

    fn issue(&mut self, principal: &Principal) -> Arc<Identity> {
        let key = PrivateKey::generate().unwrap();
        self.table.listed.push(key.hash());
        let leaf = self.authority.sign(key.public(), principal, Validity::default()).unwrap();
        Arc::new(Identity::from_issued(&Issued::from_parts(&key, &[leaf], self.authority.certificate())).unwrap())
    }

    pub fn token(&mut self) -> JoinToken {
        let token = JoinToken::generate(self.authority.key().hash()).unwrap();
        self.table.listed.push(token.key_hash());
        token
    }

    pub fn policy(&self) -> Arc<dyn Policy> {
        Arc::new(self.table.clone())
    }

    /// Starts an agent with the current table.
    pub fn start(&self, identity: &Arc<Identity>) -> Agent {
        let options = options(identity.clone(), &mut PersistentState::new(&identity.principal().name()), loopback());
        self.bind(options)
    }

    pub fn start_with_limits(&self, identity: &Arc<Identity>, limits: Limits) -> Agent {
        let options = options(identity.clone(), &mut PersistentState::new(&identity.principal().name()), loopback());
        self.bind(Options { limits, ..options })
    }

    fn bind(&self, options: Options) -> Agent {
        let (endpoint, events) = Endpoint::bind(Options { policy: Some(self.policy()), ..options }).unwrap();
        Agent { addr: endpoint.local_addr(), node: endpoint.node(), endpoint, events }
    }

    pub fn start_new(&mut self, name: &str) -> Agent {
        let identity = self.agent(name);
        self.start(&identity)
    }
}
