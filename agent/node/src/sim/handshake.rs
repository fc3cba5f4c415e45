//! The questions about earlier starts in a simulated handshake, and the checks of the verdicts on copies.

use super::event::{Event, ProcessEvent};
use super::invariant::Invariant;
use super::lineage::Sighting;
use super::plan::{MS, letter};
use super::world::World;
use crate::node::{Answer, Denied, Input, LineageInput, LineageOutput, Rank, Start};
use quorate_raft::NodeId;
use std::sync::Arc;

/// The time within which a running agent must have stored what it has seen.
const STORED_WITHIN_US: u64 = 1_500 * MS;

impl World {
    /// Returns the answer of `who` to the question of `at`, unless one of them runs a version without questions.
    pub(super) fn answer(&self, at: usize, who: usize) -> Option<(Answer, Option<LineageInput>)> {
        let gate = |machine: usize| {
            let machine = &self.machines[machine];
            machine.process.as_ref().filter(|_| !machine.runs_old_version()).map(|process| &process.gate)
        };
        gate(who)?.answer(&gate(at)?.question(self.machines[who].node))
    }

    /// Returns the rank that `at` gives to `who`.
    pub(super) fn rank_at(&self, at: usize, who: usize) -> Option<Rank> {
        let process = self.machines[who].process.as_ref()?;
        let unknown = || Answer::unknown(Start { epoch: process.epoch, boot: process.boot });
        let answer = self.answer(at, who).map_or_else(unknown, |(answer, _)| answer);
        self.machines[at].process.as_ref()?.gate.question(self.machines[who].node).references.rank_of(&answer)
    }

    fn feed_soon(&mut self, machine: usize, input: Input) {
        self.push_to(self.at, machine, self.machines[machine].start_count, ProcessEvent::Input(input));
    }

    /// Passes to `who` what it learns from the question of `at`.
    pub(super) fn deliver_question(&mut self, at: usize, who: usize) {
        if let Some((_, Some(input))) = self.answer(at, who) {
            self.feed_soon(who, Input::Lineage(input));
        }
    }

    /// Handles the refusal of `who` by the gate of `at`.
    pub(super) fn on_denied(&mut self, at: usize, who: usize, why: &Denied) {
        let caller = &mut self.machines[who];
        match Denied::word_of(&why.to_string()) {
            Some("stale" | "copy") => {
                caller.copy_reported = true;
                if caller.lineage.is_clone {
                    self.counters.count("clones refused");
                } else if !caller.was_corrupted {
                    let what =
                        format!("{} refuses {}, of which it has admitted no copy: {why}", letter(at), letter(who));
                    self.checker.report_violation(Invariant::OneLife, what);
                }
            }
            Some("name_held" | "name_kept") => {
                let name = caller.name.clone();
                let input = Input::PeerRejected { node: caller.node, name, addr: caller.addr, why: why.to_string() };
                self.feed_soon(at, input);
            }
            _ => {}
        }
    }

    /// Reports to `at` that it has refused `who`, because the process `running` has responded.
    pub(super) fn on_duplicate(&mut self, at: usize, who: usize, running: Start) {
        let Some((answer, _)) = self.answer(at, who) else { return };
        if answer.start.epoch > running.epoch {
            self.record_sighting(at, Sighting::Duplicate { boot: answer.start.boot });
        }
        let node = self.machines[who].node;
        self.feed_soon(at, Input::Lineage(LineageInput::Duplicate { node, running, answer }));
    }

    /// Handles the admission of `who` by `at`. The answer reaches the node when `link` is up.
    pub(super) fn on_admitted(&mut self, at: usize, who: usize, link: u64) {
        if self.machines[who].lineage.is_clone {
            let what = format!("{} admits the clone {}, although it has seen the fork", letter(at), letter(who));
            self.checker.report_violation(Invariant::OneLife, what);
        }
        if let Some(((answer, _), process)) = self.answer(at, who).zip(self.machines[at].process.as_mut()) {
            process.answers.insert(link, answer);
        }
    }

    pub(super) fn deliver_answer(&mut self, at: usize, node: NodeId, link: u64) {
        if let Some(answer) = self.machines[at].process.as_mut().and_then(|process| process.answers.remove(&link)) {
            self.record_sighting(at, Sighting::Admitted { node, boot: answer.start.boot });
            self.feed(at, Input::Lineage(LineageInput::Answered { node, answer }));
        }
    }

    fn record_sighting(&mut self, at: usize, sighting: Sighting) {
        self.machines[at].lineage.recent_sightings.push((sighting, self.at));
    }

    /// Holds the agents to the sightings that they have had time to store.
    pub(super) fn age_sightings(&mut self) {
        for machine in &mut self.machines {
            let Some(process) = &machine.process else { continue };
            let is_old = |(_, at): &mut (Sighting, u64)| self.at > process.paused_until.max(*at) + STORED_WITHIN_US;
            let old = machine.lineage.recent_sightings.extract_if(.., is_old);
            machine.lineage.sightings.extend(old.map(|(sighting, _)| sighting));
        }
    }

    /// Returns whether `at` has proof that `clone` has forked from its original.
    pub(super) fn has_seen_fork(&self, at: usize, clone: usize) -> bool {
        let clone = &self.machines[clone];
        self.machines[at].lineage.sightings.iter().any(|sighting| match sighting {
            Sighting::Admitted { node, boot } => *node == clone.node && !clone.lineage.boots.contains(boot),
            Sighting::Duplicate { boot } => clone.lineage.boots.contains(boot),
        })
    }

    pub(super) fn lineage_output(&mut self, machine: usize, run_id: u64, output: LineageOutput) {
        let stored = &mut self.machines[machine].lineage.stored;
        match output {
            LineageOutput::SaveStarts(starts) => stored.starts = Some(Arc::unwrap_or_clone(starts)),
            LineageOutput::SaveKnown(known) => stored.known = Arc::unwrap_or_clone(known),
            LineageOutput::SaveNamesake => stored.is_namesake = true,
            LineageOutput::SaveSecondLog(log_id) => stored.second_log = Some(log_id),
            LineageOutput::Disconnect { node, boot } => {
                for (link, side) in self.network.links_of(machine, run_id) {
                    let other = &self.network.links[&link].ends[1 - side];
                    if other.node == node && other.boot == boot {
                        self.push(self.at, Event::Closed { link, side });
                    }
                }
            }
        }
    }
}
