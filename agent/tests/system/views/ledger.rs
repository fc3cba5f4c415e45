//! A double-entry ledger as a mapping for both databases, and an oracle for it.

use crate::views::subject::Subject;
use quorate::client::{ReadLevel, TailFrom};
use quorate::record::Record;
use std::collections::{BTreeMap, BTreeSet};

/// `applied` has no key, so it shows a record that was applied twice. A debit without its credit fails at `COMMIT`.
pub(crate) const MAPPING: &str = r#"
schema = [
    "CREATE TABLE applied (at bigint NOT NULL)",
    "CREATE TABLE accounts (id text PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0 OR id = 'bank'))",
    "CREATE TABLE credits (id text PRIMARY KEY)",
    "CREATE TABLE debits (id text PRIMARY KEY REFERENCES credits DEFERRABLE INITIALLY DEFERRED)",
]

[[on]]
sql = "INSERT INTO applied VALUES (:offset); INSERT INTO accounts VALUES (:value.account, 0) ON CONFLICT DO NOTHING"

[[on]]
type = "debit"
sql = """
UPDATE accounts SET balance = balance - :value.amount
WHERE id = :value.account AND NOT EXISTS (SELECT 1 FROM debits WHERE id = :key);
INSERT INTO debits VALUES (:key) ON CONFLICT DO NOTHING"""

[[on]]
type = "credit"
sql = """
UPDATE accounts SET balance = balance + :value.amount
WHERE id = :value.account AND NOT EXISTS (SELECT 1 FROM credits WHERE id = :key);
INSERT INTO credits VALUES (:key) ON CONFLICT DO NOTHING"""
"#;

impl Subject<'_> {
    /// Returns the debit and the credit of a transfer.
    pub(crate) fn postings(&self, id: &str, from: &str, to: &str, amount: u64) -> [Record; 2] {
        [("debit", from), ("credit", to)]
            .map(|(kind, account)| self.record(kind, id, format!(r#"{{"account":"{account}","amount":{amount}}}"#)))
    }

    /// Appends a transfer from the bank, and returns the offset of its last record.
    pub(crate) fn deposit(&self, id: &str, to: &str, amount: u64) -> u64 {
        self.append(&self.postings(id, "bank", to, amount))
    }

    pub(crate) fn balances(&self) -> Vec<String> {
        self.db.query("SELECT id, balance FROM accounts ORDER BY id")
    }

    /// Waits for the view, and asserts that it has applied each record once, and has the balances of a fold of the log.
    #[track_caller]
    pub(crate) fn assert_ledger(&self) {
        let from = TailFrom { stream: Some(self.name.into()), read: ReadLevel::Linear, ..TailFrom::default() };
        let (mut offsets, mut seen, mut balances) = (Vec::new(), BTreeSet::new(), BTreeMap::<String, i64>::new());
        let mut tail = self.client.tail(from).persistent();
        while let Some(item) = self.cluster.block_on(tail.next()).map(Result::unwrap) {
            let Record { kind, key, value, .. } = item.stored.record;
            let value: serde_json::Value = serde_json::from_slice(&value).unwrap();
            let amount = value["amount"].as_i64().unwrap() * if kind == "debit" { -1 } else { 1 };
            let balance = balances.entry(value["account"].as_str().unwrap().into()).or_default();
            *balance += if seen.insert((kind, key)) { amount } else { 0 };
            offsets.push(item.offset);
        }
        self.wait_for(*offsets.last().unwrap());
        assert_eq!(self.applied(), offsets);
        assert_eq!(self.balances(), balances.iter().map(|(id, sum)| format!("{id}|{sum}")).collect::<Vec<_>>());
        assert_eq!(self.db.query("SELECT sum(balance) FROM accounts"), ["0"]);
    }
}
