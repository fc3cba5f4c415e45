//! Users' state machines and pins: races with trims, appends and policies, and snapshots on idle logs and full disks.

use super::plan;
use crate::node::Reply;
use crate::sim::client::OperationKind;
use crate::sim::pin_request::{MachineAppend, MachineId, PinRequest};
use crate::sim::plan::{Action, MS, Plan, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::pins::{COMMANDS, EVENTS, MachineStart, PinCommand, PinError, PinResponse, SNAPSHOTS};
use quorate_protocol::api::{Code, Conflict, Effect, Failure, MachineInfo, SnapshotInfo};
use quorate_protocol::codec;
use quorate_protocol::retention::Policy;
use serde::de::DeserializeOwned;

const M: MachineId = ("m", 1);
const N: MachineId = ("n", 2);
/// The size of one record of a snapshot.
const CHUNK_BYTES: usize = 10_000;

type CommandResult = Result<Option<MachineInfo>, PinError>;

fn decode<T: DeserializeOwned>(reply: Reply) -> T {
    let Reply::Machine(body) = reply else { panic!("{reply:?} is not from a state machine") };
    codec::decode(&body, "response").unwrap()
}

fn create((name, id): MachineId) -> PinCommand {
    PinCommand::Create { name: name.into(), id, start: MachineStart::First { offset: 0 }, event_bytes_max: 1 }
}

fn pin(offset: u64) -> PinCommand {
    PinCommand::Pin { name: "p".into(), offset }
}

fn plain(stream: &str) -> PinRequest {
    PinRequest::Append(MachineAppend { stream: stream.into(), ..MachineAppend::default() })
}

impl World {
    /// Returns three agents with `machines`. Only retention causes checkpoints.
    fn with_machines(machines: &[MachineId]) -> Self {
        Self::with_machines_from(plan(3), machines)
    }

    fn with_machines_from(mut plan: Plan, machines: &[MachineId]) -> Self {
        plan.knobs.checkpoint_entries = 10_000;
        let mut w = Self::new(plan);
        w.wait_converged(15 * SECOND);
        w.wait_for("machines are available", 30 * SECOND, |w| w.pin_call(PinRequest::Query("m")).is_ok());
        machines.iter().for_each(|machine| w.execute(create(*machine)));
        w
    }

    fn begin_call(&mut self, request: PinRequest) -> Option<usize> {
        self.send_pin_request(self.leader().unwrap(), request, 5 * SECOND)
    }

    /// Sends `request` to the leader. Retries once, because a leader whose disk is full hands over.
    fn pin_call(&mut self, request: PinRequest) -> Result<Reply, Failure> {
        let mut attempt = || {
            self.wait_for("a leader is elected", SECOND, |w| w.leader().is_some());
            let operation = self.begin_call(request.clone());
            self.wait_for_response(operation)
        };
        match attempt() {
            Err(Failure { code: Code::NoQuorum, effect: Effect::NotApplied, .. }) => attempt(),
            result => result,
        }
    }

    #[track_caller]
    fn execute(&mut self, command: PinCommand) {
        decode::<CommandResult>(self.pin_call(PinRequest::Command(command)).unwrap()).unwrap();
    }

    fn info(&mut self, (name, _): MachineId) -> MachineInfo {
        let PinResponse::Machine(info) = decode(self.pin_call(PinRequest::Query(name)).unwrap()) else { panic!() };
        *info.unwrap()
    }

    /// Sends `command`, and returns when it is in the leader's log but not committed.
    fn begin_in_flight(&mut self, command: PinCommand) -> Option<usize> {
        let leader = self.leader().unwrap();
        let entries = |w: &Self| w.machines[leader].process.as_ref().unwrap().main.entries.len() as u64;
        let (before, operation) = (entries(self), self.begin_call(PinRequest::Command(command)));
        for _ in 0..1_000 {
            if entries(self) > before {
                break;
            }
            self.run_to(self.at + 20);
        }
        assert!(entries(self) > self.checker.committed_len(), "the command is in flight");
        operation
    }

    /// Writes a snapshot of `chunks` records, which includes everything that was appended.
    fn write_snapshot(&mut self, machine: MachineId, chunks: usize) -> Result<(), Failure> {
        let (resume, bytes) = (self.checker.acked_next(), (chunks * CHUNK_BYTES) as u64);
        let last = MachineAppend::completing(machine, SnapshotInfo { resume, bytes, ..Default::default() });
        for append in vec![MachineAppend::of_replica(machine, SNAPSHOTS); chunks - 1].into_iter().chain([last]) {
            self.pin_call(PinRequest::Append(MachineAppend { bytes: CHUNK_BYTES, ..append }))?;
        }
        Ok(())
    }

    fn append_command(&mut self, bytes: usize) -> Result<Reply, Failure> {
        self.pin_call(PinRequest::Append(MachineAppend {
            stream: "m/commands".into(),
            bytes,
            ..MachineAppend::default()
        }))
    }

    fn keep_at_most(&mut self, policy: Policy) {
        self.request(0, OperationKind::SetRetention { policy }).unwrap();
    }

    /// Leaves `free` bytes on every disk, and appends commands until they are refused.
    fn fill_with_commands(&mut self, free: u64) {
        (0..3).for_each(|agent| self.leave_free(agent, free));
        let refusal = (0..500).find_map(|_| self.append_command(4_000).err());
        assert_eq!(refusal.map(|failure| failure.code), Some(Code::NoSpace));
        // Leadership may have moved while the disks filled up.
        self.run_to(self.at + SECOND);
    }
}

#[test]
fn trim_stops_at_each_pin_and_names_the_way_out() {
    let mut w = World::with_machines(&[]);
    w.fill(0, 4);
    w.execute(create(M));
    w.fill(0, 4);
    w.execute(pin(2));
    for (first, owner, way_out, release) in [
        (2, "the pin p", "`quorate log unpin p`", PinCommand::Unpin { name: "p".into() }),
        (4, "the state machine m", "`quorate machine drop m`", PinCommand::Drop { name: "m".into(), id: M.1 }),
    ] {
        let Failure { code, effect, what, hint } = w.request(1, OperationKind::Trim { before: 8 }).unwrap_err();
        assert_eq!((code, effect, w.checker.first_offset()), (Code::Conflict, Effect::None, first));
        assert_eq!(w.request(1, OperationKind::Trim { before: 8 }).unwrap_err().effect, Effect::NotApplied);
        assert!(what.contains(&format!("at offset {first}")) && what.contains(owner), "{what}");
        assert!(hint.contains(way_out), "{hint}");
        w.execute(release);
    }
    w.request(1, OperationKind::Trim { before: 8 }).unwrap();
    let late: CommandResult = decode(w.pin_call(PinRequest::Command(pin(7))).unwrap());
    assert_eq!(late, Err(PinError::Trimmed { first: 8 }));
}

#[test]
fn trim_behind_a_pin_in_flight_stops_at_that_pin() {
    let mut w = World::with_machines(&[]);
    w.fill(0, 6);
    w.run_to(w.at + 2 * SECOND);
    w.begin_in_flight(pin(3));
    let failure = w.request(w.leader().unwrap(), OperationKind::Trim { before: 6 }).unwrap_err();
    assert!(w.checker.pin_counts().contains(&("trims overtaken by a pin", 1)));
    assert!(failure.code == Code::Conflict && failure.what.contains("at offset 3"), "{failure}");
}

#[test]
fn pinned_log_gets_no_entries_from_retention() {
    let mut w = World::with_machines(&[]);
    w.fill(0, 10);
    w.execute(pin(3));
    w.keep_at_most(Policy::new(None, None, Some(1)));
    w.run_to(w.at + 5 * SECOND);
    let entries = w.checker.committed_len();
    w.run_to(w.at + 10 * SECOND);
    assert_eq!((w.checker.first_offset(), w.checker.committed_len()), (3, entries));
    w.execute(pin(8));
    w.wait_for("retention follows the pin", 5 * SECOND, |w| w.checker.first_offset() == 8);
}

#[test]
fn appends_wait_for_a_creation_or_a_drop_in_flight() {
    let mut w = World::with_machines(&[]);
    w.begin_in_flight(create(M));
    let failure = w.pin_call(plain("m/events")).unwrap_err();
    assert!(failure.code == Code::Refused && failure.what.contains("m/events is reserved"), "{failure}");
    assert_eq!(w.pin_call(plain("m/snapshots")).unwrap_err().code, Code::Refused);
    w.pin_call(plain("m/commands")).unwrap();
    w.begin_in_flight(PinCommand::Drop { name: "m".into(), id: M.1 });
    let (late, free) = (PinRequest::Append(MachineAppend::of_replica(M, EVENTS)), plain("m/events"));
    let (late, free) = (w.begin_call(late), w.begin_call(free));
    assert_eq!(w.wait_for_response(late).unwrap_err().code, Code::Refused);
    w.wait_for_response(free).unwrap();
}

#[test]
fn creation_behind_a_foreign_record_in_flight_is_refused() {
    let mut w = World::with_machines(&[]);
    let foreign = w.begin_call(plain("m/events"));
    w.run_to(w.at + 100);
    let created: CommandResult = decode(w.pin_call(PinRequest::Command(create(M))).unwrap());
    assert_eq!(created, Err(PinError::StreamInUse("m/events".into())));
    w.wait_for_response(foreign).unwrap();
}

#[test]
fn stream_policy_and_machine_exclude_each_other_in_one_batch() {
    let mut w = World::with_machines(&[N]);
    let policy = |stream: String| PinRequest::StreamPolicy { stream, is_on: true };
    for suffix in [COMMANDS, EVENTS, SNAPSHOTS] {
        assert_eq!(w.pin_call(policy(format!("n{suffix}"))).unwrap_err().code, Code::Refused);
    }
    let entries = w.checker.committed_len();
    w.begin_in_flight(pin(0));
    let (created, limited) = (w.begin_call(PinRequest::Command(create(M))), w.begin_call(policy("m/events".into())));
    let created: CommandResult = decode(w.wait_for_response(created).unwrap());
    assert_eq!(created, Err(PinError::StreamHasPolicy("m/events".into())));
    w.wait_for_response(limited).unwrap();
    assert_eq!(w.checker.committed_len(), entries + 2, "both share the entry behind the pin");
}

#[test]
fn replica_learns_the_next_event_number_or_that_its_machine_is_gone() {
    let mut w = World::with_machines(&[M]);
    let event =
        |machine| PinRequest::Append(MachineAppend { number: Some(1), ..MachineAppend::of_replica(machine, EVENTS) });
    w.pin_call(event(M)).unwrap();
    let failure = w.pin_call(event(M)).unwrap_err();
    assert_eq!((failure.code, Conflict::decode(&failure.what).and_then(|it| it.current())), (Code::Conflict, Some(2)));
    for other in [("m", 9), N] {
        assert_eq!(w.pin_call(event(other)).unwrap_err().code, Code::Refused);
    }
}

#[test]
fn deposed_leader_does_not_report_a_machine_as_missing() {
    let mut w = World::with_machines(&[]);
    let (old, at) = (w.leader().unwrap(), w.at);
    // With a slow clock, the old leader does not notice that it has lost its quorum.
    w.machines[old].process.as_mut().unwrap().clock.set_rate(at, 100);
    w.act(&Action::Isolate { agent: old });
    let event = w.send_pin_request(old, PinRequest::Append(MachineAppend::of_replica(M, EVENTS)), 300 * MS);
    assert_eq!(w.wait_for_response(event).unwrap_err().code, Code::NoQuorum);
}

#[test]
fn snapshots_that_exceed_the_policy_do_not_call_for_more() {
    let policies = [(Some(SECOND), None, None), (None, Some(2_000), None), (None, None, Some(1))];
    for (age_us, bytes, records) in policies {
        let mut w = World::with_machines(&[M, N]);
        for _ in 0..10 {
            w.append_command(1_000).unwrap();
        }
        assert!(!w.info(M).blocks_retention, "there is no policy");
        w.keep_at_most(Policy::new(age_us, bytes, records));
        w.wait_for("both block retention", 20 * SECOND, |w| w.info(M).blocks_retention && w.info(N).blocks_retention);
        for machine in [M, N, N] {
            w.write_snapshot(machine, 2).unwrap();
        }
        for _ in 0..5 {
            w.run_to(w.at + SECOND);
            assert!(!w.info(M).blocks_retention && !w.info(N).blocks_retention, "{age_us:?} {bytes:?} {records:?}");
        }
        assert_eq!(w.checker.first_offset(), 10);
    }
}

/// The replicas are off until the disks are full. Both machines must write a snapshot before any space is freed, and
/// each snapshot is larger than the ordinary reserve.
#[test]
fn snapshots_fit_on_full_disks_and_retention_then_frees_space() {
    for seed in 0..8 {
        let mut plan = Plan { seed, ..plan(3) };
        // With a segment for each record, the segments' headers would take more space than the reserve allows for.
        plan.knobs.segment_bytes = 64 << 10;
        let mut w = World::with_machines_from(plan, &[M, N]);
        for machine in [M, N] {
            w.write_snapshot(machine, 10).unwrap();
        }
        w.keep_at_most(Policy::new(None, None, Some(5)));
        w.fill_with_commands(900 << 10);
        w.run_to(w.at + 20 * SECOND);
        assert_eq!(w.checker.first_offset(), 0, "full disks do not override a pin");
        for machine in [M, N] {
            assert!(w.info(machine).blocks_retention);
            assert_eq!(w.append_command(0).unwrap_err().code, Code::NoSpace);
            w.write_snapshot(machine, 11).unwrap();
        }
        w.wait_for("appends resume", 30 * SECOND, |w| w.append_command(0).is_ok());
    }
}

#[test]
fn first_snapshot_lets_a_trim_free_full_disks() {
    let mut w = World::with_machines(&[M]);
    w.fill_with_commands(800 << 10);
    w.execute(PinCommand::RequestSnapshot { name: "m".into() });
    w.write_snapshot(M, 1).unwrap();
    let before = w.info(M).pin;
    w.request(0, OperationKind::Trim { before }).unwrap();
    w.wait_for("appends resume", 30 * SECOND, |w| w.append_command(0).is_ok());
}

/// Only the followers' disks are full, so the leader cannot tell from its own disk how much fits.
#[test]
fn oversized_snapshot_is_refused_before_it_blocks_commands_and_trims() {
    let mut w = World::with_machines(&[M]);
    for _ in 0..180 {
        w.append_command(4_000).unwrap();
    }
    w.execute(pin(1));
    let leader = w.leader().unwrap();
    (0..3).filter(|agent| *agent != leader).for_each(|agent| w.leave_free(agent, 60 << 10));
    w.run_to(w.at + SECOND);
    assert_eq!(w.write_snapshot(M, 20).unwrap_err().code, Code::NoSpace);
    assert!(w.checker.pins().count("m/snapshots") > 0);
    for refused in [create(N), pin(0), PinCommand::Pin { name: "new".into(), offset: 5 }] {
        assert_eq!(w.pin_call(PinRequest::Command(refused)).unwrap_err().code, Code::NoSpace);
    }
    let name = || "m".to_owned();
    w.execute(PinCommand::Report { name: name(), id: M.1, offset: 0, detail: String::new() });
    w.execute(PinCommand::Accept { name: name() });
    w.execute(pin(2));
    w.execute(PinCommand::Unpin { name: "p".into() });
    w.execute(PinCommand::Drop { name: name(), id: M.1 });
    w.request(leader, OperationKind::Trim { before: w.checker.acked_next() }).unwrap();
    w.wait_for("appends resume", 30 * SECOND, |w| w.append_command(0).is_ok());
}

#[test]
fn dropping_a_machine_releases_the_space_reserved_for_its_snapshots() {
    let mut w = World::with_machines(&[M]);
    w.write_snapshot(M, 10).unwrap();
    w.fill_with_commands(600 << 10);
    w.execute(PinCommand::Drop { name: "m".into(), id: M.1 });
    w.wait_for("appends resume", 5 * SECOND, |w| w.append_command(0).is_ok());
}
