//! The table of ordinary changes to a state, a command and an event. Each is deployed and rolled back, and either works or
//! is reported by `replay`.

use crate::state::fixture::start;
use quorate::state::{Context, Error, StateMachine, replay};
use quorate::{Client, ReadLevel};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::marker::PhantomData;

/// A type that can be a state, a command or an event.
trait Shape: Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    fn of(amount: u32) -> Self;
    fn amount(&self) -> u32;
}

/// Declares a shape, and names the field that has its amount.
macro_rules! shapes {
    ($($name:ident.$amount:ident { $($fields:tt)* })*) => {$(
        #[derive(Default, Serialize, Deserialize)]
        struct $name { $($fields)* }

        #[allow(clippy::useless_conversion, clippy::unnecessary_fallible_conversions, clippy::needless_update)]
        impl Shape for $name {
            fn of(amount: u32) -> Self {
                Self { $amount: amount.into(), ..Self::default() }
            }

            fn amount(&self) -> u32 {
                self.$amount.try_into().unwrap()
            }
        }
    )*};
}

shapes! {
    Base.amount { amount: u32, memo: String }
    AddedWithDefault.amount { amount: u32, memo: String, #[serde(default)] tags: Vec<String> }
    Added.amount { amount: u32, memo: String, tags: Vec<String> }
    Removed.amount { amount: u32 }
    Renamed.total { #[serde(default)] total: u32, memo: String }
    Widened.amount { amount: u64, memo: String }
    Reordered.amount { memo: String, amount: u32 }
}

impl Shape for () {
    fn of(_: u32) {}

    fn amount(&self) -> u32 {
        0
    }
}

/// Adds up its commands. It has no output, so only its state shows a lost one.
#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
struct Account<S, C = Base, E = ()>(S, #[serde(skip)] PhantomData<(C, E)>);

impl<S: Shape, C: Shape, E: Shape> StateMachine for Account<S, C, E> {
    type Command = C;
    type Output = ();
    type Event = E;

    fn apply(&mut self, cx: &mut Context<E>, deposit: C) {
        self.0 = S::of(self.0.amount() + deposit.amount());
        if size_of::<E>() > 0 {
            cx.emit(E::of(deposit.amount()));
        }
    }
}

/// What a program does when it takes over from another.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Start {
    Works,
    Warns,
    Stops,
}

/// Runs `replay`, starts a replica, and asserts that both agree. A replica that starts deposits 100 before a snapshot,
/// and 10 after it.
async fn deploy<S: Shape, C: Shape, E: Shape>(client: &Client, name: &str, balance: &mut u32) -> Start {
    let is_new = client.machine_info(name).await.unwrap().is_none();
    let passes = is_new || replay::<Account<S, C, E>>(client, name).await.is_ok_and(|it| it.difference.is_none());
    let machine = match client.machine::<Account<S, C, E>>(name).await {
        Err(Error::Stopped(reason)) => {
            assert!(!passes, "{name}: `replay` passed, but {reason}");
            return Start::Stops;
        }
        opened => opened.unwrap(),
    };
    let (loss, found) = (machine.status().loss, machine.read(ReadLevel::Linear, |it| it.0.amount()).await.unwrap());
    assert_eq!(passes, loss.is_none(), "{name}: {loss:?}");
    assert!(!passes || found == *balance, "{name}: `replay` passed, but the balance of {balance} is {found}");
    *balance = found + 110;
    machine.submit(&C::of(100)).await.unwrap();
    // A reported divergence prevents snapshots.
    if client.machine_info(name).await.unwrap().unwrap().divergence.is_none() {
        if !passes {
            let before = client.machine_info(name).await.unwrap().unwrap().snapshot;
            assert!(machine.snapshot().await.unwrap_err().to_string().contains("accept_loss"), "{name}");
            assert_eq!(client.machine_info(name).await.unwrap().unwrap().snapshot, before, "{name}");
            machine.accept_loss();
        }
        machine.snapshot().await.unwrap();
    }
    machine.submit(&C::of(10)).await.unwrap();
    machine.flush().await.unwrap();
    if passes { Start::Works } else { Start::Warns }
}

#[test]
fn each_change_works_or_is_reported_by_replay() {
    let (cluster, client) = start();
    macro_rules! table {
        ($($name:literal: $old:ty, <$($new:ty),*> => $deployed:ident, $rolled_back:ident;)*) => {$(
            let mut balance = 0;
            cluster.block_on(deploy::<Base, Base, $old>(&client, $name, &mut balance));
            let deployed = cluster.block_on(deploy::<$($new),*>(&client, $name, &mut balance));
            let rolled_back = cluster.block_on(deploy::<Base, Base, $old>(&client, $name, &mut balance));
            assert_eq!((deployed, rolled_back), (Start::$deployed, Start::$rolled_back), $name);
        )*};
    }
    table! {
        "state-add": (), <AddedWithDefault, Base, ()> => Works, Warns;
        "state-remove": (), <Removed, Base, ()> => Warns, Stops;
        "state-rename": (), <Renamed, Base, ()> => Warns, Stops;
        "state-reorder": (), <Reordered, Base, ()> => Works, Works;
        "command-add": (), <Base, Added, ()> => Stops, Works;
        "command-remove": (), <Base, Removed, ()> => Warns, Stops;
        "command-rename": (), <Base, Renamed, ()> => Warns, Stops;
        "command-retype": (), <Base, Widened, ()> => Works, Works;
        "event-add": Base, <Base, Base, AddedWithDefault> => Stops, Works;
        "event-reorder": Base, <Base, Base, Reordered> => Stops, Works;
    }
}

#[test]
fn running_replica_warns_of_a_field_that_another_program_submits() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let new = client.machine::<Account<Base, Removed>>("m").await.unwrap();
        let offset = client.machine::<Account<Base>>("m").await.unwrap().submit(&Base::of(1)).await.unwrap().offset;
        new.read(ReadLevel::Linear, |_| ()).await.unwrap();
        assert!(new.status().loss.is_some_and(|loss| loss.offset == offset && loss.detail.contains("memo")));
    });
}
