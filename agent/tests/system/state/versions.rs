//! Programs of two versions that share a machine.

use crate::state::fixture::{NAME, events, raw, snapshot_and_trim, start};
use quorate::client::ReadLevel;
use quorate::record::Record;
use quorate::state::{
    Context, Error, Rejection, SnapshotError, StateMachine, StopReason, check, from_snapshot, replay,
};
use serde::{Deserialize, Serialize};
use std::assert_matches;

#[derive(Default, Serialize, Deserialize)]
struct Old(i64);

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Add(i64),
}

impl StateMachine for Old {
    type Command = OldCommand;
    type Output = i64;
    type Event = i64;

    fn apply(&mut self, cx: &mut Context<i64>, OldCommand::Add(amount): OldCommand) -> i64 {
        self.0 += amount;
        cx.emit(self.0);
        self.0
    }
}

/// Version 2 doubles each amount, has one more command, and stores its state in another format.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct New {
    total: i64,
    resets: u32,
}

#[derive(Serialize, Deserialize)]
enum NewCommand {
    Add(i64),
    Reset,
}

impl StateMachine for New {
    type Command = NewCommand;
    type Output = i64;
    type Event = i64;
    const VERSION: u32 = 2;

    fn apply(&mut self, cx: &mut Context<i64>, command: NewCommand) -> i64 {
        match command {
            NewCommand::Add(amount) => self.total += amount * i64::from(cx.version()),
            NewCommand::Reset => (self.total, self.resets) = (0, self.resets + 1),
        }
        cx.emit(self.total);
        self.total
    }

    fn command_version(command: &NewCommand) -> u32 {
        if matches!(command, NewCommand::Reset) { 2 } else { 1 }
    }

    fn save(&self, version: u32) -> Result<Vec<u8>, SnapshotError> {
        if version == 1 { Old(self.total).save(1) } else { Ok(serde_json::to_vec(self)?) }
    }

    fn load(version: u32, bytes: &[u8]) -> Result<Self, SnapshotError> {
        match version {
            1 => Ok(Self { total: from_snapshot::<Old>(bytes)?.0, resets: 0 }),
            _ => Ok(serde_json::from_slice(bytes)?),
        }
    }
}

#[test]
fn all_replicas_apply_version_one_until_the_activation() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let new = client.machine::<New>(NAME).await.unwrap();
        let old = client.machine::<Old>(NAME).await.unwrap();
        assert_eq!(new.submit(&NewCommand::Add(5)).await.unwrap().output, 5);
        let early = new.submit(&NewCommand::Reset).await;
        assert_matches!(early, Err(Error::Rejected { reason: Rejection::Inactive { needed: 2, active: 1 }, .. }));
        // Only the new program can decode the first of these, and both could decode the second.
        let labelled = Record { headers: vec![("quorate-version".into(), "2".into())], ..raw(r#"{"Add": 1}"#) };
        client.append(&[raw(r#""Reset""#), labelled]).await.unwrap();
        assert_eq!(old.submit(&OldCommand::Add(1)).await.unwrap().output, 6);
        assert_eq!(new.read(ReadLevel::Linear, |state| state.total).await.unwrap(), 6);
        assert!(old.activate(2).await.is_err(), "a program cannot activate what it does not implement");

        // Each program loads the other's snapshots, and agrees with their outputs.
        snapshot_and_trim(&client, &new).await;
        let restarted = client.machine::<Old>(NAME).await.unwrap();
        assert_eq!(restarted.submit(&OldCommand::Add(1)).await.unwrap().output, 7);
        snapshot_and_trim(&client, &restarted).await;
        drop(new);
        let new = client.machine::<New>(NAME).await.unwrap();

        new.activate(2).await.unwrap();
        assert_eq!(new.submit(&NewCommand::Add(1)).await.unwrap().output, 9);
        assert_eq!(new.submit(&NewCommand::Reset).await.unwrap().output, 0);
        new.flush().await.unwrap();
        assert_eq!(events(&client).await, ["9", "0"]);
        let reason = old.stopped().await;
        assert_matches!(reason, StopReason::TooOld { active: 2, supported: 1, .. }, "{reason}");
        assert!(old.read(ReadLevel::Committed, |_| ()).await.is_err());

        snapshot_and_trim(&client, &new).await;
        let refused = client.machine::<Old>(NAME).await.unwrap_err();
        assert_matches!(refused, Error::Stopped(StopReason::TooOld { active: 2, .. }), "{refused}");
        assert_eq!(client.machine_info(NAME).await.unwrap().unwrap().divergence, None);
    });
}

#[test]
fn check_runs_each_version() {
    let state = check::<New>([NewCommand::Add(1), NewCommand::Reset, NewCommand::Add(2)]).unwrap();
    assert_eq!(state, New { total: 4, resets: 1 });
}

/// A changed program without a new version: it ignores negative amounts.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Changed(i64);

impl StateMachine for Changed {
    type Command = OldCommand;
    type Output = i64;
    type Event = i64;

    fn apply(&mut self, cx: &mut Context<i64>, OldCommand::Add(amount): OldCommand) -> i64 {
        self.0 += amount.max(0);
        cx.emit(self.0);
        self.0
    }
}

#[test]
fn replay_reports_the_first_event_that_a_new_program_changes() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let old = client.machine::<Old>(NAME).await.unwrap();
        for amount in [1, 2, -1, -1] {
            old.submit(&OldCommand::Add(amount)).await.unwrap();
        }
        old.flush().await.unwrap();
        let same = replay::<New>(&client, NAME).await.unwrap();
        assert_eq!((same.state.total, same.commands, same.events, same.difference), (1, 4, 4, None));
        let changed = replay::<Changed>(&client, NAME).await.unwrap();
        let detail = changed.difference.unwrap().detail;
        assert!(detail.starts_with("event 3 was published as `2`") && detail.contains("emits `3`"), "{detail}");

        snapshot_and_trim(&client, &old).await;
        old.submit(&OldCommand::Add(10)).await.unwrap();
        let recent = replay::<Changed>(&client, NAME).await.unwrap();
        assert_eq!((recent.state.0, recent.is_from_snapshot, recent.commands, recent.difference), (11, true, 1, None));
        assert!(replay::<Old>(&client, "missing").await.is_err());
        assert_eq!(client.machine_info(NAME).await.unwrap().unwrap().divergence, None);
    });
}

#[test]
fn accept_does_not_undo_a_submitted_activation() {
    let (cluster, client) = start();
    cluster.block_on(async {
        client.machine::<New>(NAME).await.unwrap().activate(2).await.unwrap();
        client.accept_machine(NAME).await.unwrap();
        assert_matches!(client.machine::<Old>(NAME).await, Err(Error::Stopped(StopReason::TooOld { .. })));
    });
}
