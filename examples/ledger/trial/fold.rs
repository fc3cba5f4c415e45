//! Computes the books from the log while it is written, without the machine's code.
//!
//! It decides each command with its own copy of the rules, and separately adds up the published events.

use super::books::Books;
use super::wait::retry;
use quorate::client::{Client, Item, Start, TailFrom};
use quorate::view::BoxError;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::HashMap;
use std::time::Duration;

/// The name of the pin that protects the records which the fold has not read.
pub(super) const PIN: &str = "ledger-audit";
const PIN_INTERVAL: Duration = Duration::from_millis(500);
const REVERSAL_WINDOW_US: i64 = 60_000_000;

/// The debited account, the credited account, and the amount.
type Movement = (u32, u32, i128);

#[derive(Default)]
pub(super) struct Fold {
    /// What the commands should have done.
    pub(super) decided: Books,
    /// What the events report.
    pub(super) published: Books,
    /// The number of events after which a customer's balance was negative.
    pub(super) overdrafts: u64,
    /// The number of records that were read from each of the two streams.
    pub(super) commands: u64,
    pub(super) events: u64,
    next_offset: u64,
    /// The posted transfers that were not reversed, by entry, with their log time.
    transfers: HashMap<u64, (i64, Movement)>,
}

/// Reads the log from its start, and moves the pin. Returns only after an error.
pub(super) async fn follow(client: &Client, fold: &RefCell<Fold>) -> Result<!, BoxError> {
    let read = async {
        let mut tail =
            client.tail(TailFrom { start: Start::Offset(0), follow: true, ..TailFrom::default() }).persistent();
        loop {
            let item = tail.next().await.ok_or("the log has ended")??;
            fold.borrow_mut().read(&item).ok_or_else(|| format!("the record at offset {} is wrong", item.offset))?;
        }
    };
    let move_pin = async {
        loop {
            tokio::time::sleep(PIN_INTERVAL).await;
            let offset = fold.borrow().next_offset;
            retry("the audit's pin", async || Ok(client.pin(PIN, offset).await?)).await?;
        }
    };
    tokio::select! {
        failed = read => failed,
        failed = move_pin => failed,
    }
}

impl Fold {
    /// Returns `None` if the record is malformed or out of sequence.
    fn read(&mut self, item: &Item) -> Option<()> {
        self.next_offset = item.offset + 1;
        let record = &item.stored.record;
        let count = match record.stream.as_str() {
            "ledger/commands" => {
                self.decide(item, &serde_json::from_slice(&record.value).ok()?)?;
                &mut self.commands
            }
            "ledger/events" => {
                self.add(&record.kind, &serde_json::from_slice(&record.value).ok()?)?;
                &mut self.events
            }
            _ => return Some(()),
        };
        *count += 1;
        (*count == item.stored.seq).then_some(())
    }

    fn decide(&mut self, item: &Item, command: &Value) -> Option<()> {
        let (id, order) = (command["id"].as_str()?, &command["order"]);
        if self.decided.journal.contains_key(id) {
            return Some(());
        }
        let original = order["reverse"].as_u64();
        let wanted = match original {
            None => Some(movement(&order["transfer"])?),
            Some(original) => {
                let recent = self.transfers.get(&original).filter(|(time, _)| item.time - time <= REVERSAL_WINDOW_US);
                recent.map(|&(_, (from, to, amount))| (to, from, amount))
            }
        };
        let allowed = wanted.filter(|movement| self.allows(*movement));
        self.decided.note(id, item.offset, allowed.is_some());
        if let Some((from, to, amount)) = allowed {
            self.decided.post(from, to, amount);
            match original {
                None => self.transfers.insert(item.offset, (item.time, (from, to, amount))),
                Some(original) => self.transfers.remove(&original),
            };
        }
        Some(())
    }

    fn allows(&self, (from, to, amount): Movement) -> bool {
        let balance = |account| self.decided.balances.get(&account).copied().unwrap_or(0);
        let lowest = if from == 0 { i64::MIN.into() } else { 0 };
        amount > 0 && from != to && balance(from) - amount >= lowest && balance(to) + amount <= i64::MAX.into()
    }

    fn add(&mut self, kind: &str, event: &Value) -> Option<()> {
        self.published.note(event["id"].as_str()?, event["entry"].as_u64()?, kind == "posted");
        if kind == "posted" {
            let (from, to, amount) = movement(event)?;
            self.published.post(from, to, amount);
            let is_overdrawn = |account| account != 0 && self.published.balances[&account] < 0;
            self.overdrafts += u64::from(is_overdrawn(from) || is_overdrawn(to));
        }
        Some(())
    }
}

fn movement(json: &Value) -> Option<Movement> {
    let account = |field: &str| u32::try_from(json[field].as_u64()?).ok();
    Some((account("from")?, account("to")?, json["amount"].as_i64()?.into()))
}
