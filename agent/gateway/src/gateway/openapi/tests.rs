//! Generates the OpenAPI document from the descriptions of the routes, and compares it with the committed file.

use crate::gateway::call::CommonParams;
use crate::gateway::problem::{PROBLEM_JSON, ProblemCode, ProblemObject};
use crate::gateway::routes;
use utoipa::openapi::path::Operation;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::openapi::{Content, Ref, RefOr, Response, ResponseBuilder};
use utoipa::{IntoParams, OpenApi};

/// The statuses of problems, with their names in the document and their meanings.
const PROBLEMS: [(&str, &str, &str); 13] = [
    ("400", "Usage", "The request is invalid."),
    ("401", "Unauthenticated", "The token is missing, unknown, expired or revoked."),
    ("403", "Forbidden", "The token's role or team does not allow the request."),
    ("404", "NotFound", "Something that the request names does not exist."),
    ("409", "Conflict", "A condition has failed, another client has taken over, or the cluster refuses the request."),
    ("410", "Gone", "The records were deleted, or the cursor is from another log."),
    ("413", "TooLarge", "The body is too large."),
    ("422", "KeyReused", "The Idempotency-Key belongs to a write of other keys. Nothing was changed."),
    ("429", "Busy", "A limit is reached. Retry later."),
    ("500", "Internal", "Data is corrupt, or the agent has failed."),
    ("503", "Unavailable", "There is no quorum, or this agent cannot serve now."),
    ("504", "Unknown", "The write may or may not have been applied. Repeat it with the same Idempotency-Key."),
    ("507", "NoSpace", "The disks are nearly full. Nothing was changed."),
];
/// The statuses that only writes have.
const OF_WRITES: [&str; 3] = ["413", "422", "504"];

#[derive(OpenApi)]
#[openapi(
    info(title = "Quorate", version = "1", description = "A replicated log with consumers, keys and locks."),
    components(schemas(ProblemObject, ProblemCode)),
    security(("token" = []))
)]
struct Head;

/// Returns the document as JSON.
fn generate() -> String {
    let mut document = Head::openapi();
    routes::all().operations.into_iter().for_each(|(.., operation)| document.merge(operation));
    let components = document.components.get_or_insert_default();
    components.add_security_scheme("token", SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)));
    components.responses.extend(PROBLEMS.map(|(_, name, meaning)| (name.into(), problem(meaning).into())));
    for item in document.paths.paths.values_mut() {
        item.get.iter_mut().for_each(|operation| complete(operation, false));
        [&mut item.post, &mut item.put, &mut item.delete].into_iter().flatten().for_each(|it| complete(it, true));
    }
    document.to_pretty_json().unwrap() + "\n"
}

fn problem(meaning: &str) -> Response {
    let content = Content::new(Some(Ref::from_schema_name("Problem")));
    ResponseBuilder::new().description(meaning).content(PROBLEM_JSON, content).build()
}

/// Adds the common parameters and responses.
fn complete(operation: &mut Operation, is_write: bool) {
    operation.parameters.get_or_insert_default().extend(CommonParams::into_params(|| None).into_iter().map(Into::into));
    for (status, name, _) in PROBLEMS.into_iter().filter(|(status, ..)| is_write || !OF_WRITES.contains(status)) {
        operation.responses.responses.entry(status.into()).or_insert(RefOr::Ref(Ref::from_response_name(name)));
    }
}

#[test]
fn committed_document_is_current() {
    let generated = generate();
    if std::env::var("QUORATE_GOLDEN").as_deref() == Ok("write") {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/gateway/openapi/openapi.json");
        return std::fs::write(path, generated).unwrap();
    }
    assert!(generated == super::DOCUMENT, "run `QUORATE_GOLDEN=write cargo test --workspace --lib openapi`");
}

#[test]
fn routes_are_served_where_they_are_described() {
    for (method, path, description) in routes::all().operations {
        let described = serde_json::to_value(description).unwrap();
        assert!(described["paths"][path][method].is_object(), "{method} {path} has {}", described["paths"]);
    }
}

#[test]
fn only_routes_with_a_described_body_take_one() {
    use axum::http::Method;
    assert!(super::takes_body(&Method::PUT, "/v1/kv") && super::takes_body(&Method::POST, "/v1/records/batch"));
    assert!(!super::takes_body(&Method::DELETE, "/v1/kv") && !super::takes_body(&Method::POST, "/v1/locks/acquire"));
}
