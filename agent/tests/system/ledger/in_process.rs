//! Uses the example's machine, service and view in this process, against an agent process.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT};
use crate::ledger::example::machine::{BANK, Command, Ledger, NAME, Order, Reason, Receipt, Transfer};
use crate::ledger::example::service::{self, Request, Response};
use crate::ledger::example::view::{self, Location, MAPPING};
use quorate::client::{Client, ReadLevel, RetentionRequest};
use quorate::state::Machine;
use quorate::view::{ViewError, rusqlite};
use std::collections::BTreeMap;
use std::path::Path;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

fn pay(from: u32, to: u32, amount: i64) -> Order {
    Order::Transfer(Transfer { from, to, amount })
}

async fn submit(ledger: &Machine<Ledger>, id: &str, order: Order) -> Receipt {
    match service::handle(ledger, Request::Submit(Command { id: id.into(), order })).await.unwrap() {
        Response::Receipt(receipt) => receipt,
        other => panic!("{other:?}"),
    }
}

async fn balances(ledger: &Machine<Ledger>) -> BTreeMap<u32, i64> {
    ledger.read(ReadLevel::Linear, |ledger| ledger.balances().clone()).await.unwrap()
}

fn sql_balances(path: &Path) -> BTreeMap<u32, i64> {
    let connection = rusqlite::Connection::open(path).unwrap();
    let mut statement = connection.prepare("SELECT account, balance FROM accounts").unwrap();
    statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?))).unwrap().map(Result::unwrap).collect()
}

/// Writes a snapshot that covers all commands and events, and deletes them.
async fn snapshot_and_trim(client: &Client, ledger: &Machine<Ledger>) {
    ledger.flush().await.unwrap();
    let end = client.barrier().await.unwrap();
    while ledger.snapshot().await.unwrap().resume < end {}
    client.keep(RetentionRequest::Trim { before: end }).await.unwrap();
}

/// Restores the backup `file` in place of the agent's log.
fn restore(cluster: &mut Cluster, file: &Path) {
    let (addr, data) = (cluster.addr("n1").to_string(), file.with_extension("restored"));
    cluster.kill("n1");
    cluster.run(&["restore", file.to_str().unwrap(), "--data", data.to_str().unwrap()]).ok();
    cluster.start_as("n1", "n1", &data, &addr, &[]);
}

