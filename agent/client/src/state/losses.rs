//! Finds the data that a changed program drops when it decodes a snapshot or a command.
//!
//! Serde ignores unknown fields and fills in defaults, so a renamed field decodes without an error. Encoding the result
//! again shows what is gone.

use super::encoding::{self, ACTIVATION, command_json, names_active_version};
use super::error::{Difference, catch_panic};
use super::interpreter::{Interpreter, decode, decoding_error, split};
use super::machine::StateMachine;
use super::msgpack::for_each_scalar;
use super::nested_options::PREFIX;
use crate::client::Item;
use quorate_protocol::limits::shown;
use serde_json::Value;
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_64;

const ADVICE: &str = "keep the old name and type, or make the change in a new version";

/// Returns what `loaded` lacks of the `snapshot` at `offset`. Only MessagePack is compared.
pub(super) fn of_snapshot<M: StateMachine>(
    loaded: &Interpreter<M>,
    snapshot: &[u8],
    offset: u64,
) -> Option<Difference> {
    let saved = catch_panic(|| loaded.state.save(loaded.counters.version)).ok()?.ok()?;
    let [old, new] = [split(snapshot).ok()?.0, &saved].map(|state| state.strip_prefix(PREFIX).unwrap_or(state));
    let detail = format!("this program drops {} when it loads the snapshot; {ADVICE}", vanished(old, new)?);
    Some(Difference { offset, detail })
}

/// Returns what `M` loses of a command that a replica has submitted, while the version `active` is active.
pub(super) fn of_command<M: StateMachine>(item: &Item, active: u32) -> Option<Difference> {
    let record = Some(&item.stored.record).filter(|it| it.kind != ACTIVATION && names_active_version(it, active))?;
    let round_trip = || decode::<M>(record, active).map(|command| serde_json::to_vec(&command));
    let detail = match catch_panic(round_trip).ok()? {
        Err(rejection) => format!("this program skips the command ({})", decoding_error(&rejection)?),
        Ok(json) => {
            let (old, new) = (command_json(record), json.ok().filter(|json| json != command_json(record))?);
            let lost = vanished(&transcode(old)?, &transcode(&new)?)?;
            format!("this program drops {lost} when it decodes the command; {ADVICE}")
        }
    };
    Some(Difference { offset: item.offset, detail })
}

/// Converts JSON to MessagePack.
fn transcode(json: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    encoding::encode(&mut bytes, &serde_json::from_slice::<Value>(json).ok()?).ok().map(|()| bytes)
}

/// Describes the field names and scalars that occur more often in `old` than in `new`. Their order is ignored, because a
/// hash map has none. Returns `None` if nothing has vanished, or if either is not MessagePack.
fn vanished(old: &[u8], new: &[u8]) -> Option<String> {
    // A program that has not changed needs no table.
    let checksum = |bytes| {
        let mut sum = 0_u64;
        for_each_scalar(bytes, |scalar| sum = sum.wrapping_add(xxh3_64(scalar))).map(|()| sum)
    };
    if old == new || checksum(old)? == checksum(new)? {
        return None;
    }
    let (mut counts, mut first, mut lost) = (HashMap::<u64, u64>::new(), None, 0_u64);
    for_each_scalar(new, |scalar| *counts.entry(xxh3_64(scalar)).or_default() += 1)?;
    for_each_scalar(old, |scalar| match counts.get_mut(&xxh3_64(scalar)) {
        Some(count @ 1..) => *count -= 1,
        _ => (first, lost) = (first.or(Some(scalar)), lost + 1),
    })?;
    let first = match encoding::decode(first?) {
        Ok(Value::String(text)) => shown(&text),
        Ok(value) => value.to_string(),
        Err(_) => "a value".into(),
    };
    Some(if lost == 1 { first } else { format!("{first} and {} more field names or values", lost - 1) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(old: &str, new: &str) -> Option<String> {
        vanished(&transcode(old.as_bytes()).unwrap(), &transcode(new.as_bytes()).unwrap())
    }

    #[test]
    fn additions_and_another_order_lose_nothing() {
        assert_eq!(lost(r#"{"a": [1, 2, 2]}"#, r#"{"a": [2, 1, 2]}"#), None);
        assert_eq!(lost(r#"{"a": [1, 2]}"#, r#"{"a": [1, 2], "b": 0}"#), None);
    }

    #[test]
    fn renamed_field_and_missing_duplicate_are_found() {
        assert!(
            lost(r#"{"owners": [4]}"#, r#"{"guests": []}"#)
                .is_some_and(|it| it.contains("owners") && it.contains("1 more"))
        );
        assert_eq!(lost("[7, 7]", "[7]").as_deref(), Some("7"));
    }

    #[test]
    fn other_formats_are_not_compared() {
        assert_eq!(vanished(br#"{"a": 1}"#, br#"{"b": 2}"#), None);
    }
}
