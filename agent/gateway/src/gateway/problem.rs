//! Errors as problem details (RFC 9457), with the status and the outcome that each cause gets.

use super::response::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_client::client::{Class, ClientError, Code, Effect, Repeat};
use quorate_protocol::api::Reason;
use quorate_protocol::kv::is_too_large;
use quorate_protocol::limits::Illegal;
use quorate_protocol::redaction::without_tokens;
use serde::Serialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

pub(super) const PROBLEM_JSON: &str = "application/problem+json";
pub(super) const ROLE_HINT: &str = "use a token whose role allows it; `quorate token create api` creates one";

/// Returns whether `error` advises a QUIC client to get another certificate. The bearer of a token needs [`ROLE_HINT`].
pub(super) fn is_about_role(error: &ClientError) -> bool {
    let reasons = [Reason::NeedsCertificate, Reason::NeedsLogin, Reason::ClosedToTeams, Reason::ReservedTeam];
    matches!(error, ClientError::NotAuthorised { .. }) || reasons.into_iter().any(|reason| error.has_reason(reason))
}

/// The machine-readable cause of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub(super) enum ProblemCode {
    Usage,
    NotAuthorised,
    NotFound,
    Conflict,
    Fenced,
    Refused,
    Trimmed,
    OtherLog,
    Busy,
    NoQuorum,
    Unreachable,
    NoSpace,
    Corrupt,
    Error,
    Unknown,
}

impl ProblemCode {
    /// Returns the usual status, the problem type and its title.
    fn describe(self) -> (StatusCode, &'static str, &'static str) {
        match self {
            Self::Usage => (StatusCode::BAD_REQUEST, "/v1/problems/usage", "Invalid request"),
            Self::NotAuthorised => (StatusCode::FORBIDDEN, "/v1/problems/not_authorised", "Not authorised"),
            Self::NotFound => (StatusCode::NOT_FOUND, "/v1/problems/not_found", "Not found"),
            Self::Conflict => (StatusCode::CONFLICT, "/v1/problems/conflict", "Conflict"),
            Self::Fenced => (StatusCode::CONFLICT, "/v1/problems/fenced", "Fenced"),
            Self::Refused => (StatusCode::CONFLICT, "/v1/problems/refused", "Refused"),
            Self::Trimmed => (StatusCode::GONE, "/v1/problems/trimmed", "Trimmed"),
            Self::OtherLog => (StatusCode::GONE, "/v1/problems/other_log", "Other log"),
            Self::Busy => (StatusCode::TOO_MANY_REQUESTS, "/v1/problems/busy", "Busy"),
            Self::NoQuorum => (StatusCode::SERVICE_UNAVAILABLE, "/v1/problems/no_quorum", "No quorum"),
            Self::Unreachable => (StatusCode::SERVICE_UNAVAILABLE, "/v1/problems/unreachable", "Unreachable"),
            Self::NoSpace => (StatusCode::INSUFFICIENT_STORAGE, "/v1/problems/no_space", "No space"),
            Self::Corrupt => (StatusCode::INTERNAL_SERVER_ERROR, "/v1/problems/corrupt", "Corrupt data"),
            Self::Error => (StatusCode::INTERNAL_SERVER_ERROR, "/v1/problems/error", "Internal error"),
            Self::Unknown => (StatusCode::GATEWAY_TIMEOUT, "/v1/problems/unknown", "Unknown outcome"),
        }
    }
}

/// Whether this attempt has changed anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
enum Outcome {
    NotApplied,
    Unknown,
}

/// The reason why a request has failed.
#[derive(Debug, Serialize)]
pub(super) struct Problem(Box<ProblemObject>);

/// The reason why a request has failed. Some have further fields, such as `line`, `first`, `current` or `revision`.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Problem))]
pub(super) struct ProblemObject {
    v: u32,
    r#type: &'static str,
    title: &'static str,
    status: u16,
    /// What has failed, and why.
    detail: String,
    code: ProblemCode,
    outcome: Outcome,
    /// The next step.
    hint: String,
    #[serde(flatten)]
    #[cfg_attr(test, schema(ignore = true, value_type = Object))]
    extensions: BTreeMap<&'static str, Box<RawValue>>,
}