#[test]
fn backup_restores_the_ledger_and_its_view_is_rebuilt_or_reopened_with_balances() {
    let mut cluster = Cluster::of(1);
    let [whole, trimmed, old, new] = ["whole.backup", "trimmed.backup", "old.db", "new.db"].map(|f| cluster.path(f));
    let connect = |cluster: &Cluster| cluster.pinned_with_timeout("n1", WAIT_TIMEOUT);
    let define = |client: &Client, path: &Path, mapping: &str| {
        view::define(client, &Location::Sqlite(path.into()), &mapping.parse().unwrap()).unwrap()
    };

    let client = connect(&cluster);
    let (ledger, deposit) = cluster.block_on(async {
        let ledger = client.machine(NAME).await.unwrap();
        let deposit = submit(&ledger, "deposit", pay(BANK, 1, 100)).await;
        (ledger, deposit)
    });
    cluster.run_via("n1", &["backup", whole.to_str().unwrap()]).ok();
    cluster.block_on(async {
        submit(&ledger, "before the snapshot", pay(1, 2, 30)).await;
        ledger.flush().await.unwrap();
        define(&client, &old, MAPPING).catch_up().await.unwrap();
        snapshot_and_trim(&client, &ledger).await;
        submit(&ledger, "after the snapshot", pay(2, 3, 5)).await;
    });
    cluster.run_via("n1", &["backup", trimmed.to_str().unwrap()]).ok();
    cluster.block_on(async move { submit(&ledger, "after the backup", pay(1, 3, 1)).await });

    restore(&mut cluster, &trimmed);
    let client = connect(&cluster);
    cluster.block_on(async {
        let ledger = client.machine(NAME).await.unwrap();
        let restored = balances(&ledger).await;
        assert_eq!(restored, [(BANK, -100), (1, 70), (2, 25), (3, 5)].into());
        assert_eq!(submit(&ledger, "deposit", pay(BANK, 1, 100)).await, deposit);

        let (view, before) = (define(&client, &old, MAPPING), sql_balances(&old));
        let stopped = view.run().await.unwrap_err();
        assert!(matches!(stopped, ViewError::OtherLog { .. }) && stopped.to_string().contains("restored"), "{stopped}");
        let refused = view.rebuild().await.unwrap_err();
        assert!(
            matches!(refused, ViewError::Incomplete { .. }) && refused.to_string().contains("trimmed"),
            "{refused}"
        );
        assert_eq!(sql_balances(&old), before);

        // The tutorial's steps: new tables that begin with the machine's balances.
        client.unpin("view/ledger").await.unwrap();
        snapshot_and_trim(&client, &ledger).await;
        let rows = Vec::from_iter(restored.iter().map(|(account, balance)| format!("({account}, {balance})")));
        let opening = format!("INSERT INTO accounts VALUES {};\nCREATE TABLE postings", rows.join(", "));
        let view = define(&client, &new, &MAPPING.replace("CREATE TABLE postings", &opening)).skip_trimmed();
        view.catch_up().await.unwrap();
        assert_eq!(submit(&ledger, "after the restore", pay(2, 1, 25)).await.rejected, None);
        ledger.flush().await.unwrap();
        define(&client, &new, MAPPING).catch_up().await.unwrap();
        assert_eq!(sql_balances(&new), balances(&ledger).await);
    });

    restore(&mut cluster, &whole);
    let client = connect(&cluster);
    cluster.block_on(async {
        client.machine::<Ledger>(NAME).await.unwrap().flush().await.unwrap();
        define(&client, &old, MAPPING).rebuild().await.unwrap();
        assert_eq!(sql_balances(&old), [(BANK, -100), (1, 100)].into());
    });
}

#[test]
fn service_gives_reasons_and_refuses_reused_ids_and_malformed_requests() {
    let cluster = Cluster::of(1);
    let client = cluster.pinned_with_timeout("n1", WAIT_TIMEOUT);
    cluster.block_on(async {
        let ledger = client.machine(NAME).await.unwrap();
        assert_eq!(submit(&ledger, "a", pay(1, 2, 1)).await.rejected, Some(Reason::InsufficientFunds));
        assert_eq!(submit(&ledger, "b", pay(BANK, 1, 7)).await.rejected, None);
        assert_eq!(submit(&ledger, "c", pay(BANK, 1, i64::MAX)).await.rejected, Some(Reason::Overflow));
        assert_eq!(submit(&ledger, "d", Order::Reverse(u64::MAX)).await.rejected, Some(Reason::NotReversible));
        // A rejection is as final as a posting.
        assert_eq!(submit(&ledger, "a", pay(1, 2, 1)).await.rejected, Some(Reason::InsufficientFunds));

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut socket = BufReader::new(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        tokio::spawn(service::serve(ledger, listener));
        for (request, start) in [
            (r#"{"submit":{"id":"b","order":{"reverse":1}}}"#, r#"{"invalid":"the id belongs to another order"#),
            (r#"{"submit":{"id":"","order":{"reverse":1}}}"#, r#"{"invalid":"#),
            (r#"{"submit":{"id":"e","order":{"transfer":{"from":0,"to":1,"amount":0.5}}}}"#, r#"{"invalid":"#),
            ("hello", r#"{"invalid":"#),
            (r#"{"balance":{"account":1}}"#, r#"{"balance":7}"#),
        ] {
            socket.write_all(format!("{request}\n").as_bytes()).await.unwrap();
            let mut response = String::new();
            socket.read_line(&mut response).await.unwrap();
            assert!(response.starts_with(start), "{request} gets {response}");
        }
    });
}
