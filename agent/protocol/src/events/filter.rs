//! Event filters, such as `member-join,member-failed`, `user:deploy` or `*`.

use super::{Event, FACT};
use crate::spelling::nearest;
use std::fmt;
use std::str::FromStr;

/// The event types that a filter can name. A filter can also name `fact`, which is not in this list. The types shared
/// with Serf come first.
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
/// The wildcard, which selects all event types except [`OPT_IN`].
const STAR: &str = "*";
/// The event types that a filter must name explicitly.
const OPT_IN: [&str; 2] = ["record", FACT];
/// The event types that can be filtered by name, as in `user:deploy`.
const NAMED: [&str; 6] = ["user", "query", "record", "service-failed", "service-back", FACT];
/// Shorthand names that a watch subscription accepts, such as `member`. Each name is paired with the event types that
/// it selects.
const GROUPS: [(&str, &str); 5] = [
    ("member", "member-join,member-leave,member-failed,member-update,member-reap"),
    ("user", "user"),
    ("query", "query"),
    ("leader", "leader-changed,quorum-lost,quorum-back"),
    ("service", "service-failed,service-back"),
];

/// A filter that selects events by type and, optionally, by name. The default is equivalent to `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// The selected event types, each with an optional name. An empty list is equivalent to `*`.
    patterns: Vec<(String, Option<String>)>,
}

impl Filter {
    /// Parses a filter that may also name groups of types, such as `member`. A pattern that can never match is an
    /// error.
    #[doc(hidden)]
    pub fn with_groups(text: &str) -> Result<Self, String> {
        let types_of = |word: &str| GROUPS.iter().find(|(group, _)| *group == word).map(|(_, types)| *types);
        let words: Vec<&str> = text.split(',').map(str::trim).map(|word| types_of(word).unwrap_or(word)).collect();
        let filter: Self = words.join(",").parse()?;
        let mistake = filter.invalid_patterns().next();
        mistake.map_or(Ok(filter), Err)
    }

    /// Returns `true` if the filter matches `event`.
    #[must_use]
    pub fn wants(&self, event: &Event) -> bool {
        self.wants_such(event.kind(), event.name())
    }

    /// Returns `true` if the filter matches an event with this type and optional name.
    #[must_use]
    pub fn wants_such(&self, kind: &str, name: Option<&str>) -> bool {
        let is_named = |only: &String| match only.strip_suffix(STAR).filter(|_| kind == FACT) {
            Some(prefix) => name.is_some_and(|name| name.starts_with(prefix)),
            None => name == Some(only),
        };
        let fits = |(pattern_kind, only): &(String, Option<String>)| {
            pattern_kind == kind && only.as_ref().is_none_or(is_named)
        };
        (self.has_star() && !OPT_IN.contains(&kind)) || self.patterns.iter().any(fits)
    }

    /// Returns `true` if the filter may match some events of the type `kind`.
    #[must_use]
    pub fn wants_kind(&self, kind: &str) -> bool {
        (self.has_star() && kind != FACT) || self.patterns.iter().any(|(pattern_kind, _)| pattern_kind == kind)
    }

    /// Returns `true` if the filter contains the wildcard `*`, or is empty, which is equivalent.
    #[doc(hidden)]
    pub fn has_star(&self) -> bool {
        self.patterns.first().is_none_or(|(kind, _)| kind == STAR)
    }

    /// Returns an error message for each pattern that can never match.
    #[doc(hidden)]
    pub fn invalid_patterns(&self) -> impl Iterator<Item = String> {
        self.patterns.iter().filter_map(|(kind, name)| {
            let name = name.as_deref()?;
            let checked = match kind.as_str() {
                "record" => crate::limits::check_readable_stream(name),
                "service-failed" | "service-back" => crate::services::registration::check_service_name(name),
                FACT if name != STAR => crate::shared_facts::check_key(name.strip_suffix(STAR).unwrap_or(name)),
                _ => Ok(()),
            };
            checked.err().map(|illegal| illegal.to_string())
        })
    }

