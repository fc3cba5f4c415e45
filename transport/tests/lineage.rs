//! The questions and answers in the handshake.

use crate::common::{Agent, TestPki};
use quorate_transport::{Code, DialError, Event, Gate, LineageGate, NodeId, PeerHello, Refused};
use std::assert_matches;
use std::net::SocketAddr;
use std::sync::Arc;

/// A gate that answers with the question and its own word, and admits only the word `yes`.
struct Answering(&'static str);

impl Gate for Answering {
    fn admit(&self, _: &PeerHello, _: SocketAddr) -> Result<(), Refused> {
        Ok(())
    }

    fn lineage(&self) -> Option<&dyn LineageGate> {
        Some(self)
    }
}

impl LineageGate for Answering {
    fn question(&self, peer: &PeerHello) -> Vec<u8> {
        format!("{}? ", peer.name).into()
    }

    fn answer(&self, question: &[u8]) -> Result<Vec<u8>, Refused> {
        Ok([question, self.0.as_bytes()].concat())
    }

    fn admit_answer(&self, _: &PeerHello, answer: &[u8]) -> Result<(), Refused> {
        if answer.ends_with(b"yes") { Ok(()) } else { Err(Code::StaleInstance.into()) }
    }

    fn duplicate(&self, _: NodeId, _: u64, _: u64, _: &[u8]) {}
}

#[tokio::test]
async fn answers_are_checked_in_both_directions() {
    let pki = TestPki::new();
    let start = |name, word| Agent::with_gate(&pki, name, Arc::new(Answering(word)));
    let (mut a, mut b, copy) = (start("a", "yes"), start("b", "yes"), start("c", "no"));
    let error = copy.endpoint.dial(a.addr, None).await.unwrap_err();
    assert_matches!(&error, DialError::Closed { why, .. } if why.code == Code::StaleInstance, "{error}");
    let error = a.endpoint.dial(copy.addr, None).await.unwrap_err();
    assert_matches!(&error, DialError::WeRefused { why, .. } if why.code == Code::StaleInstance, "{error}");

    a.endpoint.dial(b.addr, None).await.unwrap();
    for (agent, expected) in [(&mut a, "b? yes"), (&mut b, "a? yes")] {
        let answer = agent.wait_for_event(|event| match event {
            Event::PeerAnswered { answer, .. } => Some(answer),
            Event::PeerUp(_) => panic!("the answer comes first"),
            _ => None,
        });
        assert_eq!(answer.await, expected);
    }
}

#[tokio::test]
async fn peer_that_offers_no_lineage_is_not_asked() {
    let pki = TestPki::new();
    let new = Agent::with_gate(&pki, "new", Arc::new(Answering("no")));
    let (dialling, mut dialled) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    dialling.endpoint.dial(new.addr, None).await.unwrap();
    new.endpoint.dial(dialled.addr, None).await.unwrap();
    assert_eq!(dialled.wait_peer_up().await.node, new.node);
}
