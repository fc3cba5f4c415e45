//! The last N records that match: found by looking back from the end, in steps that grow.
//!
//! It never holds more of a record than its offset, and reads no further back than it must.

use crate::client::{Client, ClientError, Only, ReadLevel, Start, TailFrom};
use std::collections::VecDeque;

/// Records of the first step back.
const STEP: u64 = 1_000;
/// Each step is so many times as long as the one before: few questions, and at most so much is read in vain.
const GROWTH: u64 = 4;
/// The longest step. It bounds the offsets that are held, and how long one question takes.
const STEP_MAX: u64 = 1 << 20;

/// A stretch of the log: from its first offset up to, but not including, its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stretch {
    pub(crate) from: u64,
    pub(crate) end: u64,
}

/// The shortest stretch up to the committed end that holds the last `n` records which `wanted` lets through.
pub(crate) async fn stretch(
    client: &Client,
    (wanted, only): (&TailFrom, &Only),
    n: u64,
) -> Result<Stretch, ClientError> {
    let end = end(client, wanted.read).await?;
    let first = client.status().await?.first;
    if wanted.stream.is_none() && wanted.key.is_none() && only.is_all() {
        return Ok(Stretch { from: end.saturating_sub(n).max(first), end });
    }
    let (mut from, mut until, mut left, mut step) = (end, end, n, STEP);
    while left > 0 && until > first {
        let start = until.saturating_sub(step).max(first);
        let found = matches(client, (wanted, only), Stretch { from: start, end: until }, left).await?;
        from = found.front().copied().unwrap_or(from);
        left -= found.len() as u64;
        (until, step) = (start, (step * GROWTH).min(STEP_MAX));
    }
    Ok(Stretch { from, end })
}

/// The committed end, as fresh as `read` asks for.
async fn end(client: &Client, read: ReadLevel) -> Result<u64, ClientError> {
    // An agent that has just started would name an end that it has not read up to yet. It answers a tail only when it has.
    let future = TailFrom { start: Start::Time(i64::MAX), read, ..TailFrom::default() };
    client.entries(future).next().await.transpose()?;
    let mut end = client.entries(TailFrom { start: Start::End, read, ..TailFrom::default() });
    end.next().await.transpose()?;
    Ok(end.position().unwrap_or_default())
}

/// The offsets of the last `n` records within `stretch` that match.
async fn matches(
    client: &Client,
    (wanted, only): (&TailFrom, &Only),
    stretch: Stretch,
    n: u64,
) -> Result<VecDeque<u64>, ClientError> {
    let start = Start::Offset(stretch.from);
    let stretch = TailFrom { start, until: Some(stretch.end), follow: false, ..wanted.clone() };
    let mut tail = client.tail_only(stretch, only.clone());
    let mut last = VecDeque::new();
    while let Some(item) = tail.next().await {
        if last.len() as u64 == n {
            last.pop_front();
        }
        last.push_back(item?.offset);
    }
    Ok(last)
}
