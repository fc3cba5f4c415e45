//! Parses and validates the input of `quorate kv import`.
//!
//! The input is a sequence of JSON values, and the shape of each one identifies its format.
//!
//! | written by | shape | values |
//! |---|---|---|
//! | `quorate kv export` | an object with `key` | JSON, text or Base64 |
//! | `consul kv export` | an array of objects with `key`, `flags` and `value` | Base64 |
//! | `etcdctl get -w json` | an object with `header` and, unless it is empty, `kvs` | Base64, as are the keys |

use super::report::{input_error, keys};
use crate::cli::import::source::wrong_file_type;
use crate::cli::output::{CliError, bytes};
use quorate_gateway::json::key_input::{self, Object};
use quorate_primitives::text;
use quorate_protocol::codec::from_base64;
use quorate_protocol::duration::DURATION_MAX;
use quorate_protocol::kv::{KEY_OVERHEAD_BYTES, TOTAL_BYTES_MAX, VALUE_BYTES_MAX, check_key};
use quorate_protocol::limits::shown;
use serde::Deserialize;
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufReader, Read};
use std::time::Duration;

const FORMATS: &str = "the output of `quorate kv export`, `consul kv export` or `etcdctl get --prefix -w json`";

/// The value and time to live that an import gives a key.
#[derive(Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) value: Vec<u8>,
    pub(super) ttl: Option<Duration>,
}

/// Returns the size that a key counts towards the limit of the cluster.
pub(super) fn weight(key: &str, value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + KEY_OVERHEAD_BYTES
}

/// The valid contents of an input. Its size is bounded by the highest limit that a cluster can have.
#[derive(Debug, Default)]
pub(super) struct Dump {
    /// The last entry of the input for each key.
    pub(super) entries: BTreeMap<String, Entry>,
    /// The total [`weight`] of `entries`.
    pub(super) bytes: u64,
    leased: u64,
    flagged: u64,
    /// The number of keys with a session, a namespace or a partition of Consul.
    scoped: u64,
    /// Whether etcd has more keys in the range than it returned.
    is_partial: bool,
    /// Whether a response of etcd has several keys and no value.
    lacks_values: bool,
    /// Whether the input has any JSON. A command that fails in a pipeline writes none.
    pub(super) has_json: bool,
}

impl Dump {
    /// Reads all of `from`, and stops at the first error.
    pub(super) fn read(from: impl Read) -> Result<Self, CliError> {
        let unreadable = |error: io::Error| {
            let is_malformed = error.kind() == io::ErrorKind::InvalidData;
            let hint = if is_malformed { text::Malformed::REMEDY } else { "check where it comes from" };
            input_error(format!("cannot read the input ({error})"), hint)
        };
        let mut from = text::Reader::new(BufReader::new(from));
        if let Some((what, hint)) = wrong_file_type(from.peek_encoded().map_err(unreadable)?) {
            return Err(input_error(what, hint));
        }
        // The parser reads single bytes, which is fastest from the standard library's buffer.
        let mut json = serde_json::Deserializer::from_reader(BufReader::with_capacity(64 << 10, from));
        let mut dump = Self::default();
        loop {
            let parsed = match json.end() {
                Ok(()) => return Ok(dump),
                Err(error) if error.is_io() => Err(error),
                Err(_) => json.deserialize_any(Document(&mut dump)),
            };
            match parsed {
                Ok(()) => dump.has_json = true,
                Err(error) if error.is_io() => return Err(unreadable(error.into())),
                Err(error) => return Err(invalid(&error)),
            }
        }
    }

    /// Returns the code and the message of a warning for each thing that the import cannot preserve.
    pub(super) fn losses(&self) -> Vec<(&'static str, String)> {
        let leased = format!("the etcd lease of {} is dropped; without one, a key does not expire", keys(self.leased));
        let flagged = format!("the Consul flags of {} are dropped", keys(self.flagged));
        let scoped = format!("the Consul session, namespace or partition of {} is dropped", keys(self.scoped));
        let partial = "etcd has more keys than the input; dump them without --limit and --count-only";
        let empty = "all values from etcd are empty; if they should not be, dump the keys without --keys-only";
        let all = [
            (self.leased > 0, "dropped_fields", leased),
            (self.flagged > 0, "dropped_fields", flagged),
            (self.scoped > 0, "dropped_fields", scoped),
            (self.is_partial, "incomplete", partial.into()),
            (self.lacks_values, "incomplete", empty.into()),
        ];
        all.into_iter().filter(|(applies, ..)| *applies).map(|(_, code, text)| (code, text)).collect()
    }