impl Problem {
    /// Creates the problem of a request that has changed nothing.
    pub(super) fn new(code: ProblemCode, what: impl Into<String>, hint: impl Into<String>) -> Self {
        let (status, r#type, title) = code.describe();
        // Details quote parameters, and a token may have been given as one.
        let (detail, hint, status) = (without_tokens(what.into()), hint.into(), status.as_u16());
        let (outcome, extensions) = (Outcome::NotApplied, BTreeMap::new());
        Self(Box::new(ProblemObject { v: 1, r#type, title, status, detail, code, outcome, hint, extensions }))
    }

    pub(super) fn usage(what: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(ProblemCode::Usage, what, hint)
    }

    pub(super) fn bad_cursor(what: impl Into<String>) -> Self {
        Self::usage(what, "pass a response's cursor back unchanged")
    }

    pub(super) fn too_large(what: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::usage(what, hint).with_status(StatusCode::PAYLOAD_TOO_LARGE)
    }

    pub(super) fn not_found(what: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(ProblemCode::NotFound, what, hint)
    }

    pub(super) fn conflict(what: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(ProblemCode::Conflict, what, hint)
    }

    pub(super) fn busy(what: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(ProblemCode::Busy, what, hint)
    }

    pub(super) fn unauthenticated(what: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(ProblemCode::NotAuthorised, what, hint).with_status(StatusCode::UNAUTHORIZED)
    }

    pub(super) fn token_ended(why: String) -> Self {
        Self::unauthenticated(why, "get a new one with `quorate token create api`")
    }

    pub(super) fn unreachable(why: impl Into<String>) -> Self {
        Self::new(ProblemCode::Unreachable, why, "retry later, or use another agent")
    }

    pub(super) fn stopping() -> Self {
        Self::unreachable("this agent is stopping")
    }

    /// Creates the problem of a write that may have been applied.
    pub(super) fn unknown(why: impl Into<String>) -> Self {
        let hint = "repeat it if it is idempotent, with the same Idempotency-Key; else check whether it was applied";
        Self::new(ProblemCode::Unknown, why, hint).in_doubt()
    }

    pub(super) fn trimmed(position: u64, first: u64) -> Self {
        let what = format!("records from offset {position} on were deleted; the first available offset is {first}");
        let hint = "to continue without them, start again at `first`, or seek the consumer there";
        Self::new(ProblemCode::Trimmed, what, hint).with("first", &first)
    }

    /// Converts the reason why a write of keys is not valid.
    pub(super) fn of_illegal_write(illegal: Illegal) -> Self {
        if is_too_large(&illegal) { Self::too_large(illegal.to_string(), "split it") } else { illegal.into() }
    }

    /// Converts the error of a request that changes nothing.
    pub(super) fn of_read(error: ClientError) -> Self {
        if let ClientError::Trimmed { position, first } = error {
            return Self::trimmed(position, first);
        }
        if error.has_reason(Reason::MissedTombstones) {
            return Self::new(ProblemCode::Trimmed, error.what(), "").missing_tombstones();
        }
        let code = match error.class() {
            Class::Code(Code::NoQuorum | Code::Unknown | Code::Late) => ProblemCode::NoQuorum,
            Class::Code(Code::NotAuthorised) => ProblemCode::NotAuthorised,
            Class::Code(Code::Invalid) => ProblemCode::Usage,
            Class::Code(Code::Busy) => ProblemCode::Busy,
            Class::Code(Code::NotFound) | Class::Expired => ProblemCode::NotFound,
            Class::Code(Code::Refused) => ProblemCode::Refused,
            Class::Code(Code::Conflict) | Class::Precondition => ProblemCode::Conflict,
            Class::Code(Code::Unavailable) | Class::Unreachable => ProblemCode::Unreachable,
            Class::Code(Code::Corrupt) => ProblemCode::Corrupt,
            Class::Code(Code::NoSpace) => ProblemCode::NoSpace,
            Class::OtherLog => ProblemCode::OtherLog,
            Class::Fenced => ProblemCode::Fenced,
            Class::Trimmed => ProblemCode::Trimmed,
            Class::Protocol => ProblemCode::Error,
            Class::ReusedId => {
                let what = error.what().replacen("the id", "the Idempotency-Key", 1);
                let problem = Self::usage(what, "give each write a key of its own");
                return problem.with_status(StatusCode::UNPROCESSABLE_ENTITY);
            }
        };
        let problem = match error.what_and_next() {
            [what, _] if is_about_role(&error) => Self::new(code, what, ROLE_HINT),
            [what, hint] if hint.is_empty() => Self::new(code, what, "correct the request"),
            [what, hint] => Self::new(code, what, hint),
        };
        match (&error, error.conflict().and_then(|conflict| conflict.current())) {
            (ClientError::KeyConflict { current, .. }, _) => problem.with("revision", current),
            (_, Some(current)) => problem.with("current", &current),
            (_, None) => problem,
        }
    }

    /// Converts the error of a write whose effect the client tracks across its retries.
    pub(super) fn of_write(error: ClientError) -> Self {
        match error.effect() {
            // A retry cannot resolve this, so the caller needs the cause.
            Effect::Unknown if matches!(error.class(), Class::Fenced | Class::Expired) => {
                Self::of_read(error).in_doubt()
            }
            Effect::Unknown => Self::unknown(error.what()),
            Effect::NotApplied | Effect::None => Self::of_read(error),
        }
    }

    /// Converts the error of a write that the client resends freely. An earlier attempt may have been applied, unless
    /// the request itself is refused.
    pub(super) fn of_idempotent_write(error: ClientError) -> Self {
        if error.is_temporary() {
            return Self::unknown(error.what());
        }
        let problem = Self::of_write(error);
        match problem.code() {
            ProblemCode::Conflict | ProblemCode::Fenced | ProblemCode::NotFound => problem.in_doubt(),
            _ => problem,
        }
    }

    pub(super) fn with_status(mut self, status: StatusCode) -> Self {
        self.0.status = status.as_u16();
        self
    }

    pub(super) fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.0.hint = hint.into();
        self
    }

    /// Reports that the reader of a compacted topic may have missed the deletion of a key, and must start again.
    pub(super) fn missing_tombstones(self) -> Self {
        let hint = "discard the state that was built from the records; then read from `start`, or close the consumer \
                    and seek it to `start`";
        self.with_hint(hint).with("discard_state", &true)
    }

    /// Gives an unknown outcome the advice of a request that is not safe to repeat.
    pub(super) fn advised(self, repeat: Repeat) -> Self {
        match repeat {
            Repeat::Unsafe(check) if self.code() == ProblemCode::Unknown => self.with_hint(check),
            _ => self,
        }
    }

    /// Adds a field.
    pub(super) fn with(mut self, name: &'static str, value: &impl Serialize) -> Self {
        self.0.extensions.extend(serde_json::value::to_raw_value(value).map(|value| (name, value)));
        self
    }

    /// Records that the request may have been applied.
    pub(super) fn in_doubt(mut self) -> Self {
        self.0.outcome = Outcome::Unknown;
        self
    }

    pub(super) fn code(&self) -> ProblemCode {
        self.0.code
    }

    /// Returns the status, and the cause and the next step as one line.
    pub(super) fn into_text(self) -> (StatusCode, String) {
        (StatusCode::from_u16(self.0.status).unwrap_or_default(), format!("{}; {}", self.0.detail, self.0.hint))
    }

    /// Returns whether the cluster or this agent cannot serve now, and may do so soon.
    pub(super) fn is_outage(&self) -> bool {
        matches!(self.0.code, ProblemCode::NoQuorum | ProblemCode::Unreachable)
    }
}

impl From<Illegal> for Problem {
    fn from(illegal: Illegal) -> Self {
        Self::usage(illegal.to_string(), "correct the request")
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.0.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = (status, [(header::CONTENT_TYPE, PROBLEM_JSON)], Json(self)).into_response();
        let (name, value) = match status {
            StatusCode::UNAUTHORIZED => (header::WWW_AUTHENTICATE, "Bearer"),
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => (header::RETRY_AFTER, "1"),
            StatusCode::INSUFFICIENT_STORAGE => (header::RETRY_AFTER, "30"),
            _ => return response,
        };
        response.headers_mut().insert(name, HeaderValue::from_static(value));
        response
    }
}