    /// Returns the `user` and `query` patterns whose name ends in `*`. That `*` is matched literally and is not a
    /// wildcard, because event and query names may themselves contain a `*`.
    #[doc(hidden)]
    pub fn literal_stars(&self) -> impl Iterator<Item = String> {
        let names = ["user", "query"].into_iter().flat_map(|kind| self.names_of(kind).map(move |name| (kind, name)));
        names.filter(|(_, name)| name.ends_with(STAR)).map(|(kind, name)| format!("{kind}:{name}"))
    }

    /// Returns the names that the filter specifies for the event type `kind`.
    pub fn names_of<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a str> {
        self.patterns
            .iter()
            .filter(move |(pattern_kind, _)| pattern_kind == kind)
            .filter_map(|(_, name)| name.as_deref())
    }

    /// Returns the event types to request from an agent. An empty list means all types.
    #[must_use]
    pub fn kinds(&self) -> Vec<&str> {
        match self.patterns.first() {
            Some((kind, _)) if kind == STAR => KINDS.into_iter().chain(self.wants_kind(FACT).then_some(FACT)).collect(),
            _ => self.patterns.iter().map(|(kind, _)| kind.as_str()).collect(),
        }
    }
}

impl FromStr for Filter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut filter, mut has_star) = (Self::default(), false);
        for word in text.split(',').map(str::trim) {
            match word {
                STAR => has_star = true,
                _ => filter.patterns.push(parse_word(word)?),
            }
        }
        if has_star {
            filter.patterns.retain(|(kind, _)| OPT_IN.contains(&kind.as_str()));
            if !filter.patterns.is_empty() {
                filter.patterns.insert(0, (STAR.into(), None));
            }
        }
        Ok(filter)
    }
}

/// Parses `TYPE` or `TYPE:NAME`.
fn parse_word(word: &str) -> Result<(String, Option<String>), String> {
    let (kind, name) = word.split_once(':').map_or((word, None), |(kind, name)| (kind, Some(name)));
    if !KINDS.contains(&kind) && kind != FACT {
        let suggestion = nearest(kind, KINDS.into_iter().chain([FACT]));
        let suggestion = suggestion.map_or(String::new(), |kind| format!("; did you mean {kind}?"));
        return Err(format!("{} is no type of event{suggestion}", crate::limits::shown(kind)));
    }
    match name {
        Some("") => Err(format!("{kind}: needs a name after the colon")),
        Some(_) if !NAMED.contains(&kind) => {
            Err(format!("only {} can have a name, as in user:deploy", NAMED.join(", ")))
        }
        None if kind == "record" => Err("record needs the name of a stream, as in record:orders".into()),
        _ => Ok((kind.to_owned(), name.map(str::to_owned))),
    }
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = |(kind, name): &(String, Option<String>)| {
            name.as_ref().map_or_else(|| kind.clone(), |name| format!("{kind}:{name}"))
        };
        let words = self.patterns.iter().map(word).chain(self.patterns.is_empty().then(|| STAR.to_owned()));
        f.write_str(&words.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{QueryEvent, UserEvent};
    use super::*;

    #[test]
    fn filter_matches_events_by_type_and_name() {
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
    fn wildcard_filter_excludes_record_events_and_key_value_fact_events() {
        let events = [("user", "a"), ("record", "orders"), (FACT, "limits/rate"), (FACT, "limits")];
        for (text, patterns) in [
            ("*", [true, false, false, false]),
            ("*,record:orders", [true, true, false, false]),
            ("fact,*,user", [true, false, true, true]),
            ("fact:limits", [false, false, false, true]),
            ("fact:limits/*", [false, false, true, false]),
        ] {
            let filter: Filter = text.parse().unwrap();
            assert_eq!(events.map(|(kind, name)| filter.wants_such(kind, Some(name))), patterns, "{text}");
            assert_eq!(filter.to_string().parse(), Ok(filter), "{text}");
        }
    }

    #[test]
    fn invalid_filters_return_specific_errors() {
        let refused = |text: &str| text.parse::<Filter>().unwrap_err();
        assert_eq!(refused("*,moon"), refused("moon"));
        assert_eq!(refused("member-joined"), "\"member-joined\" is no type of event; did you mean member-join?");
        assert!(refused("user:").contains("name"));
        assert!(refused("member-join:a1").contains("only user, query, record"));
        assert!(refused("record").contains("a stream"));
        assert!(refused("").contains("no type"));
    }
}
