//! The encodings of a machine's records, outputs and state.

use quorate_protocol::api::pins::{COMMANDS, EVENTS, SNAPSHOTS};
use quorate_protocol::record::Record;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The header of a command that names the version which introduced it.
pub(super) const VERSION_HEADER: &str = "quorate-version";
/// The header of a command that has an idempotency key.
pub(super) const ID_HEADER: &str = "quorate-id";
/// The header of a command that its submitter could decode. Such a command was acknowledged with an output, so a
/// replica must not skip it. In an activation, its value is the machine's id.
pub(super) const CHECKED_HEADER: &str = "quorate-checked";
/// The header of the first command of a batch, by which the submitting replica recognizes the batch.
pub(super) const BATCH_HEADER: &str = "quorate-batch";
/// The type of the record that activates the version in its value.
pub(super) const ACTIVATION: &str = "quorate-activate";

/// The type of the record that replaces an event which cannot be appended. Its key gives the reason: `too-large`,
/// `too-many`, `not-json`, or `invalid-type-or-key`.
pub const DROPPED_EVENT: &str = quorate_protocol::api::pins::DROPPED_EVENT;

/// The names of a machine's streams.
#[derive(Clone, Debug)]
pub(super) struct Streams {
    pub(super) commands: String,
    pub(super) events: String,
    pub(super) snapshots: String,
}

impl Streams {
    pub(super) fn of(machine: &str) -> Self {
        let [commands, events, snapshots] = [COMMANDS, EVENTS, SNAPSHOTS].map(|suffix| format!("{machine}{suffix}"));
        Self { commands, events, snapshots }
    }
}

/// Returns the value of the first header `name`.
pub(super) fn header<'a>(record: &'a Record, name: &str) -> Option<&'a str> {
    record.headers.iter().find(|(own, _)| own == name).map(|(_, value)| value.as_str())
}

/// Returns the record for a command of `version`, without a stream. Fails if replicas could not decode it.
pub(super) fn command_record<C>(command: &C, version: u32, id: Option<&str>) -> Result<Record, String>
where
    C: Serialize + DeserializeOwned,
{
    let json = serde_json::to_vec(command).map_err(|error| format!("the command is not JSON: {error}"))?;
    if let Err(error) = serde_json::from_slice::<C>(&json) {
        return Err(format!("the command cannot be decoded from its own JSON, which has no NaN or infinity ({error})"));
    }
    let mut headers = vec![(VERSION_HEADER.to_owned(), version.to_string()), (CHECKED_HEADER.into(), "1".into())];
    headers.extend(id.map(|id| (ID_HEADER.to_owned(), id.to_owned())));
    Ok(Record { headers, value: json.into(), ..Record::default() })
}

/// Returns the JSON of a command. Editors on Windows begin a file with a byte order mark.
///
/// Every release must apply a stored command in the same way, so no other encoding may become readable here.
pub(super) fn command_json(record: &Record) -> &[u8] {
    record.value.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&record.value)
}

/// Returns whether a command names its version, as submitted ones do, and that version is active.
pub(super) fn names_active_version(record: &Record, active: u32) -> bool {
    header(record, VERSION_HEADER)
        .and_then(|version| version.parse().ok())
        .is_some_and(|version: u32| version <= active)
}

/// Returns the record that activates `version` in the machine with the id `machine`, without a stream.
pub(super) fn activation_record(version: u32, machine: u64) -> Record {
    let headers = vec![(CHECKED_HEADER.into(), format!("{machine:x}"))];
    Record { kind: ACTIVATION.into(), headers, value: version.to_string().into(), ..Record::default() }
}

/// Appends a user's type to `bytes`, as MessagePack with field names.
///
/// Types such as `IpAddr` and `Uuid` are written as text. Inside a tagged or flattened type, serde cannot read their
/// binary form.
pub(super) fn encode<T: Serialize>(bytes: &mut Vec<u8>, value: &T) -> Result<(), rmp_serde::encode::Error> {
    value.serialize(&mut rmp_serde::Serializer::new(bytes).with_struct_map().with_human_readable())
}

/// Decodes the result of [`encode`], which may be nested more deeply than the agents' messages.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, rmp_serde::decode::Error> {
    #[expect(clippy::disallowed_methods, reason = "the decoder limits the depth to 1,024")]
    let decoder = rmp_serde::Deserializer::from_read_ref(bytes);
    T::deserialize(&mut decoder.with_human_readable())
}
