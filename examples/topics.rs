//! A topic with four shards, which keeps each customer's orders in sequence. Run it with `cargo run --example topics`.

use quorate::client::{ReadLevel, TailFrom};
use quorate::record::Record;
use quorate::server::Agent;
use quorate::topics::TopicOptions;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let agent = Agent::dev()?; // In production, connect to a cluster instead.
    let client = agent.client()?;
    client.create_topic("orders", TopicOptions::new(4)).await?;
    let orders = client.topic("orders").await?;

    let mut writer = orders.writer();
    for number in 1..=3 {
        for customer in ["alice", "bob", "carol"] {
            writer.send(&Record { key: customer.into(), ..Record::of(format!("order {number}")) }).await?;
        }
    }
    println!("appended {} records", writer.finish().await?);

    // Each shard is a log with the whole API of `Client`.
    let refund = Record { key: "alice".into(), ..Record::of("refund") };
    orders.of_key("alice").append_once("refund-1", &[refund]).await?;

    let mut tail = orders.tail(TailFrom { read: ReadLevel::Linear, ..TailFrom::default() })?;
    while let Some(item) = tail.next().await {
        let item = item?;
        let record = &item.stored.record;
        println!("{}/{} {}: {}", item.shard, item.offset, record.key, String::from_utf8_lossy(&record.value));
    }
    Ok(())
}
