//! Keeps the renewals of leases small in the log.
//!
//! Most of a lone renewal is the overhead of its entry. Clients therefore renew at common moments, and the leader
//! briefly gathers the renewals of one moment into one entry. It also writes each in a shorter form.

use super::request::Request;
use crate::machine::State;
use crate::machine::internal_command::{Committed, InternalCommand, MachineCommand, Renewal};
use crate::node::context::Context;
use quorate_protocol::api::{ConsumerRequest, Protocol};
use quorate_protocol::codec;
use quorate_protocol::kv::locks::{LockCommand, LockProtocol};
use quorate_raft::Mono;
use std::time::Duration;

/// How long the first renewal waits for others. It covers the usual differences between clients' clocks and latencies.
const WINDOW: Duration = Duration::from_millis(40);
/// The number of renewals that wait. More would save little, and occupy the queue.
const GATHERED_MAX: usize = 64;
/// A renewal waits only if its request and its lease both have this much time left.
const TIME_LEFT_MIN: Duration = Duration::from_secs(1);
/// With slower commits, renewals share entries anyway, and one that misses an entry loses much time.
const COMMIT_TIME_MAX: Duration = Duration::from_millis(100);

/// The latest group of renewals that wait for a common entry.
#[derive(Debug, Default)]
pub(super) struct Gathering {
    pub(super) until: Mono,
    count: usize,
}

impl Gathering {
    /// Returns from when on a new request may be written. `commit_time` is how long the last batch was in flight.
    pub(super) fn admit(
        &mut self,
        cx: &Context,
        request: &Request,
        now: Mono,
        deadline: Mono,
        commit_time: Duration,
    ) -> Mono {
        let has_time = deadline.since(now) >= TIME_LEFT_MIN && commit_time <= COMMIT_TIME_MAX;
        if !has_time || !is_routine(cx, request, now) {
            return now;
        }
        if self.until <= now {
            *self = Self { until: now.after(WINDOW), count: 0 };
        }
        self.count += 1;
        if self.count <= GATHERED_MAX { self.until } else { now }
    }
}

/// Returns whether `request` only renews a lease, at about the usual time. A later renewal is urgent, and a new owner
/// awaits an earlier one before it starts its work.
fn is_routine(cx: &Context, request: &Request, now: Mono) -> bool {
    renewed_lease(cx, request, cx.lease_clock.at(now, true)).is_some_and(|(left_us, ttl_us)| {
        (ttl_us / 2..=ttl_us / 8 * 7).contains(&left_us) && Duration::from_micros(left_us) >= TIME_LEFT_MIN
    })
}

/// If `request` only renews a lease, returns the remaining and the whole time of that lease.
fn renewed_lease(cx: &Context, request: &Request, lease_clock_us: u64) -> Option<(u64, u64)> {
    match request {
        Request::Consumer(ConsumerRequest::Commit { commit, releases: false }) => {
            let consumer = cx.state.consumers.named(&commit.consumer).filter(|it| it.position >= commit.position)?;
            Some((consumer.until_us.saturating_sub(lease_clock_us), consumer.lease_us()))
        }
        Request::Machine(request) => {
            cx.state.locks.renewed_by(&lock_command(request.machine, &request.body)?, cx.raft.term(), lease_clock_us)
        }
        _ => None,
    }
}

fn lock_command(machine: u16, body: &[u8]) -> Option<LockCommand> {
    codec::decode((machine == LockProtocol::ID).then_some(body)?, "command").ok()
}

/// Replaces the commands of a batch that was validated against `state` with shorter ones that have the same effect.
pub(in crate::node::replica) fn shorten(state: &State, commands: Vec<InternalCommand>) -> Vec<InternalCommand> {
    let mut shortened = Vec::with_capacity(commands.len() + 1);
    for command in commands {
        match command {
            InternalCommand::Commits(mut commits) => {
                let renewals = commits.extract_if(.., |commit| only_renews(state, commit));
                let renewals: Vec<_> = renewals.map(|commit| Renewal::of(commit.consumer_commit)).collect();
                shortened.extend((!renewals.is_empty()).then_some(InternalCommand::Renewals(renewals)));
                shortened.extend((!commits.is_empty()).then_some(InternalCommand::Commits(commits)));
            }
            InternalCommand::Machine(command) => shortened.push(InternalCommand::Machine(shorten_lock(command))),
            other => shortened.push(other),
        }
    }
    shortened
}