    fn insert(&mut self, key: String, entry: Entry) -> Result<(), String> {
        check_key(&key).map_err(|illegal| illegal.to_string())?;
        if entry.value.len() > VALUE_BYTES_MAX {
            let (key, len) = (shown(&key), entry.value.len());
            return Err(format!("the value of {key} has {len} bytes, and at most {VALUE_BYTES_MAX} are allowed"));
        }
        self.bytes += weight(&key, &entry.value);
        self.bytes -= self.entries.get(&key).map_or(0, |replaced| weight(&key, &replaced.value));
        self.entries.insert(key, entry);
        if self.bytes > TOTAL_BYTES_MAX {
            return Err(format!("the keys take more than {}, which no cluster can store", bytes(TOTAL_BYTES_MAX)));
        }
        Ok(())
    }

    fn insert_base64(&mut self, key: String, value: Option<&str>) -> Result<(), String> {
        let value = from_base64(value.unwrap_or_default());
        let value = value.ok_or_else(|| format!("the value of {} is not Base64", shown(&key)))?;
        self.insert(key, Entry { value, ttl: None })
    }

    fn add_consul(&mut self, entry: ConsulEntry) -> Result<(), String> {
        let ConsulEntry { key, flags, value, session, namespace, partition } = entry;
        // Text such as "blue" is valid Base64, so an array from another source would silently be decoded.
        let flags = flags.ok_or(
            "an array is read as a Consul export, whose entries have `flags`; write plain keys one per line, as `jq -c '.[]'` does",
        )?;
        self.flagged += u64::from(flags != 0);
        let is_scoped = [namespace, partition].iter().any(|name| !["", "default"].contains(&name.as_str()));
        self.scoped += u64::from(is_scoped || !session.is_empty());
        self.insert_base64(key, value.as_deref())
    }

    fn add_etcd(&mut self, EtcdEntry { key, value, lease }: EtcdEntry) -> Result<(), String> {
        let bytes = from_base64(&key).ok_or_else(|| format!("the key {} is not Base64", shown(&key)))?;
        let key = String::from_utf8(bytes).map_err(|error| {
            format!(
                "key \"{}\" is not valid: it is not UTF-8",
                error.as_bytes()[..error.as_bytes().len().min(64)].escape_ascii()
            )
        })?;
        self.leased += u64::from(lease.is_some_and(|lease| lease != 0 && lease != "0"));
        self.insert_base64(key, value.as_deref())
    }

    fn add_exported(&mut self, fields: ExportedFields) -> Result<(), String> {
        let key = fields.key.ok_or("the object has no `key`")?;
        let about_key = |why: &str| format!("key {}: {why}", shown(&key));
        let value = key_input::value(fields.value.as_deref(), fields.value_b64.as_deref());
        let value = value.map_err(|why| about_key(&why))?.ok_or_else(|| about_key("it has no `value`"))?;
        let ttl = fields.ttl_s.map(|seconds| {
            let ttl = Duration::try_from_secs_f64(seconds).ok().filter(|ttl| !ttl.is_zero() && *ttl <= DURATION_MAX);
            ttl.ok_or_else(|| about_key("`ttl_s` must be above 0 and at most 10 years, or null"))
        });
        let ttl = ttl.transpose()?;
        self.insert(key, Entry { value, ttl })
    }
}

fn invalid(error: &serde_json::Error) -> CliError {
    let hint = if error.is_eof() {
        "the input ends too early; give all of it".to_owned()
    } else if error.is_syntax() {
        format!("give {FORMATS}")
    } else {
        "correct or remove that entry".to_owned()
    };
    let what = format!("the input is not valid ({})", key_input::json_error(error));
    CliError { line: Some(error.line() as u64), ..input_error(what, &hint) }
}

/// An entry of `consul kv export`. The aliases are those of Consul's HTTP API.
#[derive(Deserialize)]
struct ConsulEntry {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Flags")]
    flags: Option<u64>,
    /// It may be null, but not missing.
    #[serde(alias = "Value", deserialize_with = "Option::deserialize")]
    value: Option<String>,
    #[serde(default, alias = "Session")]
    session: String,
    #[serde(default, alias = "Namespace")]
    namespace: String,
    #[serde(default, alias = "Partition")]
    partition: String,
}

/// An element of etcd's `kvs`. etcd omits an empty value, and its HTTP gateway quotes numbers.
#[derive(Deserialize)]
struct EtcdEntry {
    key: String,
    value: Option<String>,
    lease: Option<serde_json::Value>,
}

#[derive(Default)]
struct ExportedFields {
    key: Option<String>,
    value: Option<Box<RawValue>>,
    value_b64: Option<String>,
    ttl_s: Option<f64>,
}

/// The fields of a top-level object: first those of an exported key, then those of a response of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(field_identifier, rename_all = "snake_case")]
enum Field {
    V,
    Key,
    Value,
    ValueB64,
    Revision,
    TtlS,
    Header,
    Kvs,
    Count,
    More,
}

/// Adds the keys of one top-level JSON value to a dump.
struct Document<'a>(&'a mut Dump);

