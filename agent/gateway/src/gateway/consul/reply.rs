//! Responses and errors in Consul's form. Clients match the beginnings of some errors, so those use Consul's words.

use crate::gateway::problem::{Problem, ProblemCode};
use crate::gateway::response::JSON;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_client::client::ClientError;
use quorate_protocol::redaction::without_tokens;
use serde_json::Value;
use std::fmt::Display;

pub(super) type Reply = Result<Response, Error>;

/// An error, which is sent as plain text.
#[derive(Debug)]
pub(super) struct Error {
    status: StatusCode,
    text: String,
}

impl Error {
    pub(super) fn new(status: StatusCode, text: impl Into<String>) -> Self {
        Self { status, text: without_tokens(text.into()) }
    }

    pub(super) fn bad_request(text: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, text)
    }

    pub(super) fn unavailable(text: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, text)
    }

    /// Refuses a feature of Consul. Clients would take the status 404 for an empty result, and retry after 501.
    pub(super) fn unsupported(feature: impl Display, instead: &str) -> Self {
        Self::bad_request(format!("Quorate's Consul port does not support {feature}; {instead}"))
    }

    pub(super) fn sessions() -> Self {
        Self::unsupported("sessions and locks", "use `quorate lock`, or /v1/locks of Quorate's own HTTP API")
    }

    pub(super) fn unknown_service(id: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("Unknown service ID {id:?}; use the instance's id, at its own agent"))
    }

    pub(super) fn of_write(error: ClientError) -> Self {
        Problem::of_write(error).into()
    }
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        let code = problem.code();
        let (status, text) = problem.into_text();
        match code {
            _ if status == StatusCode::UNAUTHORIZED => {
                Self::new(StatusCode::FORBIDDEN, format!("ACL not found: {text}"))
            }
            ProblemCode::NotAuthorised => Self::new(status, format!("Permission denied: {text}")),
            ProblemCode::NoQuorum => Self::unavailable(format!("No cluster leader: {text}")),
            ProblemCode::Usage | ProblemCode::Busy => Self::new(status, text),
            _ => Self::unavailable(text),
        }
    }
}

/// Converts the error of a read.
impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        Problem::of_read(error).into()
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        (self.status, self.text).into_response()
    }
}

/// Unlike Quorate's own API, this adds no line feed: some clients compare the body with `true`.
pub(super) fn json(value: &Value, is_pretty: bool) -> Response {
    let body = if is_pretty { format!("{value:#}\n") } else { value.to_string() };
    ([(header::CONTENT_TYPE, JSON)], body).into_response()
}
