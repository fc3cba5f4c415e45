//! A state machine, and a program that runs a replica of it. `.ci/released` builds the program with a release's library.
//!
//! `replica ADDR CERTS` answers each line on stdin with one on stdout: a number is submitted, `snapshot` writes one, and
//! `read` prints the state.

use quorate::certs::Identity;
use quorate::client::{Client, ConnectOptions, ReadLevel};
use quorate::state::{Context, StateMachine};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) const NAME: &str = "slots";

/// Stores each number in one of seven slots. Its outputs include `Some(None)`, whose hash must not change.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Slots {
    slots: BTreeMap<u64, Option<u64>>,
    sum: u64,
}

impl StateMachine for Slots {
    type Command = u64;
    type Output = Option<Option<u64>>;
    type Event = u64;

    fn apply(&mut self, cx: &mut Context<u64>, number: u64) -> Self::Output {
        self.sum += number;
        cx.emit(self.sum);
        self.slots.insert(number % 7, Some(number).filter(|number| number % 2 == 0))
    }
}

#[allow(dead_code)]
#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let options = ConnectOptions::new([arguments[1].clone()], Identity::load(arguments[2].as_ref())?);
    let machine = Client::connect(options.timeout(Duration::from_secs(60))).await?.machine::<Slots>(NAME).await?;
    for line in std::io::stdin().lines() {
        match &*line? {
            "snapshot" => println!("{}", machine.snapshot().await?.commands),
            "read" => println!("{}", machine.read(ReadLevel::Linear, |state| format!("{state:?}")).await?),
            number => println!("{}", machine.submit_once(number, &number.parse()?).await?.is_duplicate),
        }
    }
    Ok(())
}
