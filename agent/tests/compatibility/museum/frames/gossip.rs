//! Records the gossip between three members that meet, change tags and leave, in virtual time.

use quorate_membership::{Input, Local, Membership, Mono, Now, Options, Output, Tags};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

pub(crate) const NODES: [u64; 3] = [1, 2, 3];
const STEP_US: u64 = 20_000;
const STEPS: u64 = 300;

/// A gossip message of kind `datagram`, `exchange` or `reply`.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) kind: &'static str,
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) bytes: Vec<u8>,
}

impl Message {
    pub(crate) fn into_input(self) -> Input {
        let Self { kind, from, bytes, .. } = self;
        match kind {
            "datagram" => Input::Datagram { from, bytes },
            "exchange" => Input::Exchange { from, bytes },
            _ => Input::ExchangeReply { from, bytes },
        }
    }
}

fn addr(node: u64) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, node as u8], 7373))
}

pub(crate) fn at(step: u64) -> Now {
    Now { mono: Mono(1_000_000 + step * STEP_US), wall_us: 0 }
}

/// Creates the member `node`, connected to the other two.
pub(crate) fn member(node: u64) -> Membership {
    let (name, version) = (format!("n{node}"), "0.1.0".to_owned());
    let tags = Tags::new([("rack".to_owned(), format!("r{node}"))].into()).expect("a short tag");
    let local = Local { node, name, addr: addr(node), epoch: 1, boot: 11, version, tags };
    let mut member = Membership::new(Options::default(), local, node, at(0)).expect("a sound member");
    for other in NODES.into_iter().filter(|other| *other != node) {
        let (name, version) = (format!("n{other}"), "0.1.0".to_owned());
        member.handle(at(0), Input::Contact { node: other, name, addr: addr(other), epoch: 1, boot: 11, version });
    }
    member
}

/// Drains the outgoing messages of the member `from`.
pub(crate) fn outgoing(from: u64, member: &mut Membership) -> Vec<Message> {
    let message = |kind, to, bytes| Some(Message { kind, from, to, bytes });
    std::iter::from_fn(|| member.poll_output())
        .filter_map(|output| match output {
            Output::Datagram { to, bytes, .. } => message("datagram", to, bytes),
            Output::Exchange { to, bytes, .. } => message("exchange", to, bytes),
            Output::ExchangeReply { to, bytes } => message("reply", to, bytes),
            _ => None,
        })
        .collect()
}

/// Returns all messages that the three members exchange. One member changes a tag midway and later leaves.
pub(crate) fn conversation() -> Vec<Message> {
    let mut members: BTreeMap<u64, Membership> = NODES.into_iter().map(|node| (node, member(node))).collect();
    let mut all = Vec::new();
    for step in 0..STEPS {
        let mut waiting = VecDeque::new();
        for (node, member) in &mut members {
            match step {
                100 if *node == 3 => {
                    let tags = Tags::new([("rack".to_owned(), "moved".to_owned())].into()).expect("a short tag");
                    member.handle(at(step), Input::SetTags(tags));
                }
                200 if *node == 3 => member.handle(at(step), Input::Leave),
                _ => member.handle(at(step), Input::Timeout),
            }
            waiting.extend(outgoing(*node, member));
        }
        while let Some(message) = waiting.pop_front() {
            all.push(message.clone());
            if let Some(member) = members.get_mut(&message.to) {
                let to = message.to;
                member.handle(at(step), message.into_input());
                waiting.extend(outgoing(to, member));
            }
        }
    }
    all
}
