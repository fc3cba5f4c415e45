//! The OpenAPI document of the API.
//!
//! A test generates the document from the `utoipa` attributes of the routes and their types. The attributes apply only in
//! tests, because their code would lengthen every build.

#[cfg(test)]
mod tests;

use axum::http::Method;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The document as JSON.
pub const DOCUMENT: &str = include_str!("openapi.json");

/// Returns whether the route reads the body of a request.
pub(super) fn takes_body(method: &Method, path: &str) -> bool {
    #[derive(Deserialize)]
    struct Document {
        paths: BTreeMap<String, BTreeMap<String, Operation>>,
    }
    #[derive(Deserialize)]
    struct Operation {
        #[serde(rename = "requestBody")]
        body: Option<IgnoredAny>,
    }
    static PARSED: LazyLock<Document> =
        LazyLock::new(|| serde_json::from_str(DOCUMENT).expect("a test generates the document"));
    let mut operations = PARSED.paths.get(path).into_iter().flatten();
    operations.any(|(name, operation)| name.eq_ignore_ascii_case(method.as_str()) && operation.body.is_some())
}
