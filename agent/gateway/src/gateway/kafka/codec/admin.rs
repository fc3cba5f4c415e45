//! The parts of the messages of administration tools.

use super::frame::{Frame, OPERATIONS_UNKNOWN, put_code, put_i32_if, put_message};
use super::key;
use super::primitives::{Decoder, Encoder, Malformed};
use crate::gateway::kafka::error::Error;
use bytes::{BufMut, Bytes};
use std::collections::BTreeMap;

/// Something that has settings.
#[derive(Clone, Debug)]
pub(crate) struct Resource {
    pub(crate) kind: i8,
    pub(crate) name: String,
    /// The settings that the response is limited to, unless this is empty.
    keys: Vec<String>,
}

impl Resource {
    pub(crate) const TOPIC: i8 = 2;
    pub(crate) const BROKER: i8 = 4;

    pub(super) fn decode(from: &mut Decoder) -> Result<Self, Malformed> {
        Ok(Self { kind: from.i8()?, name: from.string()?, keys: from.array(Decoder::string)? })
    }
}

/// A change of the settings of one resource.
#[derive(Debug)]
pub(crate) struct Alteration {
    pub(crate) resource: Resource,
    /// Whether the settings that are not named stay as they are. Otherwise they get their defaults.
    pub(crate) is_incremental: bool,
    pub(crate) changes: Vec<(String, Change)>,
}

#[derive(Debug)]
pub(crate) enum Change {
    Set(String),
    Reset,
    /// Adds a value to a list.
    Append(String),
    /// Removes a value from a list.
    Subtract(String),
    Invalid,
}

impl Alteration {
    pub(super) fn is_flexible(request: i16, version: i16) -> bool {
        version >= if request == key::ALTER_CONFIGS { 2 } else { 1 }
    }

    pub(super) fn decode(from: &mut Decoder, request: i16) -> Result<Self, Malformed> {
        let is_incremental = request == key::INCREMENTAL_ALTER_CONFIGS;
        let resource = Resource { kind: from.i8()?, name: from.string()?, keys: Vec::new() };
        let changes = from.structures(|from| {
            let name = from.string()?;
            let operation = is_incremental.then(|| from.i8()).transpose()?;
            let change = match (operation, from.nullable_string()?) {
                (None | Some(0), Some(value)) => Change::Set(value),
                (None, None) | (Some(1), _) => Change::Reset,
                (Some(2), Some(value)) => Change::Append(value),
                (Some(3), Some(value)) => Change::Subtract(value),
                _ => Change::Invalid,
            };
            Ok((name, change))
        })?;
        Ok(Self { resource, is_incremental, changes })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    pub(crate) name: &'static str,
    pub(crate) value: String,
    /// Tools list the other settings as the resource's own.
    pub(crate) is_default: bool,
    pub(crate) is_read_only: bool,
}

/// Groups by their names.
pub(crate) type GroupList = BTreeMap<String, ListedGroup>;

#[derive(Debug)]
pub(crate) struct ListedGroup {
    pub(crate) protocol_type: String,
    /// Kafka's name of the state, such as `Stable`.
    pub(crate) state: &'static str,
}

#[derive(Debug, Default)]
pub(crate) struct GroupDescription {
    /// Kafka's name of the state, such as `Stable`. An unknown group is `Dead`.
    pub(crate) state: &'static str,
    pub(crate) protocol_type: String,
    pub(crate) protocol: String,
    pub(crate) members: Vec<MemberDescription>,
}

#[derive(Debug)]
pub(crate) struct MemberDescription {
    pub(crate) id: String,
    pub(crate) instance: Option<String>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) subscription: Bytes,
    pub(crate) assignment: Bytes,
}

