//! `quorate machine`: lists and drops state machines, requests snapshots, and accepts a divergence.

use super::find;
use super::output::{CliError, Exit, Outcome, Ui, bytes, thousands, time};
use super::table::{cell, table};
use super::target::OneLog;
use super::{Global, confirm, pins};
use clap::{Args, Subcommand};
use quorate_client::client::{Client, MachineInfo};
use quorate_protocol::api::pins::{COMMANDS, Divergence, EVENTS, SnapshotInfo, StoppedReplica, check_machine_name};
use quorate_protocol::duration::written;
use quorate_protocol::limits::{Illegal, printable};
use serde::Serialize;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The interval at which the command checks whether a requested snapshot is complete.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Arguments of `quorate machine`.
#[derive(Debug, Args)]
pub(crate) struct MachineArgs {
    #[command(flatten)]
    log: OneLog,
    #[command(subcommand)]
    command: MachineCommand,
}

#[derive(Debug, Subcommand)]
enum MachineCommand {
    /// List all state machines with their pins and snapshots
    List,
    /// Show one state machine, and explain why its replicas have stopped or diverged
    Show(Name),
    /// Ask the running replicas for a snapshot, and wait for it; a snapshot lets retention delete older commands
    Snapshot(Name),
    /// Accept the published events although a replica disagreed, skip the commands that replicas cannot decode, and wait
    /// for a new snapshot
    Accept {
        #[command(flatten)]
        name: Name,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Delete a state machine and its pin; its replicas stop, and its state is lost
    Drop {
        #[command(flatten)]
        name: Name,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// The argument that names a machine.
#[derive(Debug, Args)]
struct Name {
    /// The machine's name
    #[arg(value_name = "NAME", value_parser = parse_name)]
    name: String,
}

fn parse_name(text: &str) -> Result<String, Illegal> {
    check_machine_name(text).map(|()| text.to_owned())
}

pub(super) async fn run(global: &Global, args: &MachineArgs, ui: &Ui) -> Result<(), CliError> {
    let client = args.log.connect(global, ui).await?;
    let result = match &args.command {
        MachineCommand::List => list(&client, ui).await,
        MachineCommand::Show(Name { name }) => get(&client, name).await.and_then(|machine| show(&machine, ui)),
        MachineCommand::Snapshot(Name { name }) => snapshot(&client, name, ui).await,
        MachineCommand::Accept { name: Name { name }, yes } => accept(&client, name, *yes, ui).await,
        MachineCommand::Drop { name: Name { name }, yes } => drop_machine(&client, name, *yes, ui).await,
    };
    client.close().await;
    result
}

async fn get(client: &Client, name: &str) -> Result<MachineInfo, CliError> {
    if let Some(machine) = client.machine_info(name).await.map_err(|error| find::error(error, false))? {
        return Ok(machine);
    }
    let all = client.machines().await.unwrap_or_default();
    let hint = pins::suggestion(name, all.iter().map(|machine| machine.name.as_str()), "quorate machine list");
    Err(CliError::new(Exit::NotFound, format!("there is no machine {name}"), hint))
}

/// Like [`get`], for a command that is about to change the machine.
async fn get_to_change(client: &Client, name: &str) -> Result<MachineInfo, CliError> {
    get(client, name).await.map_err(|error| error.outcome(Outcome::NotApplied))
}

async fn list(client: &Client, ui: &Ui) -> Result<(), CliError> {
    let machines = client.machines().await.map_err(|error| find::error(error, false))?;
    if ui.is_json() {
        return print_json(&machines, ui);
    }
    let row = |machine: &MachineInfo| {
        [
            printable(&machine.name),
            Condition::of(machine).as_str().into(),
            machine.commands.to_string(),
            machine.events.to_string(),
            machine.pin.to_string(),
            cell(machine.snapshot.map(|snapshot| bytes(snapshot.bytes))),
            cell(machine.snapshot.map(|snapshot| time(snapshot.time, 0))),
        ]
    };
    ui.line(&table(["NAME", "STATE", "COMMANDS", "EVENTS", "PIN", "SNAPSHOT", "WRITTEN"], machines.iter().map(row)))
}

async fn snapshot(client: &Client, name: &str, ui: &Ui) -> Result<(), CliError> {
    if get_to_change(client, name).await?.divergence.is_some() {
        let what = format!("the machine {name} has diverged, so a snapshot would not move its pin");
        let hint = format!("`quorate machine show {name}` explains what to do");
        return Err(CliError::new(Exit::Refused, what, hint).outcome(Outcome::NotApplied));
    }
    let requested = ui.record_write(client.request_snapshot(name).await.map_err(find::idempotent_error))?;
    show(&wait_for_snapshot(client, requested, "the request is stored", ui).await?, ui)
}

async fn accept(client: &Client, name: &str, yes: bool, ui: &Ui) -> Result<(), CliError> {
    let machine = get_to_change(client, name).await?;
    let objection = match (machine.divergence, machine.stopped) {
        (Some(Divergence { client, offset, .. }), _) => format!("although {client} disagreed at offset {offset}"),
        (_, Some(StoppedReplica { client, offset, .. })) => format!("although {client} stopped at offset {offset}"),
        _ => "with which no replica has disagreed so far".into(),
    };
    let what = format!(
        "this accepts everything that the machine {name} has published, {objection}; replicas skip the commands and activations so far that they cannot apply, and the state of the next one that writes a snapshot becomes the machine's state"
    );
    confirm::deletion(&what, yes, ui)?;
    let accepted = ui.record_write(client.accept_machine(name).await.map_err(find::idempotent_error))?;
    show(&wait_for_snapshot(client, accepted, "the published events are accepted", ui).await?, ui)
}

/// Waits until a replica has written the snapshot that was requested. `done` says what the command has already changed.
async fn wait_for_snapshot(
    client: &Client,
    requested: MachineInfo,
    done: &str,
    ui: &Ui,
) -> Result<MachineInfo, CliError> {
    let name = &requested.name;
    ui.note(&format!("{done}; waiting for a replica of {name} to write a snapshot"));
    let written_snapshot = async {
        loop {
            match client.machine_info(name).await {
                Ok(Some(machine)) if machine.id == requested.id && machine.divergence.is_some() => {
                    let what = format!("{done}, but a replica of {name} has since reported a divergence");
                    return Err(CliError::new(Exit::Conflict, what, format!("see `quorate machine show {name}`"))
                        .allowing_partial());
                }
                Ok(Some(machine)) if machine.id == requested.id && machine.is_snapshot_requested => {}
                Ok(Some(machine)) if machine.id == requested.id => return Ok(machine),
                Ok(_) => {
                    let what = format!("the machine {name} was dropped before it had written the snapshot");
                    return Err(CliError::new(Exit::NotFound, what, "see `quorate machine list`").allowing_partial());
                }
                Err(error) if error.is_temporary() => {}
                Err(error) => return Err(find::error(error, false)),
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(client.timeout(), written_snapshot).await.unwrap_or_else(|_| {
        let what = format!("{done}, but no replica of {name} has written a snapshot within {}", written(client.timeout()));
        let hint = "start a program that opens the machine with the role append, or wait longer with --timeout; the request stays open";
        Err(CliError::new(Exit::WaitTimeout, what, hint).allowing_partial())
    })
}

async fn drop_machine(client: &Client, name: &str, yes: bool, ui: &Ui) -> Result<(), CliError> {
    let pin = get_to_change(client, name).await?.pin;
    let what = format!(
        "this deletes the machine {name} and stops its replicas; its state is lost, and its records from offset {pin} on are no longer pinned"
    );
    confirm::deletion(&what, yes, ui)?;
    ui.record_write(client.drop_machine(name).await.map_err(find::idempotent_error))?;
    ui.note(&format!("dropped the machine {name}"));
    if ui.is_json() { print_json(&[], ui) } else { Ok(()) }
}

/// The condition of a machine in one word. The words are a stable interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Ok,
    SnapshotDue,
    Stopped,
    Diverged,
}

impl Condition {
    fn of(machine: &MachineInfo) -> Self {
        match machine.divergence {
            Some(_) => Self::Diverged,
            None if machine.stopped.is_some() => Self::Stopped,
            None if machine.blocks_retention || machine.is_snapshot_requested => Self::SnapshotDue,
            None => Self::Ok,
        }
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::SnapshotDue => "snapshot-due",
            Self::Stopped => "stopped",
            Self::Diverged => "diverged",
        }
    }
}

fn show(machine: &MachineInfo, ui: &Ui) -> Result<(), CliError> {
    if ui.is_json() {
        return print_json(std::slice::from_ref(machine), ui);
    }
    describe(machine).iter().try_for_each(|line| ui.line(&printable(&ui.with_shard(line))))
}

fn describe(machine: &MachineInfo) -> Vec<String> {
    let MachineInfo { name, pin, .. } = machine;
    let row = |name: &str, value: String| format!("{name:<9} {value}");
    let count = |first: u64, last: u64| thousands(last.saturating_add(1).saturating_sub(first));
    let snapshot = machine.snapshot.map_or_else(
        || "none yet".to_owned(),
        |snapshot| {
            let SnapshotInfo { commands, version, .. } = snapshot;
            let (size, at) = (bytes(snapshot.bytes), time(snapshot.time, 0));
            format!("{size} after command {commands}, version {version}, written at {at}")
        },
    );
    let blocks = if machine.blocks_retention { ", which blocks retention" } else { "" };
    let mut lines = vec![
        row("machine", name.clone()),
        row("state", Condition::of(machine).as_str().into()),
        row("commands", format!("{} in {name}{COMMANDS}", count(machine.first_command, machine.commands))),
        row("events", format!("{} in {name}{EVENTS}", count(machine.first_event, machine.events))),
        row("snapshot", snapshot),
        row("pin", format!("offset {pin}{blocks}")),
    ];
    if let Some(Divergence { offset, client, detail, .. }) = &machine.divergence {
        lines.extend([
            String::new(),
            format!("The replica {client} has stopped, because it disagrees with the record at offset {offset}:"),
            format!("  {detail}"),
            "The replica that stopped may be the healthy one. The pin keeps the records that you need to find out.".into(),
            format!("  1) Compare its result with the published one: `quorate tail -o {offset} -n 1`."),
            "  2) Fix the cause: usually a clock, random numbers, the order of a HashMap, floats, or a change of".into(),
            "     `apply` without a new version.".into(),
            "  3) Stop the faulty replicas. The next snapshot becomes the machine's state, whichever replica writes it.".into(),
            format!("  4) Run `quorate machine accept {name}`, and start a correct replica."),
        ]);
    } else if let Some(StoppedReplica { offset, client, detail, .. }) = &machine.stopped {
        lines.extend([
            String::new(),
            format!("The replica {client} has stopped, and no other one has passed offset {offset}:"),
            format!("  {detail}"),
            format!("Nothing is lost. See the record with `quorate tail -o {offset} -n 1`, and start a program that handles it."),
            format!("If it is a forged command that does not decode, or a forged activation: `quorate machine accept {name}`."),
        ]);
    } else if Condition::of(machine) == Condition::SnapshotDue {
        lines.push(row("", "a running replica with the role append writes the next snapshot".into()));
    }
    lines
}

#[derive(Serialize)]
struct MachinesObject<'a> {
    v: u32,
    machines: Vec<MachineObject<'a>>,
}

#[derive(Serialize)]
struct MachineObject<'a> {
    name: &'a str,
    id: String,
    state: &'static str,
    pin: u64,
    blocks_retention: bool,
    first_command: u64,
    commands: u64,
    first_event: u64,
    events: u64,
    snapshot: Option<SnapshotObject>,
    snapshot_requested: bool,
    divergence: Option<ReportObject<'a>>,
    stopped: Option<ReportObject<'a>>,
}

#[derive(Serialize)]
struct SnapshotObject {
    offset: u64,
    time: String,
    commands: u64,
    version: u32,
    bytes: u64,
}

#[derive(Serialize)]
struct ReportObject<'a> {
    offset: u64,
    client: &'a str,
    detail: &'a str,
}

impl<'a> From<&'a MachineInfo> for MachineObject<'a> {
    fn from(machine: &'a MachineInfo) -> Self {
        Self {
            name: &machine.name,
            id: format!("{:016x}", machine.id),
            state: Condition::of(machine).as_str(),
            pin: machine.pin,
            blocks_retention: machine.blocks_retention,
            first_command: machine.first_command,
            commands: machine.commands,
            first_event: machine.first_event,
            events: machine.events,
            snapshot: machine.snapshot.map(|SnapshotInfo { offset, time: at, commands, version, bytes, .. }| {
                SnapshotObject { offset, time: time(at, 6), commands, version, bytes }
            }),
            snapshot_requested: machine.is_snapshot_requested,
            divergence: machine.divergence.as_ref().map(|Divergence { offset, client, detail, .. }| ReportObject {
                offset: *offset,
                client,
                detail,
            }),
            stopped: machine.stopped.as_ref().map(|StoppedReplica { offset, client, detail, .. }| ReportObject {
                offset: *offset,
                client,
                detail,
            }),
        }
    }
}

fn print_json(machines: &[MachineInfo], ui: &Ui) -> Result<(), CliError> {
    ui.json(&MachinesObject { v: 1, machines: machines.iter().map(MachineObject::from).collect() })
}
