//! The input of one handler invocation: its environment variables and standard input.
//!
//! Scripts written for Serf get the same variables and the same input lines.

use crate::config::{Handler, HandlerFormat};
use quorate_protocol::events::{
    Event, EventMember, EventObject, MemberChange, QueryEvent, RecordEvent, ServiceChange, UserEvent,
};
use quorate_protocol::services::Service;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The event, or batch of events, for which a handler is invoked.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum HandlerCall {
    /// One kind of change that affected several members.
    Members { change: MemberChange, members: Vec<EventMember> },
    /// One kind of change that affected several services.
    Services { change: ServiceChange, services: Vec<Service> },
    /// Any other single event.
    Event(Event),
}

/// The name and tags of the agent that runs the handler.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalAgent {
    pub(super) name: String,
    pub(super) tags: BTreeMap<String, String>,
}

impl HandlerCall {
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Members { change, .. } => change.word(),
            Self::Services { change, .. } => change.word(),
            Self::Event(event) => event.kind(),
        }
    }

    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Self::Members { .. } | Self::Services { .. } => None,
            Self::Event(event) => event.name(),
        }
    }

    /// Returns the event's type and name, for log messages.
    pub(super) fn title(&self) -> String {
        let kind = self.kind();
        self.name()
            .map_or_else(|| kind.to_owned(), |name| format!("{kind}:{}", quorate_protocol::limits::printable(name)))
    }

    /// Returns whether the call reports changes of members or services, from which scripts keep lists.
    pub(super) fn changes_list(&self) -> bool {
        !matches!(self, Self::Event(_))
    }

    pub(super) fn is_query(&self) -> bool {
        matches!(self, Self::Event(Event::Query(_)))
    }

    /// Returns whether the event comes from the log.
    pub(super) fn is_durable(&self) -> bool {
        matches!(self, Self::Event(Event::Record(_) | Event::User(UserEvent { offset: Some(_), .. })))
    }

    /// Returns whether the event goes through the serial queue that all handlers share. Queries bypass that queue
    /// because they have a deadline. Log records bypass it so that a backlog of records cannot delay the reaction to a
    /// failure.
    pub(super) fn is_serial(&self) -> bool {
        !matches!(self, Self::Event(Event::Query(_) | Event::Record(_)))
    }

    /// Returns whether the event is lost if the agent stops before handling it. That is the case for events that the
    /// agent does not report again after a restart.
    pub(super) fn is_lost_on_shutdown(&self) -> bool {
        match self {
            Self::Members { change, .. } => matches!(change, MemberChange::Updated | MemberChange::Reaped),
            Self::Services { .. } | Self::Event(Event::LeaderChanged { .. }) => false,
            Self::Event(_) => !self.is_durable(),
        }
    }

    /// Returns a call with only the events that `handler` subscribes to, or `None` if it subscribes to none of them.
    pub(super) fn for_handler(self: &Arc<Self>, handler: &Handler) -> Option<Arc<Self>> {
        let Self::Services { change, services } = &**self else {
            return handler.on.wants_such(self.kind(), self.name()).then(|| self.clone());
        };
        let is_wanted = |service: &&Service| handler.on.wants_such(change.word(), Some(&service.name));
        let services: Vec<Service> = services.iter().filter(is_wanted).cloned().collect();
        (!services.is_empty()).then(|| Arc::new(Self::Services { change: *change, services }))
    }

    /// Returns the handler's environment variables, each with both the `SERF_` and the `QUORATE_` prefix.
    pub(super) fn variables(&self, me: &LocalAgent) -> Vec<(String, String)> {
        let role = me.tags.get("role").cloned().unwrap_or_default();
        let mut all: Vec<(String, String)> = vec![
            ("EVENT".into(), self.kind().into()),
            ("SELF_NAME".into(), me.name.clone()),
            ("SELF_ROLE".into(), role),
        ];
        all.extend(me.tags.iter().map(|(key, value)| (format!("TAG_{}", variable_name(key)), value.clone())));
        let mut add = |name: &str, value: String| all.push((name.into(), value));
        match self {
            Self::Event(Event::User(UserEvent { name, ltime, .. })) => {
                add("USER_EVENT", name.clone());
                add("USER_LTIME", ltime.to_string());
            }
            Self::Event(Event::Query(QueryEvent { name, ltime, .. })) => {
                add("QUERY_NAME", name.clone());
                add("QUERY_LTIME", ltime.to_string());
            }
            Self::Services { services, .. } => {
                let names: BTreeSet<&str> = services.iter().map(|service| service.name.as_str()).collect();
                add("SERVICE_NAMES", names.into_iter().collect::<Vec<_>>().join(","));
            }
            Self::Event(Event::LeaderChanged { leader, .. } | Event::QuorumBack { leader }) => {
                add("LEADER", leader.clone());
            }
            Self::Event(Event::Record(record)) => {
                add("RECORD_STREAM", record.stream.clone());
                add("RECORD_KEY", record.key.clone());
                add("RECORD_TOMBSTONE", record.is_tombstone.to_string());
                add("RECORD_TYPE", record.kind.clone());
                add("RECORD_OFFSET", record.offset.to_string());
            }
            Self::Event(Event::Fact(fact)) => {
                add("FACT_KEY", fact.key.clone());
                add("FACT_DELETED", fact.value.is_none().to_string());
            }
            _ => {}
        }
        // Environment variables cannot contain NUL bytes.
        let both = |(name, value): (String, String)| {
            let value = value.replace('\0', "");
            [(format!("SERF_{name}"), value.clone()), (format!("QUORATE_{name}"), value)]
        };
        all.into_iter().flat_map(both).collect()
    }

    /// Returns the bytes to write to the handler's standard input.
    pub(super) fn input(&self, format: HandlerFormat) -> Vec<u8> {
        if format == HandlerFormat::Json {
            let object = match self {
                Self::Members { change, members } => EventObject::of_members(change.word(), members),
                Self::Services { change, services } => EventObject::of_services(change.word(), services),
                Self::Event(event) => EventObject::new(None, event),
            };
            let mut line = serde_json::to_vec(&object).unwrap_or_default();
            line.push(b'\n');
            return line;
        }
        match self {
            Self::Members { members, .. } => members.iter().map(line).collect::<String>().into_bytes(),
            Self::Services { services, .. } => services.iter().map(service_line).collect::<String>().into_bytes(),
            Self::Event(
                Event::User(UserEvent { payload, .. })
                | Event::Query(QueryEvent { payload, .. })
                | Event::Record(RecordEvent { value: payload, .. }),
            ) => with_line_feed(payload),
            Self::Event(Event::Fact(fact)) => with_line_feed(fact.value.as_deref().unwrap_or_default().as_bytes()),
            Self::Event(_) => Vec::new(),
        }
    }
}

