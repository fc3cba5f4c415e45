//! Readers that use Quorate's client library.

use super::tally::Reader;
use crate::workload::TIMEOUT;
use anyhow::{Context, Result, bail};
use futures_core::Stream;
use quorate_certs::Identity;
use quorate_client::client::{Client, ConnectOptions, Tail};
use quorate_protocol::api::{Start, TailFrom};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;

/// Connects to one agent only, and makes one request.
pub(super) async fn connect(addr: SocketAddr, identity: Arc<Identity>) -> Result<Client> {
    let client = Client::connect(ConnectOptions::new([addr.to_string()], identity).timeout(TIMEOUT).pinned()).await?;
    client.wait_for(0).await?;
    Ok(client)
}

pub(super) async fn follow(client: Client, readers: Vec<Reader>, opening: OwnedSemaphorePermit) -> Result<!> {
    let mut tasks = JoinSet::new();
    for reader in readers {
        let stream = Some(reader.stream.clone());
        let mut tail = client.tail(TailFrom { start: Start::End, follow: true, stream, ..TailFrom::default() });
        resolve_start(&mut tail).await?;
        tasks.spawn(read(tail, reader));
    }
    drop(opening);
    tasks.join_next().await.context("a connection has no readers")??
}

/// Drives `tail` until it has a position. Nothing is appended meanwhile.
async fn resolve_start(tail: &mut Tail) -> Result<()> {
    let item = poll_fn(|context| match Pin::new(&mut *tail).poll_next(context) {
        Poll::Pending if tail.position().is_some() => Poll::Ready(None),
        polled => polled,
    });
    if item.await.transpose()?.is_some() {
        bail!("a tail returned a record from before its start");
    }
    Ok(())
}

async fn read(mut tail: Tail, mut reader: Reader) -> Result<!> {
    loop {
        reader.receive(&tail.next().await.context("a tail ended")??.stored.record.value)?;
    }
}
