//! Runs a program written for commit `9d7fa16c` and expects the same results as in that release.

use quorate::client::{Client, ClientError, ReadLevel, Start};
use quorate::kv::{ChangeKind, Compare};
use quorate::record::Record;
use quorate::server::Agent;
use quorate::state::{Context, StateMachine};
use quorate::topics::TopicOptions;
use quorate::view::{Sqlite, View};
use std::error::Error;
use std::path::Path;
use std::time::Duration;

#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Sum(i64);

impl StateMachine for Sum {
    type Command = i64;
    type Output = i64;
    type Event = i64;

    fn apply(&mut self, cx: &mut Context<i64>, add: i64) -> i64 {
        self.0 += add;
        cx.emit(self.0);
        self.0
    }
}

#[test]
fn keys_locks_machines_topics_and_views_behave_as_released() {
    let (home, agent) = (tempfile::tempdir().unwrap(), Agent::dev().unwrap());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let work = async { tokio::time::timeout(Duration::from_secs(120), work(agent.client()?, home.path())).await? };
    runtime.block_on(work).unwrap();
}

async fn work(client: Client, home: &Path) -> Result<(), Box<dyn Error>> {
    let kv = client.kv("default");
    let revision = kv.create("colour", "blue").await?;
    assert!(matches!(kv.create("colour", "red").await, Err(ClientError::KeyConflict { .. })));
    let lock = kv.lock("job", Duration::from_secs(60)).await?;
    assert!(kv.try_lock("job", Duration::from_secs(60)).await?.is_none());
    let when = [lock.held(), Compare::revision("colour", revision)];
    assert!(kv.txn().when(when).delete("colour").commit().await?.succeeded);
    lock.release().await?;
    let mut watch = kv.watch("", Start::Offset(revision)).await?;
    for kind in [ChangeKind::Put, ChangeKind::Delete] {
        assert_eq!(watch.next().await.unwrap()?.kind, kind);
    }

    let machine = client.machine::<Sum>("sum").await?;
    for is_duplicate in [false, true] {
        let applied = machine.submit_once("five", &5).await?;
        assert_eq!((applied.output, applied.is_duplicate), (5, is_duplicate));
    }
    assert_eq!(machine.read(ReadLevel::Linear, |sum| sum.0).await?, 5);
    machine.flush().await?;
    let view = View::new(&client, "totals", Sqlite::new(home.join("view.db")))?.stream("sum/events");
    assert_eq!(view.catch_up().await?.number, 1);
    assert!(view.check().await?.is_equal());

    assert!(client.create_topic("orders", TopicOptions::new(2)).await?.is_new);
    let topic = client.topic("orders").await?;
    let appended = topic.append(&[Record { key: "alice".into(), ..Record::of("one") }]).await?;
    assert_eq!(appended.shard, topic.of_key("alice").shard_number());
    let mut worker = topic.group("mailer").begin(Start::First).join().await?;
    let item = worker.next().await?;
    assert_eq!((item.shard, item.offset), (appended.shard, 0));
    worker.commit(&item).await?;
    Ok(worker.close().await?)
}