fn with_line_feed(payload: &[u8]) -> Vec<u8> {
    let needs_newline = payload.last().is_some_and(|last| *last != b'\n');
    [payload, if needs_newline { b"\n" } else { b"" }].concat()
}

/// Formats a member as a tab-separated line: name, address without port, role and tags.
fn line(member: &EventMember) -> String {
    let addr = member.addr.rsplit_once(':').map_or(member.addr.as_str(), |(host, _)| host);
    let addr = addr.trim_start_matches('[').trim_end_matches(']');
    let role = member.tags.get("role").map_or(String::new(), |role| escape(role));
    let tags: Vec<String> =
        member.tags.iter().map(|(key, value)| format!("{}={}", escape(key), escape(value))).collect();
    format!("{}\t{addr}\t{role}\t{}\n", escape(&member.name), tags.join(","))
}

/// Formats a service as a tab-separated line: name, address, agent and reason.
fn service_line(service: &Service) -> String {
    let Service { name, address, agent, reason, .. } = service;
    format!("{}\t{}\t{}\t{}\n", escape(name), escape(address), escape(agent), escape(reason))
}

fn escape(text: &str) -> String {
    text.replace('\t', "\\t").replace('\n', "\\n")
}

/// Converts a tag key to a valid environment variable name.
fn variable_name(key: &str) -> String {
    key.to_uppercase().chars().map(|c| if c.is_ascii_uppercase() || c.is_ascii_digit() { c } else { '_' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, addr: &str, tags: &[(&str, &str)]) -> EventMember {
        let mut member = EventMember::default();
        (member.name, member.addr) = (name.into(), addr.into());
        member.tags = tags.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        member
    }

    #[test]
    fn handler_receives_members_as_tab_separated_lines() {
        let members = vec![
            member("a1", "10.0.0.1:7373", &[("role", "web"), ("zone", "x\ty")]),
            member("a2", "[fe80::1]:7373", &[]),
        ];
        let call = HandlerCall::Members { change: MemberChange::Joined, members };
        let read = String::from_utf8(call.input(HandlerFormat::Serf)).unwrap();
        assert_eq!(read, "a1\t10.0.0.1\tweb\trole=web,zone=x\\ty\na2\tfe80::1\t\t\n");
        assert!(call.input(HandlerFormat::Json).starts_with(br#"{"v":1,"type":"member-join","members":[{"name":"a1""#));
    }

    #[test]
    fn handler_receives_only_services_matching_its_filter() {
        let service = |name: &str| {
            let (address, agent, reason) = ("10.0.0.1:80".into(), "a1".into(), "it\tis down".into());
            Service { name: name.into(), address, agent, reason, ..Default::default() }
        };
        let services = vec![service("web"), service("db")];
        let call = Arc::new(HandlerCall::Services { change: ServiceChange::Failed, services });
        let input_for =
            |on: &str| call.for_handler(&Handler::new(on, "x").unwrap()).map(|call| call.input(HandlerFormat::Serf));
        assert_eq!(input_for("service-failed:db").unwrap(), b"db\t10.0.0.1:80\ta1\tit\\tis down\n");
        assert_eq!(input_for("*").unwrap().iter().filter(|b| **b == b'\n').count(), 2);
        assert_eq!((input_for("service-failed:mail"), input_for("service-back")), (None, None));
        let all: BTreeMap<String, String> = call.variables(&LocalAgent::default()).into_iter().collect();
        assert_eq!(all["QUORATE_SERVICE_NAMES"], "db,web");
    }

    #[test]
    fn handler_env_vars_have_serf_and_quorate_prefixes_and_valid_names() {
        let user = UserEvent { name: "deploy".into(), payload: b"v2".to_vec(), ltime: 4, ..Default::default() };
        let call = HandlerCall::Event(Event::User(user));
        let me = LocalAgent { name: "a1".into(), tags: [("data-center.1".to_owned(), "x".to_owned())].into() };
        let all: BTreeMap<String, String> = call.variables(&me).into_iter().collect();
        for (name, value) in [
            ("EVENT", "user"),
            ("SELF_NAME", "a1"),
            ("SELF_ROLE", ""),
            ("TAG_DATA_CENTER_1", "x"),
            ("USER_EVENT", "deploy"),
            ("USER_LTIME", "4"),
        ] {
            for prefix in ["SERF_", "QUORATE_"] {
                assert_eq!(all.get(&format!("{prefix}{name}")).map(String::as_str), Some(value), "{prefix}{name}");
            }
        }
        assert_eq!(call.input(HandlerFormat::Serf), b"v2\n");
    }
}
