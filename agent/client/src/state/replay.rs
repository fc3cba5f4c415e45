//! Runs a program against the history of a real machine, and compares its results with the published ones.

use super::encoding::Streams;
use super::error::{Difference, Error, StopReason};
use super::handle::Machine;
use super::interpreter::{Constants, Interpreter};
use super::machine::StateMachine;
use super::open::look_up;
use super::outbox::Comparison;
use super::snapshots;
use crate::client::pins::pin_error;
use crate::client::{Client, Item, ReadLevel, Start, Tail, TailFrom};
use quorate_protocol::api::MachineInfo;
use quorate_protocol::api::pins::PinError;

/// The result of [`replay`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replay<M> {
    /// The state after the last applied command.
    pub state: M,
    /// Whether the replay began with the newest snapshot, because the first command was trimmed or an operator has
    /// accepted a divergence.
    pub is_from_snapshot: bool,
    /// The number of commands that were applied.
    pub commands: u64,
    /// The number of published events that were compared and agree.
    pub events: u64,
    /// The first difference. If it is in the history, the replay has ended there.
    pub difference: Option<Difference>,
}

/// Tests whether `M` can take over the machine `name`. Run this before you deploy a changed program, or roll one back. It
/// writes nothing, and needs only the role `read`.
///
/// It first applies the machine's history, and compares the published events, and the outputs up to the newest snapshot.
/// It begins with the machine's first command if the log still has it, and otherwise with that snapshot. After
/// `quorate machine accept` it always begins there, and ignores the accepted differences, as a replica does.
///
/// It then starts a read-only replica. It is a difference if that one diverges, cannot decode an acknowledged command,
/// or [drops data](super::ReplicaStatus::loss) of the snapshot or of a later command.
///
/// # Errors
/// Fails if the machine does not exist, if `M` panics, is too old or cannot load the snapshot, or if a trim overtakes the
/// replay.
///
/// # Cancel safety
/// This function is cancel safe.
pub async fn replay<M: StateMachine>(client: &Client, name: &str) -> Result<Replay<M>, Error> {
    let (client, info) = look_up(client, name).await?;
    let mut info = info.ok_or_else(|| pin_error(PinError::NoMachine, name))?;
    let streams = Streams::of(name);
    let oldest = client.first_from(Start::First, Some(&streams.commands)).await?;
    let oldest = oldest.filter(|oldest| oldest.stored.seq <= info.first_command && info.accepted_before == 0);
    let (core, start, is_from_snapshot) = match oldest {
        Some(oldest) => {
            (Interpreter::new(Constants::of(&info), info.first_command, info.first_event), oldest.offset, false)
        }
        None => (snapshots::load(&client, &mut info).await?, info.pin, info.snapshot.is_some()),
    };
    let tail = |stream: &str| {
        let (start, until, stream) = (Start::Offset(start), Some(info.log_end), Some(stream.into()));
        client.tail(TailFrom { start, until, stream, read: ReadLevel::Linear, ..TailFrom::default() })
    };
    let mut run =
        Run { core, commands: tail(&streams.commands), streams: &streams, info: &info, applied: 0, agreed: 0 };
    let mut difference = run.compare(tail(&streams.events)).await.or_else(objection)?;
    if difference.is_none() {
        let replica = Machine::<M>::start(client.clone(), info.clone(), true).await;
        difference = replica.map(|replica| replica.status().loss).or_else(objection)?;
    }
    Ok(Replay { state: run.core.state, is_from_snapshot, commands: run.applied, events: run.agreed, difference })
}

/// Converts a stop that shows a difference.
fn objection(error: Error) -> Result<Option<Difference>, Error> {
    match error {
        Error::Stopped(StopReason::Diverged { offset, detail }) => Ok(Some(Difference { offset, detail })),
        Error::Stopped(StopReason::Undecodable { offset, why }) => Ok(Some(Difference {
            offset,
            detail: format!("this program cannot apply an acknowledged command ({why})"),
        })),
        error => Err(error),
    }
}

/// A replay of the history in progress.
struct Run<'a, M> {
    core: Interpreter<M>,
    commands: Tail,
    streams: &'a Streams,
    info: &'a MachineInfo,
    applied: u64,
    agreed: u64,
}

impl<M: StateMachine> Run<'_, M> {
    async fn compare(&mut self, mut events: Tail) -> Result<Option<Difference>, Error> {
        let mut published = events.next().await.transpose()?;
        loop {
            let Some(event) = &published else {
                // The remaining events are unpublished, so there is nothing to compare them with.
                self.core.outbox.take();
                match self.commands.next().await.transpose()? {
                    Some(command) => match self.apply(&command)? {
                        None => continue,
                        difference => return Ok(difference),
                    },
                    None => return Ok(None),
                }
            };
            let (first, applied) = (self.core.outbox.first(), self.core.counters.next_offset);
            match self.core.outbox.compare(event, applied) {
                Comparison::Done => {
                    self.agreed += self.core.outbox.first() - first;
                    published = events.next().await.transpose()?;
                }
                Comparison::Different(_) if event.offset < self.info.accepted_before => {
                    if self.core.outbox.adopt(event, applied) {
                        published = events.next().await.transpose()?;
                    }
                }
                Comparison::Different(detail) => return Ok(Some(Difference { offset: event.offset, detail })),
                Comparison::Gap => return Err(gap(&self.streams.events, first)),
                Comparison::Early => {
                    let missing = gap(&self.streams.commands, self.core.counters.commands + 1);
                    let command = self.commands.next().await.transpose()?.ok_or(missing)?;
                    if let Some(difference) = self.apply(&command)? {
                        return Ok(Some(difference));
                    }
                }
            }
        }
    }

    /// Applies a command unless the state includes it, and compares the outputs if the newest snapshot ends with it.
    fn apply(&mut self, command: &Item) -> Result<Option<Difference>, Error> {
        let (number, expected) = (command.stored.seq, self.core.counters.commands + 1);
        if number != expected {
            return if number < expected { Ok(None) } else { Err(gap(&self.streams.commands, expected)) };
        }
        self.core.apply(command, self.info.accepted_before)?;
        self.applied += 1;
        let snapshot = self.info.snapshot.filter(|snapshot| snapshot.commands == number);
        Ok(snapshot.filter(|snapshot| snapshot.output_hash != self.core.counters.output_hash).map(|snapshot| {
            Difference {
                offset: snapshot.offset,
                detail: format!("the outputs up to command {number} differ from those in the snapshot"),
            }
        }))
    }
}

fn gap(stream: &str, expected: u64) -> Error {
    StopReason::Gap { stream: stream.into(), expected }.into()
}
