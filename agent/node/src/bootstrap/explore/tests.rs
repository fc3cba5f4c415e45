//! Tests that compare the reduced and full models, search small configurations exhaustively, and catch injected bugs.

use super::bounds::{Bounds, Explored, Visibility};
use super::full_model::FullState;
use super::full_search::{random_walks, visit_full, visit_random_walks};
use super::machine::{Logs, Machine};
use super::reduced_search::{explore, visit};
use quorate_raft::mutants::{Mutant, choose};
use std::collections::BTreeSet;
use std::sync::Arc;

fn fault_free(machines: usize, visibility: Visibility) -> Bounds {
    Bounds {
        machines,
        expect: 3,
        crashes: 0,
        wipes: 0,
        call_offs: 0,
        rounds: 3,
        looking: visibility,
        reborn_low: false,
        states_max: 2_000_000,
        probe_every: u64::from(visibility == Visibility::True),
    }
}

/// Summarizes a state, so that the two models can be compared. The summary lists the logs and, for each machine, its
/// proposal and the votes and promises that it signed. A machine with a log is summarized by its log id alone, since
/// such a machine merely responds to requests.
fn outcome(machines: &[Arc<Machine>], logs: &Logs) -> String {
    let machine = |machine: &Arc<Machine>| {
        let (node, record) = (machine.node(), machine.member.record());
        let bound = record.bootstrap_vote.as_ref().map(|p| (p.proposal.id(), p.lives, p.words.of(node)));
        match machine.member.log() {
            Some(log) => format!("{node} {log:?}"),
            None => format!("{node} {} {bound:?}", record.floor),
        }
    };
    let all: Vec<String> = machines.iter().map(machine).collect();
    format!("{all:?} {:?}", logs.keys())
}

fn reduced_outcomes(bounds: &Bounds) -> (Explored, BTreeSet<u64>) {
    let mut all = BTreeSet::new();
    let explored = visit(bounds, |table, state| {
        let machines: Vec<_> = state.machines.iter().map(|id| table.machines.get(*id)).collect();
        all.insert(super::machine::fingerprint_of(&outcome(&machines, &table.logs.get(state.logs))));
    });
    assert!(explored.is_whole, "{explored}");
    assert_eq!(explored.violation, None);
    (explored, all)
}

/// Every outcome of the full model occurs in the reduced model. Where the full model can be searched completely, the
/// outcomes are equal.
#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn reduced_model_reaches_same_outcomes_as_full_model() {
    let of = |crashes, wipes, aborts, rounds, bounds| Bounds { crashes, wipes, call_offs: aborts, rounds, ..bounds };
    let (visible, blind) = (fault_free(3, Visibility::True), fault_free(3, Visibility::Blind));
    let configs = [
        (of(0, 0, 0, 3, visible), true),
        (of(1, 0, 0, 3, visible), true),
        (of(1, 1, 1, 3, visible), false),
        (of(1, 1, 1, 1, blind), false),
    ];
    for (bounds, is_small) in configs {
        let bounds = Bounds { probe_every: 0, ..bounds };
        let (reduced, outcomes) = reduced_outcomes(&bounds);
        let bounds = Bounds { states_max: if is_small { 2_000_000 } else { 5_000 }, ..bounds };
        let mut missing = None;
        let mut full = BTreeSet::new();
        let mut look = |state: &FullState| {
            let outcome = outcome(&state.machines, &state.logs);
            let fingerprint = super::machine::fingerprint_of(&outcome);
            if !outcomes.contains(&fingerprint) {
                missing.get_or_insert(outcome);
            }
            full.insert(fingerprint);
        };
        let searched = visit_full(&bounds, &mut look);
        visit_random_walks(&bounds, if is_small { 0 } else { 150 }, 11, &mut look);
        println!("{bounds:?}\nreduced: {reduced}\n   full: {searched}, {} of {} outcomes", full.len(), outcomes.len());
        assert_eq!(missing, None, "the reduced model lacks this outcome");
        assert_eq!(searched.is_whole, is_small);
        assert!(!is_small || full == outcomes, "the reduced model has an outcome that the full model lacks");
    }
}

#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn bootstrap_creates_exactly_one_log_in_all_explored_states() {
    let visible = fault_free(3, Visibility::True);
    let blind = fault_free(4, Visibility::Blind);
    let configs = [
        Bounds { crashes: 1, wipes: 1, call_offs: 1, reborn_low: true, probe_every: 20, ..visible },
        Bounds { machines: 4, crashes: 1, wipes: 1, probe_every: 50, ..visible },
        Bounds { machines: 5, crashes: 1, probe_every: 10, ..visible },
        Bounds { crashes: 1, rounds: 2, ..blind },
    ];
    for bounds in configs {
        let explored = explore(&bounds);
        println!("{bounds:?}: {explored}");
        assert_eq!(explored.violation, None);
        assert!(explored.is_whole && explored.founded > 0, "{explored}");
    }
}

/// If two of three disks are lost before the decision, the protocol cannot proceed, and the search reports the state as
/// blocked.
#[test]
fn losing_majority_of_disks_blocks_bootstrap() {
    let explored = explore(&Bounds { wipes: 2, ..fault_free(3, Visibility::True) });
    println!("{explored}");
    assert_eq!(explored.violation, None);
    assert!(explored.is_whole && explored.formed > 0 && explored.blocked > 0, "{explored}");
}

#[test]
fn long_random_walks_violate_no_bootstrap_invariant() {
    for (visibility, probe_every, least) in [(Visibility::True, 1, 50), (Visibility::Blind, 0, 1)] {
        let far =
            Bounds { crashes: 2, wipes: 1, call_offs: 3, rounds: u64::MAX, probe_every, ..fault_free(5, visibility) };
        let walked = random_walks(&far, 100, 7);
        println!("{visibility:?}, {walked}");
        assert_eq!(walked.violation, None);
        assert!(walked.founded >= least, "{walked}");
    }
}

/// State reduction must not hide bugs: the search of the reduced model finds the injected bug and prints a trace to it.
fn assert_caught(mutant: Mutant, bounds: &Bounds) {
    choose(Some(mutant));
    let explored = explore(bounds);
    choose(None);
    let what = explored.violation.unwrap_or_else(|| panic!("{mutant:?} is not caught in {} states", explored.states));
    println!("{mutant:?} after {} states: {what}", explored.states);
    assert!(what.starts_with("two logs"), "{what}");
}

#[test]
fn model_checker_catches_injected_bugs() {
    let blind = fault_free(3, Visibility::Blind);
    assert_caught(Mutant::BootstrapVoteTwice, &Bounds { rounds: 2, ..blind });
    assert_caught(Mutant::BootstrapVoteUnsynced, &Bounds { rounds: 1, crashes: 2, wipes: 1, ..blind });
    assert_caught(Mutant::CertificateOfMajority, &Bounds { rounds: 1, wipes: 1, ..blind });
    assert_caught(Mutant::ReleasedWithoutProof, &Bounds { rounds: 2, wipes: 1, call_offs: 1, ..blind });
}

#[test]
#[ignore = "searches a million states; `.ci/release-check` runs it"]
fn model_checker_catches_injected_bugs_with_long_traces() {
    let (visible, blind) = (fault_free(5, Visibility::True), fault_free(3, Visibility::Blind));
    assert_caught(Mutant::VoteNotReported, &Bounds { rounds: 2, wipes: 1, call_offs: 1, ..blind });
    assert_caught(Mutant::SilenceIsEmpty, &Bounds { rounds: 1, wipes: 1, probe_every: 0, ..visible });
}
