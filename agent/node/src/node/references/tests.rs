//! Tests of the rule, of its sources in checkpoints, and of its encoding.

use super::*;
use crate::checkpoint::{self, Checkpoint};
use crate::machine::registry::{Command, Registration};
use crate::node::boots::Boots;
use crate::node::lineage_io::Question;
use quorate_protocol::codec::{decode, encode_named};
use quorate_raft::NodeId;

const NODE: NodeId = NodeId::new(77).unwrap();
const LOG_ID: [u8; 16] = *b"a log of a test!";

/// Returns a directory whose starts have had these boot ids.
fn directory(boots: &[u64]) -> Starts {
    let starts = (1..).zip(boots).map(|(epoch, boot)| Start { epoch, boot: *boot });
    starts.fold(None, |stored, start| Some(Starts::begin(stored, NODE, start))).unwrap()
}

fn rank(index: u64, start: (u64, u64)) -> Rank {
    Rank { log: checkpoint::seed(&LOG_ID), term: 4, index, start: start.into() }
}

fn connect(references: &mut References, starts: &Starts) -> Result<(), Denied> {
    let answer = Answer::to(references, starts, false);
    references.check(&answer).map(|()| references.admit(&answer))
}

#[test]
fn first_admitted_branch_wins_until_a_registration_chooses_the_other() {
    let mut peer = References::default();
    let (original, copy) = (directory(&[1, 2]), directory(&[1, 20, 30]));
    peer.register(rank(5, (1, 1)));
    assert_eq!(connect(&mut peer, &copy), Ok(()));
    assert_eq!(connect(&mut peer, &directory(&[1, 2, 3, 4])), Err(Denied::Copy { epoch: 3 }));
    assert_eq!(connect(&mut peer, &original.after_registration(rank(6, (2, 2))).unwrap()), Ok(()));
    assert_eq!(connect(&mut peer, &copy), Err(Denied::Copy { epoch: 2 }));
    peer.observe(copy.current());
    assert_eq!(peer.newest(), Some(original.current()), "a saved address does not revive the copy");
}

#[test]
fn refused_start_is_pardoned_only_by_a_registration_of_its_own_branch() {
    let mut peer = References::default();
    let snapshot = directory(&[1, 20, 30]);
    peer.register(rank(5, (1, 1)));
    peer.refuse((2, 20).into());
    peer.register(rank(6, (1, 1)));
    assert_eq!(connect(&mut peer, &snapshot), Err(Denied::Duplicate { epoch: 2 }));
    assert_eq!(connect(&mut peer, &directory(&[1, 2])), Ok(()));
    peer.register(rank(7, (3, 30)));
    assert_eq!(connect(&mut peer, &snapshot), Ok(()));
}

#[test]
fn only_counts_are_compared_without_the_record_or_after_a_recovery() {
    let mut peer = References::default();
    let copy = directory(&[1, 20, 30]);
    peer.register(rank(5, (2, 2)));
    assert_eq!(connect(&mut peer, &copy), Err(Denied::Copy { epoch: 2 }));
    let recovered = copy.after_registration(Rank { log: 9, ..rank(99, (3, 30)) }).unwrap();
    assert_eq!(connect(&mut peer, &recovered), Err(Denied::Copy { epoch: 2 }), "another log gives no rank");
    assert_eq!(connect(&mut peer.clone(), &Starts::begin(None, NODE, copy.current())), Ok(()));
    peer.forget_other_logs(9);
    assert_eq!(connect(&mut peer, &directory(&[1])), Err(Denied::Stale { got: 1, known: 2 }));
    assert_eq!(connect(&mut peer, &recovered), Ok(()));
}

#[test]
fn connected_process_is_asked_again_only_about_a_registration_that_could_refuse_it() {
    let mut peer = References::default();
    let answer = Answer::to(&peer, &directory(&[1, 2, 3]).after_registration(rank(5, (2, 2))).unwrap(), false);
    for (registration, is_covered) in [(rank(4, (1, 1)), true), (rank(5, (2, 2)), true), (rank(6, (2, 20)), false)] {
        peer.register(registration);
        assert_eq!(peer.are_covered_by(&answer), is_covered, "{registration:?}");
    }
}

/// Returns a checkpoint that registers a start, and whose writer has seen the ninth start of a copy.
fn checkpoint_with(index: u64, (epoch, boot): (u64, u64)) -> Checkpoint {
    let mut checkpoint = checkpoint::tests::example(index, 0);
    checkpoint.state.registry.command(Command::Register(Registration { node: NODE, name: "n".into(), epoch, boot }));
    Checkpoint { boots: vec![(NODE, 9, 90)], ..checkpoint }
}

#[test]
fn checkpoint_ranks_only_changed_registrations_and_revives_nothing() {
    let mut boots = Boots::default();
    boots.load_checkpoint(&checkpoint_with(10, (3, 30)));
    boots.load_checkpoint(&checkpoint_with(20, (3, 30)));
    assert_eq!(boots.registered(NODE), Some(rank(10, (3, 30))));
    // The registry goes on listing the higher epoch.
    boots.update(NODE, |references| references.register(rank(21, (2, 2))));
    boots.load_checkpoint(&checkpoint_with(30, (3, 30)));
    assert_eq!(boots.of(NODE), Some((2, 2)));
    boots.load_checkpoint(&checkpoint_with(40, (4, 4)));
    assert_eq!(boots.registered(NODE), Some(rank(40, (4, 4))));
}

#[test]
fn checkpoint_passes_on_the_count_of_a_node_that_has_left_the_registry() {
    let mut boots = Boots::default();
    boots.load_checkpoint(&checkpoint_with(10, (3, 30)));
    let mut later = checkpoint_with(20, (9, 90));
    later.state.registry.command(Command::Forget { node: NODE, name: "n".into() });
    boots.load_checkpoint(&later);
    assert!(boots.all().any(|boot| boot == (NODE, 9, 90)));
    assert_eq!(boots.of(NODE), Some((3, 30)));
}

#[test]
fn registration_with_epoch_zero_is_no_reference() {
    let mut boots = Boots::default();
    boots.load_checkpoint(&checkpoint_with(10, (0, 0)));
    assert_eq!(boots.registered(NODE), None);
}

fn largest_question() -> Question {
    let start = Start { epoch: u64::MAX, boot: u64::MAX };
    let rank = Some(Rank { log: u64::MAX, term: u64::MAX, index: u64::MAX, start });
    let mut references =
        References { registered: rank, admitted: Some(Reference { start, rank }), refused: Vec::new() };
    (0..1_000).for_each(|n| references.refuse(Start { boot: u64::MAX - n, ..start }));
    Question { references, is_namesake: true }
}

#[test]
fn largest_question_and_its_answer_fit_into_a_handshake_frame() {
    let question = largest_question();
    let answer = encode_named(&Answer::to(&question.references, &directory(&[1]), true));
    let frame = encode_named(&question);
    assert!(frame.len().max(answer.len()) < 4_000);
    assert_eq!(decode(&frame, "question"), Ok(question));
}
