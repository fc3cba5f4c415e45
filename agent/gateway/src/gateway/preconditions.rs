//! The ETags of keys, and the headers that make a request depend on them (RFC 9110, section 13).

use super::call::Call;
use super::cursor::LogTag;
use super::problem::Problem;
use axum::http::{HeaderName, StatusCode, header};
use quorate_protocol::limits::shown;
use serde::{Serialize, Serializer};
use std::fmt;

/// The conditional headers that no route evaluates. A GET may ignore the last two, because they only shorten a response.
const UNSUPPORTED: [HeaderName; 4] =
    [HeaderName::from_static("if"), header::IF_UNMODIFIED_SINCE, header::IF_MODIFIED_SINCE, header::IF_RANGE];

/// A revision of a key in one log. It is written as `"TAG-REVISION"`, with the quotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ETag {
    pub(super) log: LogTag,
    pub(super) revision: u64,
}

impl ETag {
    /// Also accepts a weak tag, because proxies weaken the tags of responses that they compress, and one whose quotes a
    /// shell has removed.
    fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix("W/").unwrap_or(text);
        let text = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text);
        let (log, revision) = text.split_once('-')?;
        Some(Self { log: log.parse().ok()?, revision: revision.parse().ok()? })
    }
}

impl fmt::Display for ETag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}-{}\"", self.log, self.revision)
    }
}

impl Serialize for ETag {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The value of `If-Match` or `If-None-Match`.
#[derive(Debug)]
enum Revisions {
    Any,
    Listed(Vec<u64>),
}

impl Revisions {
    /// Parses a header. Tags that `log` has not issued are an error, or match nothing if `is_lenient` is set.
    fn of<P>(call: &Call<P>, name: &HeaderName, log: LogTag, is_lenient: bool) -> Result<Option<Self>, Problem> {
        let lines: Vec<_> =
            call.headers.get_all(name).iter().map(|it| String::from_utf8_lossy(it.as_bytes())).collect();
        let tags: Vec<&str> = lines.iter().flat_map(|line| line.split(',')).map(str::trim).collect();
        let revision = |text: &&str| {
            let hint = "send an ETag of the key unchanged, or *";
            let invalid = || Problem::usage(format!("{} in {name} is not an ETag of a key", shown(text)), hint);
            ETag::parse(text).ok_or_else(invalid).and_then(|tag| tag.log.check(log).map(|()| tag.revision))
        };
        Ok(match tags[..] {
            [] => None,
            ["*"] => Some(Self::Any),
            _ if is_lenient => Some(Self::Listed(tags.iter().filter_map(|tag| revision(tag).ok()).collect())),
            _ => Some(Self::Listed(tags.iter().map(revision).collect::<Result<_, _>>()?)),
        })
    }

    fn contains(&self, current: Option<u64>) -> bool {
        match self {
            Self::Any => current.is_some(),
            Self::Listed(revisions) => current.is_some_and(|current| revisions.contains(&current)),
        }
    }
}

/// The conditions of a request for one key. Methods take the key's revision, or `None` if it does not exist.
#[derive(Debug)]
pub(super) struct Preconditions {
    if_match: Option<Revisions>,
    if_none_match: Option<Revisions>,
}

impl Preconditions {
    /// A cache with an ETag from before a restore gets the current value, and not an error that it could never resolve.
    pub(super) fn of_read<P>(call: &Call<P>, log: LogTag) -> Result<Self, Problem> {
        refuse(call, &UNSUPPORTED[..2], "use If-Match or If-None-Match")?;
        Self::parse(call, log, true)
    }

    pub(super) fn of_write<P>(call: &Call<P>, log: LogTag) -> Result<Self, Problem> {
        refuse(call, &UNSUPPORTED, "use If-Match or If-None-Match")?;
        Self::parse(call, log, false)
    }

    fn parse<P>(call: &Call<P>, log: LogTag, is_read: bool) -> Result<Self, Problem> {
        let if_match = Revisions::of(call, &header::IF_MATCH, log, false)?;
        Ok(Self { if_match, if_none_match: Revisions::of(call, &header::IF_NONE_MATCH, log, is_read)? })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    pub(super) fn holds_if_match(&self, current: Option<u64>) -> bool {
        self.if_match.as_ref().is_none_or(|revisions| revisions.contains(current))
    }

    pub(super) fn hold(&self, current: Option<u64>) -> bool {
        self.holds_if_match(current) && !self.if_none_match.as_ref().is_some_and(|it| it.contains(current))
    }

    /// Returns a state that the key is likely to have. It satisfies the conditions, or else no key has it.
    pub(super) fn guess(&self) -> Option<u64> {
        let guess = match &self.if_match {
            Some(Revisions::Listed(revisions)) => revisions.iter().max().copied(),
            Some(Revisions::Any) | None => None,
        };
        if self.hold(guess) { guess } else { Some(u64::MAX) }
    }
}

/// Returns the problem of a request whose conditions `key` does not satisfy.
pub(super) fn failed(key: &str, current: Option<ETag>) -> Problem {
    let (what, revision) = match current {
        Some(ETag { revision, .. }) => (format!("the key {} has the revision {revision}", shown(key)), Some(revision)),
        None => (format!("the key {} does not exist", shown(key)), None),
    };
    let problem = Problem::conflict(what, "read the key, and decide again");
    problem.with_status(StatusCode::PRECONDITION_FAILED).with("revision", &revision).with("etag", &current)
}

/// Fails if a write that evaluates no conditional header has one.
pub(super) fn refuse_all<P>(call: &Call<P>, hint: &str) -> Result<(), Problem> {
    refuse(call, &[header::IF_MATCH, header::IF_NONE_MATCH], hint).and_then(|()| refuse(call, &UNSUPPORTED, hint))
}

fn refuse<P>(call: &Call<P>, names: &[HeaderName], hint: &str) -> Result<(), Problem> {
    let found = names.iter().find(|name| call.headers.contains_key(*name));
    found.map_or(Ok(()), |name| Err(Problem::usage(format!("this route does not support the header {name}"), hint)))
}
