//! Opens a state machine, and creates it if it does not exist.

use super::encoding::Streams;
use super::error::{Error, StopReason};
use super::handle::Machine;
use super::machine::StateMachine;
use crate::client::pins::pin_error;
use crate::client::{Client, Start, new_nonce};
use quorate_protocol::api::MachineInfo;
use quorate_protocol::api::pins::{MachineStart, PinCommand, PinError};
use std::marker::PhantomData;
use std::pin::Pin;

/// Opens a replica when it is awaited. Created by [`Client::machine`].
///
/// # Cancel safety
/// If the future is dropped, the machine may still be created.
#[must_use = "nothing is opened until this is awaited"]
pub struct Open<M> {
    client: Client,
    name: String,
    is_read_only: bool,
    starts_at_end: bool,
    machine: PhantomData<fn() -> M>,
}

impl<M> std::fmt::Debug for Open<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Open").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Client {
    /// Opens a replica of the state machine `name`: loads its snapshot, applies the later commands, and follows the log.
    ///
    /// The first call for a name creates the machine, which needs the role `append`. Later calls write nothing, so the
    /// role `read` suffices to follow a machine.
    ///
    /// ```no_run
    /// # mod quorate { pub use {quorate_client::client, quorate_client::state}; }
    /// # use quorate::state::{Context, StateMachine};
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Counter(i64);
    /// # impl StateMachine for Counter {
    /// #     type Command = i64;
    /// #     type Output = ();
    /// #     type Event = ();
    /// #     fn apply(&mut self, _: &mut Context<()>, add: i64) { self.0 += add }
    /// # }
    /// # async fn example(client: quorate::client::Client) -> Result<(), quorate::state::Error> {
    /// let counter = client.machine::<Counter>("counter").await?;
    /// let follower = client.machine::<Counter>("counter").read_only().await?;
    /// # Ok(()) }
    /// ```
    pub fn machine<M: StateMachine>(&self, name: &str) -> Open<M> {
        Open {
            client: self.clone(),
            name: name.into(),
            is_read_only: false,
            starts_at_end: false,
            machine: PhantomData,
        }
    }
}

impl<M: StateMachine> Open<M> {
    /// Opens a replica that never writes: it creates no machine, publishes no events or snapshots, and reports no
    /// stop or divergence to the agents.
    pub fn read_only(self) -> Self {
        Self { is_read_only: true, ..self }
    }

    /// If the machine does not exist, creates it with an empty state after whatever its streams contain. Use this after a
    /// machine was dropped, or if its first commands were trimmed before it was created.
    pub fn start_at_end(self) -> Self {
        Self { starts_at_end: true, ..self }
    }

    async fn open(self) -> Result<Machine<M>, Error> {
        let (client, existing) = look_up(&self.client, &self.name).await?;
        let info = match existing {
            Some(info) => info,
            None if self.is_read_only => return Err(pin_error(PinError::NoMachine, &self.name).into()),
            None => create(&client, &self.name, self.starts_at_end).await?,
        };
        Machine::start(client, info, self.is_read_only).await
    }
}

impl<M: StateMachine> IntoFuture for Open<M> {
    type Output = Result<Machine<M>, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.open())
    }
}

/// Returns a client that is bound to the current log, and the machine `name` in that log.
pub(super) async fn look_up(client: &Client, name: &str) -> Result<(Client, Option<MachineInfo>), Error> {
    let client = client.bound_to_log().await?;
    let info = client.machine_info(name).await?;
    Ok((client, info))
}

async fn create(client: &Client, name: &str, starts_at_end: bool) -> Result<MachineInfo, Error> {
    let (id, event_bytes_max) = (new_nonce()?, client.status().await?.record_bytes_max);
    let stream = Streams::of(name).commands;
    loop {
        let start = if starts_at_end { Some(MachineStart::End) } else { find_first_command(client, &stream).await? };
        let Some(start) = start else {
            // Another replica may have created the machine meanwhile, and its snapshot allowed a trim.
            return client.machine_info(name).await?.ok_or(StopReason::Gap { stream, expected: 1 }.into());
        };
        match client.pin_command(&PinCommand::Create { name: name.into(), id, start, event_bytes_max }).await? {
            Ok(info) => return info.ok_or(StopReason::Dropped.into()),
            // The next search finds out whether the trim has deleted a command.
            Err(PinError::Trimmed { .. }) => {}
            Err(error) => return Err(pin_error(error, name).into()),
        }
    }
}

/// Returns where command number 1 is or will be, or `None` if it was trimmed.
async fn find_first_command(client: &Client, stream: &str) -> Result<Option<MachineStart>, Error> {
    let end = client.barrier().await?;
    if client.read_your_writes().stream_info(stream).await?.is_none() {
        return Ok(Some(MachineStart::First { offset: end }));
    }
    let first = client.first_from(Start::First, Some(stream)).await?;
    Ok(first.filter(|first| first.stored.seq == 1).map(|first| MachineStart::First { offset: first.offset }))
}
