//! Which events somebody wants: `member-join,member-failed`, `user:deploy`, `*`.

use super::Event;
use crate::spelling::nearest;
use std::fmt;
use std::str::FromStr;

/// All types that can be asked for. Those of Serf come first.
pub const KINDS: [&str; 13] = [
    "member-join",
    "member-leave",
    "member-failed",
    "member-update",
    "member-reap",
    "user",
    "query",
    "leader-changed",
    "quorum-lost",
    "quorum-back",
    "record",
    "service-failed",
    "service-back",
];
/// Those whose events have a name.
const NAMED: [&str; 5] = ["user", "query", "record", "service-failed", "service-back"];
/// Words of a watch that select several types.
#[cfg(feature = "client")]
const GROUPS: [(&str, &str); 5] = [
    ("member", "member-join,member-leave,member-failed,member-update,member-reap"),
    ("user", "user"),
    ("query", "query"),
    ("leader", "leader-changed,quorum-lost,quorum-back"),
    ("service", "service-failed,service-back"),
];

/// See the module. The default wants everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Type, and name if only one is wanted; everything if there is none.
    wanted: Vec<(String, Option<String>)>,
}

impl Filter {
    /// Parses a filter that may also name groups of types, such as `member`.
    #[cfg(feature = "client")]
    pub(crate) fn with_groups(text: &str) -> Result<Self, String> {
        let types_of = |word: &str| GROUPS.iter().find(|(group, _)| *group == word).map(|(_, types)| *types);
        let words: Vec<&str> = text.split(',').map(str::trim).map(|word| types_of(word).unwrap_or(word)).collect();
        words.join(",").parse()
    }

    /// Does it want this one?
    #[must_use]
    pub fn wants(&self, event: &Event) -> bool {
        self.wants_such(event.kind(), event.name())
    }

    /// The same by the type of an event, and its name if it has one.
    #[must_use]
    pub fn wants_such(&self, kind: &str, name: Option<&str>) -> bool {
        let fits = |(its, only): &(String, Option<String>)| its == kind && (only.is_none() || only.as_deref() == name);
        // A record is for whoever names its stream.
        if self.wanted.is_empty() { kind != "record" } else { self.wanted.iter().any(fits) }
    }

    /// Does it want any events of this type?
    #[must_use]
    pub fn wants_kind(&self, kind: &str) -> bool {
        self.wanted.is_empty() || self.wanted.iter().any(|(its, _)| its == kind)
    }

    /// The names that it gives with this type.
    pub fn names_of<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a str> {
        self.wanted.iter().filter(move |(its, _)| its == kind).filter_map(|(_, name)| name.as_deref())
    }

    /// The types that it wants, for an agent that sends only those; empty for all.
    #[must_use]
    pub fn kinds(&self) -> Vec<&str> {
        self.wanted.iter().map(|(kind, _)| kind.as_str()).collect()
    }
}

impl FromStr for Filter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut wanted = Vec::new();
        for part in text.split(',').map(str::trim) {
            if part == "*" {
                return Ok(Self::default());
            }
            let (kind, name) = part.split_once(':').map_or((part, None), |(kind, name)| (kind, Some(name)));
            if !KINDS.contains(&kind) {
                let meant = nearest(kind, KINDS).map_or(String::new(), |kind| format!("; did you mean {kind}?"));
                return Err(format!("{} is no type of event{meant}", crate::limits::shown(kind)));
            }
            match name {
                Some("") => return Err(format!("{kind}: needs a name behind the colon")),
                Some(_) if !NAMED.contains(&kind) => {
                    return Err(format!("only {} can have a name, as in user:deploy", NAMED.join(", ")));
                }
                None if kind == "record" => return Err("record needs the name of a stream, as in record:orders".into()),
                _ => wanted.push((kind.to_owned(), name.map(str::to_owned))),
            }
        }
        Ok(Self { wanted })
    }
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.wanted.is_empty() {
            return f.write_str("*");
        }
        for (i, (kind, name)) in self.wanted.iter().enumerate() {
            let comma = if i > 0 { "," } else { "" };
            match name {
                Some(name) => write!(f, "{comma}{kind}:{name}")?,
                None => write!(f, "{comma}{kind}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{QueryEvent, UserEvent};
    use super::*;

    #[test]
    fn a_filter_wants_what_it_says() {
        let user = |name: &str| Event::User(UserEvent { name: name.into(), ..UserEvent::default() });
        let query = Event::Query(QueryEvent { name: "deploy".into(), ..QueryEvent::default() });
        for (filter, wants) in [
            ("*", [true, true, true]),
            ("user", [true, true, false]),
            ("user:deploy", [true, false, false]),
            ("query, quorum-lost", [false, false, true]),
            ("user:deploy,query:deploy", [true, false, true]),
            ("member-join", [false, false, false]),
        ] {
            let read: Filter = filter.parse().unwrap();
            let all = [user("deploy"), user("other"), query.clone()];
            assert_eq!(all.each_ref().map(|event| read.wants(event)), wants, "{filter}");
            assert_eq!(read.to_string().parse(), Ok(read), "{filter}");
        }
    }

    #[test]
    fn what_is_no_filter_is_named() {
        let refused = |text: &str| text.parse::<Filter>().unwrap_err();
        assert_eq!(refused("member-joined"), "\"member-joined\" is no type of event; did you mean member-join?");
        assert!(refused("user:").contains("name"));
        assert!(refused("member-join:a1").contains("only user, query, record"));
        assert!(refused("record").contains("a stream"));
        assert!(refused("").contains("no type"));
    }
}