impl<'de> Visitor<'de> for Document<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(FORMATS)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while let Some(Object(entry)) = entries.next_element()? {
            self.0.add_consul(entry).map_err(de::Error::custom)?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let (mut exported, mut seen, mut listed, mut count) = (ExportedFields::default(), Vec::new(), 0, 0);
        while let Some(field) = map.next_key::<Field>()? {
            if seen.contains(&field) {
                return Err(de::Error::custom("a field occurs twice"));
            }
            seen.push(field);
            match field {
                Field::V if map.next_value::<u64>()? != 1 => return Err(de::Error::custom("`v` is not 1")),
                Field::V => {}
                Field::Key => exported.key = map.next_value()?,
                Field::Value => exported.value = Some(map.next_value()?),
                Field::ValueB64 => exported.value_b64 = map.next_value()?,
                Field::TtlS => exported.ttl_s = map.next_value()?,
                Field::Revision | Field::Header => _ = map.next_value::<IgnoredAny>()?,
                Field::Kvs => listed = map.next_value_seed(EtcdEntries(self.0))?,
                Field::Count => {
                    let number = map.next_value::<serde_json::Value>()?;
                    count = number.as_u64().or_else(|| number.as_str()?.parse().ok()).unwrap_or(0);
                }
                Field::More => self.0.is_partial |= map.next_value::<bool>()?,
            }
        }
        self.0.is_partial |= count > listed;
        match seen.iter().filter(|field| **field >= Field::Header).count() {
            0 => self.0.add_exported(exported).map_err(de::Error::custom),
            of_etcd if of_etcd == seen.len() => Ok(()),
            _ => Err(de::Error::custom("the object has fields of both `quorate kv export` and etcd")),
        }
    }
}

/// Adds the elements of etcd's `kvs` to a dump as they are parsed, and returns their number.
struct EtcdEntries<'a>(&'a mut Dump);