impl Frame {
    /// DeleteTopics has flexible versions, because only version 5 can give the reason for a refusal.
    pub(super) fn deletions(&mut self, throttle_time_from: i16, results: &[(String, Result<(), Error>)]) {
        let is_flexible = self.version >= 4;
        self.out.put_tags(is_flexible);
        self.throttle_time_from(throttle_time_from);
        self.out.put_count(is_flexible, results.len());
        for (name, result) in results {
            self.out.put_string_as(is_flexible, Some(name));
            put_code(&mut self.out, result);
            if self.version >= 5 {
                self.out.put_string_as(is_flexible, result.as_ref().err().and_then(Error::message));
            }
            self.out.put_tags(is_flexible);
        }
        self.out.put_tags(is_flexible);
    }

    pub(super) fn alter_configs(&mut self, request: i16, results: &[(Resource, Result<(), Error>)]) {
        let is_flexible = Alteration::is_flexible(request, self.version);
        self.out.put_tags(is_flexible);
        self.throttle_time_from(0);
        self.out.put_structures(is_flexible, results, |out, (resource, result)| {
            put_code(out, result);
            out.put_string_as(is_flexible, result.as_ref().err().and_then(Error::message));
            out.put_i8(resource.kind);
            out.put_string_as(is_flexible, Some(&resource.name));
        });
        self.out.put_tags(is_flexible);
    }

    pub(super) fn describe_configs(&mut self, resources: &[(Resource, Result<Vec<Setting>, Error>)]) {
        self.throttle_time_from(0);
        let Self { out, version } = self;
        out.put_array(resources, |out, (Resource { kind, name, keys }, result)| {
            put_code(out, result);
            put_message(out, result);
            out.put_i8(*kind);
            out.put_string(name);
            let is_wanted = |setting: &&Setting| keys.is_empty() || keys.iter().any(|key| key == setting.name);
            out.put_array(&Vec::from_iter(result.iter().flatten().filter(is_wanted)), |out, setting| {
                let (of_topic, of_broker, default) = (1, 4, 5);
                let source = match (setting.is_default, *kind) {
                    (is_default, _) if *version == 0 => is_default.into(),
                    (true, _) => default,
                    (false, Resource::TOPIC) => of_topic,
                    (false, _) => of_broker,
                };
                let (is_sensitive, synonyms) = (0, 0);
                out.put_string(setting.name);
                out.put_string(&setting.value);
                out.put_slice(&[setting.is_read_only.into(), source, is_sensitive]);
                put_i32_if(out, *version >= 1, synonyms);
            });
        });
    }

    pub(super) fn list_groups(&mut self, groups: &Result<GroupList, Error>) {
        let is_flexible = self.version >= 3;
        self.out.put_tags(is_flexible);
        self.throttle_time_from(1);
        put_code(&mut self.out, groups);
        self.out.put_count(is_flexible, groups.as_ref().map_or(0, GroupList::len));
        for (name, ListedGroup { protocol_type, state }) in groups.iter().flatten() {
            let texts = [name.as_str(), protocol_type].into_iter().chain((self.version >= 4).then_some(*state));
            texts.for_each(|text| self.out.put_string_as(is_flexible, Some(text)));
            self.out.put_tags(is_flexible);
        }
        self.out.put_tags(is_flexible);
    }

    pub(super) fn describe_groups(&mut self, groups: &[(String, Result<GroupDescription, Error>)]) {
        self.throttle_time_from(1);
        let (Self { out, version }, none) = (self, GroupDescription::default());
        out.put_array(groups, |out, (name, result)| {
            let GroupDescription { state, protocol_type, protocol, members } = result.as_ref().unwrap_or(&none);
            put_code(out, result);
            [name.as_str(), state, protocol_type, protocol].into_iter().for_each(|text| out.put_string(text));
            out.put_array(members, |out, member| {
                out.put_string(&member.id);
                if *version >= 4 {
                    out.put_nullable_string(member.instance.as_deref());
                }
                out.put_string(&member.client_id);
                out.put_string(&member.client_host);
                out.put_sized(&member.subscription);
                out.put_sized(&member.assignment);
            });
            put_i32_if(out, *version >= 3, OPERATIONS_UNKNOWN);
        });
    }
}
