//! Finds the data that a changed program drops when it decodes a snapshot or a command.
//!
//! Serde ignores unknown fields and fills in defaults, so a renamed field decodes without an error. Encoding the result
//! again shows what is gone.

use super::encoding;
use super::msgpack::for_each_scalar;
use super::nested_options::PREFIX;
use quorate_protocol::limits::shown;
use serde::Serialize;
use serde_json::Value;
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_64;

const ADVICE: &str = "keep the old name and type, or make the change in a new version";

/// Describes what the state `saved` lacks of the state `loaded`. Only MessagePack is compared.
pub(super) fn of_state(loaded: &[u8], saved: &[u8]) -> Option<String> {
    let [old, new] = [loaded, saved].map(|state| state.strip_prefix(PREFIX).unwrap_or(state));
    Some(format!("this program drops {} when it loads the snapshot; {ADVICE}", vanished(old, new)?))
}

/// Describes what `command` lacks of the `json` that it was decoded from.
pub(super) fn of_command(json: &[u8], command: &impl Serialize) -> Option<String> {
    let encoded = serde_json::to_vec(command).ok().filter(|encoded| encoded != json)?;
    let lost = vanished(&transcode(json)?, &transcode(&encoded)?)?;
    Some(format!("this program drops {lost} when it decodes the command; {ADVICE}"))
}

/// Converts JSON to MessagePack.
fn transcode(json: &[u8]) -> Option<Vec<u8>> {
    let (mut value, mut bytes) = (serde_json::from_slice(json).ok()?, Vec::new());
    normalize(&mut value);
    encoding::encode(&mut bytes, &value).ok().map(|()| bytes)
}

/// Removes differences that a round trip can cause without a loss: a field that is null or absent, and `1` or `1.0`.
fn normalize(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(normalize);
        }
        Value::Array(elements) => elements.iter_mut().for_each(normalize),
        Value::Number(number) if number.is_f64() => {
            let whole = number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < 2_f64.powi(63));
            *number = whole.map_or_else(|| number.clone(), |float| (float as i64).into());
        }
        _ => {}
    }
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
    fn null_field_and_notation_of_a_number_are_no_loss() {
        assert_eq!(lost(r#"{"a": null, "b": [1]}"#, r#"{"b": [1.0]}"#), None);
    }

    #[test]
    fn other_formats_are_not_compared() {
        assert_eq!(vanished(br#"{"a": 1}"#, br#"{"b": 2}"#), None);
    }
}