impl<'de> DeserializeSeed<'de> for EtcdEntries<'_> {
    type Value = u64;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<u64, D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for EtcdEntries<'_> {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of keys")
    }

    fn visit_unit<E>(self) -> Result<u64, E> {
        Ok(0)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<u64, A::Error> {
        let (mut count, mut has_value) = (0, false);
        while let Some(Object(entry)) = entries.next_element::<Object<EtcdEntry>>()? {
            (count, has_value) = (count + 1, has_value || entry.value.is_some());
            self.0.add_etcd(entry).map_err(de::Error::custom)?;
        }
        self.0.lacks_values |= count > 1 && !has_value;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    const EXPORTED: &str = concat!(
        r#"{"v":1,"key":"a","value":"old","revision":1,"ttl_s":5}"#,
        "\n",
        r#"{"key":"b","value_b64":"/wA=","ttl_s":30}"#,
        "\n",
        r#"{"key":"c","value":null}"#,
        "\n",
        r#"{"key":"a","value":{"x": 1.0},"ttl_s":null}"#,
        "\n"
    );
    const CONSUL: &str = r#"[
        {"key": "dir/", "flags": 0, "value": ""},
        {"key": "dir/a", "flags": 42, "value": "Ymx1ZQ=="},
        {"Key": "dir/b", "Flags": 0, "Value": null, "ModifyIndex": 9}
    ]"#;
    const ETCD: &str = r#"{"header":{"revision":3},"kvs":[{"key":"YQ==","version":1},{"key":"w6k=","value":"/w==","lease":7}],"count":2}"#;

    fn pairs(dump: &Dump) -> Vec<(&str, &[u8])> {
        dump.entries.iter().map(|(key, entry)| (key.as_str(), &entry.value[..])).collect()
    }

    #[test]
    fn last_entry_of_a_key_wins() {
        let dump = Dump::read(EXPORTED.as_bytes()).unwrap();
        assert_eq!(pairs(&dump), [("a", &br#"{"x": 1.0}"#[..]), ("b", b"\xff\0"), ("c", b"null")]);
        assert_eq!((dump.entries["a"].ttl, dump.entries["b"].ttl), (None, Some(Duration::from_secs(30))));
        assert_eq!((dump.bytes, dump.losses()), (3 * 65 + 10 + 2 + 4, vec![]));
    }

    #[test]
    fn consul_and_etcd_dumps_are_decoded_with_warnings() {
        let consul = Dump::read(CONSUL.as_bytes()).unwrap();
        assert_eq!(pairs(&consul), [("dir/", &b""[..]), ("dir/a", b"blue"), ("dir/b", b"")]);
        assert_eq!(consul.losses(), [("dropped_fields", "the Consul flags of 1 key are dropped".into())]);
        for lossy in [
            r#"[{"key":"a","flags":0,"value":null,"namespace":"shop"}]"#,
            r#"[{"Key":"a","Flags":0,"Value":null,"Session":"1"}]"#,
            r#"{"kvs":[{"key":"YQ==","value":"YQ=="}],"count":"5"}"#,
        ] {
            assert_eq!(Dump::read(lossy.as_bytes()).unwrap().losses().len(), 1, "{lossy}");
        }
        let etcd = Dump::read(ETCD.as_bytes()).unwrap();
        assert_eq!(pairs(&etcd), [("a", &b""[..]), ("é", b"\xff")]);
        assert_matches!(&etcd.losses()[..], [("dropped_fields", text)] if text.contains("lease of 1 key"));
        for partial in [r#"{"header":{},"count":3}"#, r#"{"kvs":[{"key":"YQ=="},{"key":"Yg=="}]}"#, r#"{"more":true}"#]
        {
            assert_matches!(Dump::read(partial.as_bytes()).unwrap().losses()[..], [("incomplete", _)], "{partial}");
        }
    }

    #[test]
    fn byte_order_mark_crlf_and_empty_results_are_accepted() {
        for text in [EXPORTED, CONSUL, ETCD] {
            let saved = format!("\u{feff}{}\r\n\r\n", text.replace('\n', "\r\n"));
            let utf16: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for saved in [saved.as_bytes(), &utf16] {
                assert_eq!(Dump::read(saved).unwrap().entries, Dump::read(text.as_bytes()).unwrap().entries);
            }
        }
        for empty in ["", "\u{feff}", "[]\n", r#"{"header":{"revision":1}}"#, r#"{"header":{},"kvs":null}"#] {
            let dump = Dump::read(empty.as_bytes()).unwrap();
            assert!(dump.entries.is_empty(), "{empty}");
            assert_eq!(dump.has_json, empty.contains(['[', '{']), "{empty}");
        }
    }

    #[test]
    fn invalid_input_is_rejected_with_line_and_cause() {
        let large = format!(r#"{{"key":"a","value":"{}"}}"#, "x".repeat(VALUE_BYTES_MAX + 1));
        for (text, why) in [
            ("hello", "expected value"),
            ("{}", "has no `key`"),
            (r#"{"key":"a"}"#, "has no `value`"),
            (r#"{"key":"","value":1}"#, "it is empty"),
            (r#"{"key":"a\n","value":1}"#, "control characters"),
            (r#"{"key":"a","value":1,"value":2}"#, "twice"),
            (r#"{"key":"a","value":null,"deleted":true}"#, "unknown field `deleted`"),
            (r#"{"key":"a","flags":0,"value":"Ymx1ZQ=="}"#, "unknown field `flags`"),
            (r#"{"key":"a","value":1,"count":1}"#, "fields of both"),
            (r#"{"key":"a","value":1,"ttl_s":0}"#, "`ttl_s` must"),
            (r#"{"v":2,"key":"a","value":1}"#, "`v` is not 1"),
            (r#"{"key":"a","val"#, "EOF"),
            (r#"[{"key":"a","value":"blue"}]"#, "`flags`"),
            (r#"[{"key":"a","flags":0,"value":"b"}]"#, "not Base64"),
            (r#"[{"key":"a","flags":0,"val":"YQ=="}]"#, "missing field `value`"),
            (r#"{"kvs":[{"key":"Yf8="}]}"#, r#"key "a\xff" is not valid: it is not UTF-8"#),
            (&large, "at most 524288"),
        ] {
            let error = Dump::read(format!("{EXPORTED}{text}").as_bytes()).unwrap_err();
            assert!(error.line == Some(5) && error.message.contains(why), "{why}: {error:?}");
        }
        assert!(Dump::read(&b"{\"key\":\"\xe4\"}"[..]).unwrap_err().hint.contains("iconv"));
    }

    /// Fuzzes the parser, which is private and so cannot have an external fuzz target. `QUORATE_FUZZ_SECONDS` sets the
    /// duration.
    #[test]
    fn fuzzed_dump_is_rejected_or_has_valid_keys() {
        let seconds = std::env::var("QUORATE_FUZZ_SECONDS").ok().and_then(|text| text.parse().ok());
        let time = seconds.map_or(Duration::from_millis(300), Duration::from_secs);
        bolero::check!().with_test_time(time).with_type::<(u8, Vec<(u16, u8)>)>().for_each(|(which, edits)| {
            let mut text = [EXPORTED, CONSUL, ETCD][usize::from(*which) % 3].as_bytes().to_vec();
            for (at, byte) in edits.iter().take(3) {
                let at = usize::from(*at) % text.len();
                text[at] = *byte;
            }
            if let Ok(dump) = Dump::read(&text[..]) {
                assert!(dump.entries.keys().all(|key| check_key(key).is_ok()));
                assert_eq!(dump.bytes, pairs(&dump).iter().map(|(key, value)| weight(key, value)).sum::<u64>());
            }
        });
    }
}
