//! Converts between Kafka's records and the log's. What a native record cannot hold goes into reserved headers.

use super::codec::batch::{Batch, BatchWriter, KafkaRecord, Timestamp};
use super::error::{Error, ErrorCode};
use bytes::{Bytes, BytesMut};
use quorate_client::client::Item;
use quorate_protocol::codec::{base64, from_base64};
use quorate_protocol::limits::{HEADERS_MAX, check_key};
use quorate_protocol::record::kafka::{KEY, KEY_BASE64, NULL_VALUE, TIMESTAMP};
use quorate_protocol::record::{Record, add_to_batch};
use std::borrow::Cow;

/// Has a letter for each of the other headers: `t` for text, `b` for base64 and `n` for null.
const HEADER_KINDS: &str = "kafka.headers";
const RESERVED: [&str; 4] = [KEY, KEY_BASE64, NULL_VALUE, HEADER_KINDS];
/// The maximum length of the header that stores a key which a native record cannot have.
const KEY_HEADER_BYTES_MAX: usize = 8192;
/// The size at which a fetched batch ends. A response may exceed its limits by one batch.
const FETCHED_BATCH_BYTES: usize = 32 << 10;

/// Where produced records are stored.
pub(super) struct Destination<'a> {
    pub(super) stream: &'a str,
    /// Whether the log accepts every native key. One of several shards accepts only those that hash to it.
    pub(super) accepts_keys: bool,
    pub(super) keeps_timestamps: bool,
    pub(super) value_bytes_max: usize,
}

/// A produced batch in the log's format.
pub(super) struct Converted {
    pub(super) batch: Bytes,
    /// The latest of its producer's timestamps.
    pub(super) latest_ms: i64,
}

/// Converts a produced batch to a valid native one.
pub(super) fn to_native(batch: &Batch, to: &Destination<'_>) -> Result<Converted, Error> {
    let (mut native, mut record) = (BytesMut::new(), Record { stream: to.stream.into(), ..Record::default() });
    let mut last_time_ms = None;
    let mut latest_ms = i64::MIN;
    batch.for_each(|produced, time_ms| {
        latest_ms = latest_ms.max(time_ms);
        // Most records have the timestamp of the one before, whose last header it is.
        let reused = record.headers.pop().filter(|_| last_time_ms == Some(time_ms));
        fill(&mut record, produced, to.accepts_keys)?;
        if to.keeps_timestamps {
            check_room_for_timestamp(&record)?;
            record.headers.push(reused.unwrap_or_else(|| (TIMESTAMP.into(), time_ms.to_string())));
            last_time_ms = Some(time_ms);
        }
        record.check(to.value_bytes_max).map_err(|illegal| {
            let is_too_large = record.value.len() > to.value_bytes_max;
            Error::new(if is_too_large { ErrorCode::MessageTooLarge } else { ErrorCode::InvalidRecord }, illegal)
        })?;
        add_to_batch(&mut native, &record).map_err(|_| Error::batch_too_large())
    })?;
    Ok(Converted { batch: native.freeze(), latest_ms })
}

fn check_room_for_timestamp(record: &Record) -> Result<(), Error> {
    let why = if record.headers.iter().any(|(name, _)| name == TIMESTAMP) {
        format!("the header {TIMESTAMP} is reserved in a topic that keeps timestamps")
    } else if record.headers.len() + 1 >= HEADERS_MAX {
        // The log may add its deduplication header.
        "the record has no room for its timestamp; send it with one header less".into()
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorCode::InvalidRecord, why))
}

/// Returns the time of `item` for Kafka clients, and removes the header that it comes from. A native record has the
/// log's time.
pub(super) fn take_timestamp(item: &mut Item, keeps_timestamps: bool) -> Timestamp {
    let appended_ms = item.time.div_euclid(1000);
    if !keeps_timestamps {
        return Timestamp::LogAppend(appended_ms);
    }
    let headers = &mut item.stored.record.headers;
    let at = headers.iter().position(|(name, _)| name == TIMESTAMP);
    let produced_ms = at.and_then(|at| headers[at].1.parse().ok().inspect(|_| drop(headers.remove(at))));
    Timestamp::Create(produced_ms.unwrap_or(appended_ms))
}

