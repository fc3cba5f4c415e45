//! The requests that several parts compare.

use super::ledger::{BANK, Command, Ledger, Order, Transfer};
use quorate::client::Client;
use quorate::record::Record;
use quorate::state::{Context, Machine, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

const RECORD: &[u8] = &[b'x'; 256];
const ACCOUNTS: u64 = 1000;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Counter(pub(crate) u64);

impl StateMachine for Counter {
    type Command = u64;
    type Output = u64;
    type Event = ();

    fn apply(&mut self, _cx: &mut Context<()>, add: u64) -> u64 {
        self.0 += add;
        self.0
    }
}

/// Appends one record of 256 bytes.
pub(crate) async fn append(client: &Client) {
    client.append(&[Record::of(RECORD)]).await.unwrap();
}

/// Opens a new ledger whose accounts have enough money for all transfers.
pub(crate) async fn funded_ledger(client: &Client, name: &str) -> Machine<Ledger> {
    let ledger = client.machine::<Ledger>(name).await.unwrap();
    let mut deposits = JoinSet::new();
    for to in 1..=ACCOUNTS as u32 {
        let (ledger, deposit) = (ledger.clone(), Transfer { from: BANK, to, amount: 1 << 40 });
        deposits.spawn(async move { post(&ledger, format!("deposit-{to}"), deposit).await });
    }
    deposits.join_all().await;
    ledger.flush().await.unwrap();
    ledger
}

/// Posts a transfer whose id is as long as a UUID. `number` must be unique.
pub(crate) async fn transfer(ledger: &Machine<Ledger>, number: u64) {
    let [from, to] = [number, number + ACCOUNTS / 2].map(|number| 1 + (number % ACCOUNTS) as u32);
    post(ledger, format!("{number:036}"), Transfer { from, to, amount: 100 }).await;
}

async fn post(ledger: &Machine<Ledger>, id: String, transfer: Transfer) {
    let command = Command { id, order: Order::Transfer(transfer) };
    let applied = ledger.submit_once(&command.id, &command).await.unwrap();
    assert!(applied.output.rejected.is_none() && !applied.is_duplicate, "{applied:?}");
}
