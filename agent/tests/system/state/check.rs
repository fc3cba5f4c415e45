//! `check` finds faulty machines, and accepts a correct one.

use quorate::state::{Context, Fault, FaultKind, StateMachine, check};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::time::SystemTime;

/// Declares a machine whose commands and outputs are numbers.
macro_rules! machine {
    ($name:ident { $($fields:tt)* }, |$this:ident, $cx:ident, $command:ident| $apply:expr) => {
        #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
        struct $name { $($fields)* }

        impl StateMachine for $name {
            type Command = u64;
            type Output = u64;
            type Event = u64;

            fn apply(&mut self, $cx: &mut Context<u64>, $command: u64) -> u64 {
                let $this = self;
                $apply
            }
        }
    };
}

fn fault<M: StateMachine<Command = u64> + PartialEq + std::fmt::Debug>() -> Fault {
    check::<M>(0..200).unwrap_err()
}

#[test]
fn correct_machine_with_a_hash_map_passes() {
    machine!(Correct { seen: HashMap<u64, u64> }, |this, cx, command| {
        this.seen.insert(command, cx.seed());
        cx.emit(cx.time().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs());
        this.seen.len() as u64
    });
    assert_eq!(check::<Correct>(0..200).unwrap().seen.len(), 200);
    assert_eq!(check::<Correct>([]).unwrap(), Correct::default());
}

#[test]
fn machine_that_reads_the_clock_is_found() {
    machine!(Clock { updated: u64 }, |this, _cx, command| {
        this.updated = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        command
    });
    assert_eq!(fault::<Clock>().kind, FaultKind::Nondeterministic);
}

#[test]
fn machine_that_iterates_a_hash_map_is_found() {
    machine!(Unordered { seen: HashMap<u64, ()> }, |this, cx, command| {
        this.seen.insert(command, ());
        cx.emit(*this.seen.keys().next().unwrap());
        command
    });
    let fault = fault::<Unordered>();
    assert_eq!(fault.kind, FaultKind::Nondeterministic);
    assert!(fault.to_string().contains("one replica emits") && fault.to_string().contains("BTreeMap"), "{fault}");
}

#[test]
fn machine_that_omits_a_field_from_its_snapshot_is_found() {
    machine!(
        Lossy {
            #[serde(skip)]
            highest: u64
        },
        |this, _cx, command| {
            this.highest = this.highest.max(command);
            command
        }
    );
    assert_eq!(fault::<Lossy>().kind, FaultKind::LossySnapshot);
}

#[test]
fn panic_is_reported_with_its_command() {
    machine!(Dividing {}, |_this, _cx, command| 100 / (7 - command));
    let fault = fault::<Dividing>();
    assert_eq!((fault.kind, fault.commands), (FaultKind::Panicked, 8));
}
