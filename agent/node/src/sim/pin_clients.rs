//! Runs the simulated replicas, operators and intruders of users' state machines, and the owner of a named pin.
//!
//! Each step sends requests that race with each other. Their arguments come from the committed state, and are sometimes
//! stale or wrong on purpose.

use super::client::OperationKind;
use super::event::Event;
use super::pin_request::{MachineAppend, MachineId, PinRequest};
use super::plan::{MS, SECOND};
use super::random::Random;
use super::world::World;
use quorate_protocol::api::SnapshotInfo;
use quorate_protocol::api::pins::{COMMANDS, EVENTS, MachineStart, PinCommand, SNAPSHOTS};
use quorate_protocol::retention::Policy;

const MACHINES: [&str; 3] = ["m", "m", "n"];
const PIN: &str = "p";
const TIMEOUT_US: u64 = 2 * SECOND;

impl World {
    pub(super) fn step_pin_clients(&mut self, step: usize) {
        if !self.clients_run {
            return;
        }
        let mut random = Random::of(self.plan.seed, "pin clients", step);
        self.push(self.at + random.between(MS, self.plan.knobs.pins_us), Event::PinClients { step: step + 1 });
        let name = random.pick(&MACHINES).unwrap_or_default();
        let requests = match self.checker.pins().machine(name).map(|row| row.id) {
            _ if random.chance(150) => self.pin_requests_and_trims(&mut random),
            Some(id) => self.requests_of_machine(&mut random, (name, id)),
            None => self.requests_around_creation(&mut random, (name, step as u64 + 1)),
        };
        for request in requests {
            if let Some(agent) = self.random_agent(&mut random) {
                self.send_pin_request(agent, request, TIMEOUT_US);
            }
        }
    }

    /// Moves or removes the named pin, and sends a trim or a tight policy that races with it.
    fn pin_requests_and_trims(&mut self, random: &mut Random) -> Vec<PinRequest> {
        let (first, next) = (self.checker.first_offset(), self.checker.acked_next());
        let policy = Policy::new(None, None, Some(random.between(2, 20)));
        let kind = if random.chance(800) {
            OperationKind::Trim { before: next }
        } else {
            OperationKind::SetRetention { policy }
        };
        if let Some(agent) = self.random_agent(random) {
            self.send_request(None, agent, kind, TIMEOUT_US);
        }
        let (name, offset) =
            (PIN.into(), if random.chance(600) { first } else { random.between(first, next.max(first)) });
        let is_pinned = self.checker.pins().is_pinned(PIN);
        let removes = is_pinned && random.chance(800);
        vec![PinRequest::Command(if removes { PinCommand::Unpin { name } } else { PinCommand::Pin { name, offset } })]
    }

    fn requests_around_creation(&self, random: &mut Random, (name, id): MachineId) -> Vec<PinRequest> {
        let first = MachineStart::First { offset: self.checker.first_offset() };
        let start = if random.chance(500) { first } else { MachineStart::End };
        let create = PinRequest::Command(PinCommand::Create { name: name.into(), id, start, event_bytes_max: 1 << 10 });
        let stream = [name, random.pick(&[COMMANDS, EVENTS, SNAPSHOTS]).unwrap_or_default()].concat();
        let other = match self.checker.pins().policy_of(name) {
            Some(stream) => PinRequest::StreamPolicy { stream, is_on: false },
            None if random.chance(300) => PinRequest::StreamPolicy { stream, is_on: true },
            None => PinRequest::Append(MachineAppend { stream, ..MachineAppend::default() }),
        };
        if random.chance(700) { vec![create, other] } else { vec![other, create] }
    }

    fn requests_of_machine(&self, random: &mut Random, machine @ (name, id): MachineId) -> Vec<PinRequest> {
        let (pins, next) = (self.checker.pins(), self.checker.acked_next());
        let (pin, is_diverged) = pins.machine(name).map_or((0, false), |row| (row.pin, row.is_diverged));
        let commands = pins.count(&[name, COMMANDS].concat());
        let current = SnapshotInfo { resume: next, commands, bytes: random.below(2_000), ..Default::default() };
        let snapshot = |snapshot| PinRequest::Append(MachineAppend::completing(machine, snapshot));
        let plain =
            |suffix| PinRequest::Append(MachineAppend { stream: [name, suffix].concat(), ..MachineAppend::default() });
        let event = |machine| {
            let number = Some(pins.count(&[name, EVENTS].concat()) + 1);
            PinRequest::Append(MachineAppend { number, ..MachineAppend::of_replica(machine, EVENTS) })
        };
        let (command, query) = (PinRequest::Command, PinRequest::Query(name));
        match random.below(20) {
            0..=5 if is_diverged => vec![command(PinCommand::Accept { name: name.into() }), snapshot(current)],
            0..=2 => vec![plain(COMMANDS), event(machine)],
            3..=8 => vec![PinRequest::Append(MachineAppend::of_replica(machine, SNAPSHOTS)), snapshot(current), query],
            9 | 10 => vec![snapshot(SnapshotInfo { resume: pin.saturating_sub(random.below(3)), ..current }), query],
            11 => {
                vec![snapshot(SnapshotInfo { commands: commands.saturating_sub(2), ..current })]
            }
            12 => vec![snapshot(SnapshotInfo { resume: next + random.below(20), ..current })],
            13 => {
                let (offset, detail) = (random.between(pin.min(next), next), "differs".into());
                vec![command(PinCommand::Report { name: name.into(), id, offset, detail }), snapshot(current)]
            }
            14 => vec![plain(EVENTS), plain(SNAPSHOTS)],
            15 => vec![event((name, id - 1)), command(PinCommand::RequestSnapshot { name: name.into() })],
            16 => vec![PinRequest::StreamPolicy { stream: [name, COMMANDS].concat(), is_on: true }],
            _ => vec![command(PinCommand::Drop { name: name.into(), id }), event(machine), plain(EVENTS)],
        }
    }
}