/// Replaces the key, the headers and the value of `record`.
fn fill(
    record: &mut Record,
    KafkaRecord { key, value, headers }: KafkaRecord<Bytes>,
    accepts_keys: bool,
) -> Result<(), Error> {
    record.key.clear();
    record.headers.clear();
    let mut kinds = String::new();
    for (name, value) in headers {
        let Some(name) = str::from_utf8(&name).ok().filter(|name| !RESERVED.contains(name)) else {
            let why = format!("a header's name must be UTF-8, and none of {}", RESERVED.join(", "));
            return Err(Error::new(ErrorCode::InvalidRecord, why));
        };
        let (kind, text) = match value.as_deref().map(|value| (value, str::from_utf8(value))) {
            None => ('n', String::new()),
            Some((_, Ok(text))) => ('t', text.into()),
            Some((value, Err(_))) => ('b', base64(value)),
        };
        kinds.push(kind);
        record.headers.push((name.into(), text));
    }
    if kinds.contains(['n', 'b']) {
        record.headers.push((HEADER_KINDS.into(), kinds));
    }
    match key.as_deref().map(|key| (key, str::from_utf8(key))) {
        None => {}
        Some((_, Ok(key))) if accepts_keys && !key.is_empty() && check_key(key).is_ok() => record.key.push_str(key),
        Some((_, Ok(key))) if key.len() <= KEY_HEADER_BYTES_MAX => record.headers.push((KEY.into(), key.into())),
        Some((key, Err(_))) if key.len() <= KEY_HEADER_BYTES_MAX / 4 * 3 => {
            record.headers.push((KEY_BASE64.into(), base64(key)))
        }
        Some((key, _)) => {
            let why = format!("a key may have 8 KiB, or 6 KiB if it is binary, and this has {} bytes", key.len());
            return Err(Error::new(ErrorCode::InvalidRecord, why));
        }
    }
    if value.is_none() {
        record.headers.push((NULL_VALUE.into(), String::new()));
    }
    record.value = value.unwrap_or_default();
    Ok(())
}

/// Encodes `items` as Kafka's batches, each with the offset after it.
pub(super) fn to_batches(items: &mut [Item], keeps_timestamps: bool) -> Vec<(Bytes, u64)> {
    let (mut batches, mut open) = (Vec::new(), None::<BatchWriter>);
    for item in items {
        let time = take_timestamp(item, keeps_timestamps);
        let Item { offset, stored, .. } = &*item;
        batches.extend(open.take_if(|open| !open.accepts(*offset, time, FETCHED_BATCH_BYTES)).map(BatchWriter::finish));
        open.get_or_insert_with(|| BatchWriter::new(*offset, time)).push(*offset, time, &to_kafka(&stored.record));
    }
    batches.extend(open.map(BatchWriter::finish));
    batches
}

/// Converts a native record. If its reserved headers are malformed, they are returned like any others.
fn to_kafka(record: &Record) -> KafkaRecord<Cow<'_, [u8]>> {
    restore(record).unwrap_or_else(|| KafkaRecord {
        key: record.effective_key(),
        value: record.effective_value().map(Cow::Borrowed),
        headers: record.headers.iter().map(|(name, value)| (borrow(name), Some(borrow(value)))).collect(),
    })
}

/// Reverses [`fill`]. Returns `None` if that cannot have written the reserved headers of `record`.
fn restore(record: &Record) -> Option<KafkaRecord<Cow<'_, [u8]>>> {
    let (mut reserved, mut others) = ([None; RESERVED.len()], Vec::new());
    for (name, value) in &record.headers {
        match RESERVED.iter().position(|reserved| reserved == name) {
            Some(at) if reserved[at].replace(value.as_str()).is_some() => return None,
            Some(_) => {}
            None => others.push((name, value)),
        }
    }
    let [text_key, base64_key, null, kinds] = reserved;
    let (key, value) = (record.effective_key(), record.effective_value().map(Cow::Borrowed));
    let is_unused = text_key.or(base64_key).is_some() && !record.has_kafka_key() || null.is_some() && value.is_some();
    // A copy, such as a dead letter, may have more headers after the reserved ones.
    let counts = [Some(others.len()), record.headers.iter().position(|(name, _)| name == HEADER_KINDS)];
    if is_unused || kinds.is_some_and(|kinds| !counts.contains(&Some(kinds.len()))) {
        return None;
    }
    let kinds = kinds.unwrap_or_default().bytes().chain(std::iter::repeat(b't'));
    let headers = others.into_iter().zip(kinds).map(|((name, value), kind)| match kind {
        b't' => Some((borrow(name), Some(borrow(value)))),
        b'b' => Some((borrow(name), Some(from_base64(value)?.into()))),
        b'n' if value.is_empty() => Some((borrow(name), None)),
        _ => None,
    });
    Some(KafkaRecord { key, value, headers: headers.collect::<Option<_>>()? })
}

fn borrow(text: &str) -> Cow<'_, [u8]> {
    Cow::Borrowed(text.as_bytes())
}

#[cfg(test)]
mod tests;