fn only_renews(state: &State, Committed { consumer_commit: commit, releases }: &Committed) -> bool {
    let stored = state.consumers.get(commit.id);
    !releases && stored.is_some_and(|it| commit.position == it.position && [0, it.number].contains(&commit.number))
}

/// Encodes a command for a lock without field names, and without a lease id that its action ignores.
fn shorten_lock(command: MachineCommand) -> MachineCommand {
    let Some(mut decoded) = lock_command(command.machine, &command.body) else { return command };
    if decoded.action.token().is_some() {
        decoded.lease = 0;
    }
    MachineCommand { body: codec::encode(&decoded), ..command }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::consumers::id_of;
    use crate::machine::internal_command::encode;
    use crate::machine::tests::full_state::FullLog;
    use quorate_protocol::kv::locks::{LockAction, LockName};
    use quorate_protocol::record::dedup_header::ConsumerCommit;
    use quorate_raft::wal::EntryKind;
    use std::assert_matches;

    /// Enough for some to share a bucket of their table.
    const CONSUMERS: u64 = 200;

    fn lock(action: LockAction) -> InternalCommand {
        let lock = LockName { store: "kafka".into(), name: "billing".into() };
        let body = codec::encode_named(&LockCommand { lock, lease: u64::MAX, action });
        InternalCommand::Machine(MachineCommand { machine: LockProtocol::ID, client: "n1".into(), body })
    }

    fn log_with_leases() -> FullLog {
        let open = |n: u64| ConsumerRequest::Open {
            name: n.to_string(),
            stream: None,
            begin: Some(5),
            claim: 1,
            takes_over: false,
            holds_back: false,
            number: 2,
            who: "app".into(),
        };
        let mut commands: Vec<_> = (0..CONSUMERS).map(open).map(InternalCommand::Consume).collect();
        commands.push(lock(LockAction::Acquire { ttl_ms: 8_000, value: "n1".into(), waits: false }));
        let mut log = FullLog::new();
        log.push(EntryKind::Normal, 0, &encode(2_000_000, &commands));
        log
    }

    #[test]
    fn shortened_commands_have_the_same_effect() {
        let [mut long, mut short] = [log_with_leases(), log_with_leases()];
        let commit = |n: u64| {
            let id = id_of(&n.to_string());
            // Some have the token of a former owner.
            let token = if n.is_multiple_of(11) { 1 } else { long.state.consumers.get(id).unwrap().token };
            let consumer_commit = ConsumerCommit { id, token, position: 4 + n % 3, number: n % 4 };
            Committed { consumer_commit, releases: n.is_multiple_of(7) }
        };
        let token = long.state.locks.token("kafka", "billing").unwrap();
        let commands = vec![
            InternalCommand::Commits((0..CONSUMERS).map(commit).collect()),
            lock(LockAction::Acquire { ttl_ms: 8_500, value: "n1".into(), waits: true }),
            lock(LockAction::RenewHeld { token, ttl_ms: Some(9_000) }),
        ];
        let shortened = shorten(&short.state, commands.clone());
        assert_matches!(shortened[..2], [InternalCommand::Renewals(_), InternalCommand::Commits(_)]);
        assert!(encode(0, &shortened[3..]).len() + 48 < encode(0, &commands[2..]).len());
        long.push(EntryKind::Normal, 0, &encode(5_000_000, &commands));
        short.push(EntryKind::Normal, 0, &encode(5_000_000, &shortened));
        assert!(long.state.consumers == short.state.consumers);
        assert_eq!(long.state.locks, short.state.locks);
    }
}
