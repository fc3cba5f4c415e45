//! Reads one stream of a machine ahead of the replica, on its own task.

use super::task::Task;
use crate::client::{Client, ClientError, Item, Start, Tail, TailFrom};
use quorate_protocol::log;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

/// The interval at which the reader checks why no records arrive.
const TROUBLE_INTERVAL: Duration = Duration::from_millis(500);

type Batch = Result<Vec<Item>, ClientError>;

/// The records of one stream, from an offset on.
#[derive(Debug)]
pub(super) struct Feed {
    /// The records that were received and not yet processed.
    pub(super) ready: VecDeque<Item>,
    batches: mpsc::Receiver<Batch>,
    trouble: watch::Receiver<Option<ClientError>>,
    _reader: Task<()>,
}

impl Feed {
    pub(super) fn new(client: &Client, stream: &str, offset: u64) -> Self {
        let ((sender, batches), (reporter, trouble)) = (mpsc::channel(2), watch::channel(None));
        let reader = Task::spawn(read(client.clone(), stream.into(), offset, sender, reporter));
        Self { ready: VecDeque::new(), batches, trouble, _reader: reader }
    }

    /// Returns the temporary error that prevents records from arriving, if any.
    pub(super) fn trouble(&self) -> Option<ClientError> {
        self.trouble.borrow().clone()
    }

    /// Waits until all ready records are processed and more have arrived. An error is permanent. Cancel safe.
    pub(super) async fn receive(&mut self) -> Result<(), ClientError> {
        if self.ready.is_empty()
            && let Some(batch) = self.batches.recv().await
        {
            self.ready = batch?.into();
            return Ok(());
        }
        std::future::pending().await
    }
}

async fn read(
    client: Client,
    stream: String,
    offset: u64,
    batches: mpsc::Sender<Batch>,
    trouble: watch::Sender<Option<ClientError>>,
) {
    let (start, stream) = (Start::Offset(offset), Some(stream));
    let mut tail = client.tail(TailFrom { start, follow: true, stream, ..TailFrom::default() }).persistent();
    let current_trouble = tail.trouble_reporter();
    let report = async {
        loop {
            sleep(TROUBLE_INTERVAL).await;
            trouble.send_replace(current_trouble());
        }
    };
    let result = tokio::select! {
        result = forward(&mut tail, &batches) => result,
        never = report => never,
    };
    drop(tail);
    trouble.send_replace(None);
    if let Err(error) = result {
        let _ = batches.send(Err(error)).await;
    }
}

/// Sends the tail's records to the replica, until that has ended or the tail has a permanent error.
async fn forward(tail: &mut Tail, batches: &mpsc::Sender<Batch>) -> Result<(), ClientError> {
    let (mut batch, mut last_error) = (Vec::new(), None);
    loop {
        match tail.next().await {
            Some(Ok(item)) => batch.push(item),
            // Another agent may have an intact copy. The tail ends by itself if a retry cannot help.
            Some(Err(error)) if is_specific_to_agent(&error) => {
                log::warn!(%error, "a replica cannot read from an agent, and tries another");
                last_error = Some(error);
            }
            Some(Err(error)) => return Err(error),
            None => return Err(last_error.unwrap_or(ClientError::Protocol { why: "the agent ended the tail".into() })),
        }
        if !tail.is_ready() && !batch.is_empty() && batches.send(Ok(std::mem::take(&mut batch))).await.is_err() {
            return Ok(());
        }
    }
}

/// Returns whether another agent may serve what this error refers to.
pub(super) fn is_specific_to_agent(error: &ClientError) -> bool {
    match error {
        ClientError::Corrupt { .. } | ClientError::Protocol { .. } => true,
        ClientError::Failed(failure) => failure.code == crate::client::Code::Corrupt,
        _ => false,
    }
}
