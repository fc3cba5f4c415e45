//! The JSON representation of events. `quorate watch` prints it, and handlers with `format = "json"` receive it as
//! input.

use super::{Event, EventMember, FactEvent};
use crate::codec::base64;
use crate::services::{Service, ServiceDetails};
use serde::Serialize;
use std::collections::BTreeMap;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// An event as a JSON object. Its `type` determines which other fields are present.
#[derive(Debug, Default, Serialize)]
pub struct EventObject<'a> {
    v: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    r#type: &'static str,
    #[serde(flatten)]
    member: Option<MemberObject<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    members: Option<Vec<MemberObject<'a>>>,
    #[serde(flatten)]
    said: Option<MessageObject<'a>>,
    #[serde(flatten)]
    record: Option<RecordObject<'a>>,
    #[serde(flatten)]
    fact: Option<FactObject<'a>>,
    #[serde(flatten)]
    service: Option<ServiceObject<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    services: Option<Vec<ServiceObject<'a>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    leader: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    term: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<u64>,
}

/// A member as JSON. The id is a string, since many programs parse JSON numbers as floats.
#[derive(Debug, Serialize)]
struct MemberObject<'a> {
    name: &'a str,
    id: String,
    addr: &'a str,
    version: &'a str,
    tags: &'a BTreeMap<String, String>,
}

/// A service as JSON, also used by `quorate services --format json`.
#[derive(Debug, Serialize)]
pub struct ServiceObject<'a> {
    name: &'a str,
    address: &'a str,
    agent: &'a str,
    state: &'static str,
    since: Option<String>,
    #[serde(skip_serializing_if = "str::is_empty")]
    reason: &'a str,
    tags: &'a BTreeMap<String, String>,
    #[serde(flatten)]
    details: &'a Option<Box<ServiceDetails>>,
}

impl<'a> From<&'a Service> for ServiceObject<'a> {
    fn from(service: &'a Service) -> Self {
        let Service { name, address, agent, state, since, reason, tags, details } = service;
        Self { name, address, agent, state: state.word(), since: rfc3339(*since), reason, tags, details }
    }
}

/// A user event or query as JSON.
#[derive(Debug, Serialize)]
struct MessageObject<'a> {
    name: &'a str,
    #[serde(flatten)]
    payload: PayloadObject<'a>,
    ltime: u64,
    from: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
}

/// A log record as JSON.
#[derive(Debug, Serialize)]
struct RecordObject<'a> {
    offset: u64,
    stream: &'a str,
    key: &'a str,
    #[serde(rename = "record_type")]
    kind: &'a str,
    #[serde(flatten)]
    payload: PayloadObject<'a>,
}

/// A gossiped key-value fact as JSON. Its value is null if it was deleted.
#[derive(Debug, Serialize)]
struct FactObject<'a> {
    key: &'a str,
    value: Option<&'a str>,
    writer: &'a str,
    conflict: bool,
}

/// A payload as JSON: `payload` if it is valid UTF-8, and otherwise `payload_b64` in Base64.
#[derive(Debug, Serialize)]
pub struct PayloadObject<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_b64: Option<String>,
}

impl<'a> From<&'a [u8]> for PayloadObject<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self { payload: Some(text), payload_b64: None },
            Err(_) => Self { payload: None, payload_b64: Some(base64(bytes)) },
        }
    }
}

impl<'a> From<&'a EventMember> for MemberObject<'a> {
    fn from(member: &'a EventMember) -> Self {
        let EventMember { name, id, addr, version, tags } = member;
        Self { name, id: format!("{id:016x}"), addr, version, tags }
    }
}

impl<'a> EventObject<'a> {
    /// Creates the JSON object for one event. `time`, if known, is when the event was observed, in microseconds since
    /// the Unix epoch.
    #[must_use]
    pub fn new(time: Option<i64>, event: &'a Event) -> Self {
        let object = Self { v: 1, time: time.and_then(rfc3339), r#type: event.kind(), ..Self::default() };
        match event {
            Event::Member { member, .. } => Self { member: Some(member.into()), ..object },
            Event::User(user) => {
                let (name, payload, from) = (&user.name, user.payload.as_slice().into(), &user.from);
                Self {
                    said: Some(MessageObject { name, payload, ltime: user.ltime, from, offset: user.offset }),
                    ..object
                }
            }
            Event::Query(query) => {
                let (name, payload, from) = (&query.name, query.payload.as_slice().into(), &query.from);
                Self { said: Some(MessageObject { name, payload, ltime: query.ltime, from, offset: None }), ..object }
            }
            Event::LeaderChanged { leader, term } => Self { leader: Some(leader), term: Some(*term), ..object },
            Event::QuorumBack { leader } => Self { leader: Some(leader), ..object },
            Event::QuorumLost => object,
            Event::Record(record) => {
                let (offset, payload) = (record.offset, record.value.as_slice().into());
                let record =
                    RecordObject { offset, stream: &record.stream, key: &record.key, kind: &record.kind, payload };
                Self { record: Some(record), ..object }
            }
            Event::Fact(FactEvent { key, value, writer, is_conflict }) => Self {
                fact: Some(FactObject { key, value: value.as_deref(), writer, conflict: *is_conflict }),
                ..object
            },
            Event::Missed { count } => Self { count: Some(*count), ..object },
            Event::Service { service, .. } => Self { service: Some(service.into()), ..object },
        }
    }

    /// Creates one object for several services that had the same kind of change.
    #[must_use]
    pub fn of_services(kind: &'static str, services: &'a [Service]) -> Self {
        Self { v: 1, r#type: kind, services: Some(services.iter().map(Into::into).collect()), ..Self::default() }
    }

    /// Creates one object for several members that had the same kind of change.
    #[must_use]
    pub fn of_members(kind: &'static str, members: &'a [EventMember]) -> Self {
        Self { v: 1, r#type: kind, members: Some(members.iter().map(Into::into).collect()), ..Self::default() }
    }
}

fn rfc3339(micros: i64) -> Option<String> {
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(micros) * 1_000).ok()?.format(&Rfc3339).ok()
}

#[cfg(test)]
mod tests {
    use super::super::{MemberChange, UserEvent};
    use super::*;

    fn output(time: Option<i64>, event: &Event) -> String {
        serde_json::to_string(&EventObject::new(time, event)).unwrap()
    }

    #[test]
    fn events_serialize_to_documented_json() {
        let member = EventMember { name: "a1".into(), id: 171, addr: "10.0.0.1:7373".into(), ..EventMember::default() };
        assert_eq!(
            output(Some(1_764_000_000_000_000), &Event::Member { change: MemberChange::Joined, member }),
            r#"{"v":1,"time":"2025-11-24T16:00:00Z","type":"member-join","name":"a1","id":"00000000000000ab","addr":"10.0.0.1:7373","version":"","tags":{}}"#
        );
        let user = |payload: &[u8]| {
            let (name, from, payload) = ("deploy".into(), "a1".into(), payload.to_vec());
            Event::User(UserEvent { name, payload, ltime: 7, from, ..UserEvent::default() })
        };
        assert_eq!(
            output(None, &user(b"v2")),
            r#"{"v":1,"type":"user","name":"deploy","payload":"v2","ltime":7,"from":"a1"}"#
        );
        assert!(output(None, &user(b"\xff")).contains(r#""payload_b64":"/w==""#));
        assert_eq!(output(None, &Event::QuorumLost), r#"{"v":1,"type":"quorum-lost"}"#);
    }
}
