//! Serves the files of the web console, which are compiled into the program.
//!
//! The files are public: they contain no data. The page reads everything from the routes under `/v1`, with the token
//! that the user gives it.

use axum::Router;
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY};
use axum::routing::{MethodRouter, get};
use bytes::Bytes;

/// Allows the console's own files and requests to its own origin, and nothing else. Without a Trusted Types policy, the
/// browser refuses to parse a string as markup, so text from the cluster cannot become an element.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// Its addresses are relative to `/console`, so that it works below the path prefix of a proxy.
const PAGE: &str = include_str!("assets/index.html");

/// Pairs each file name with the contents of that file in `assets/`.
macro_rules! assets {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_bytes!(concat!("assets/", $name)) as &[u8])),*]
    };
}

/// The files that the page loads, by their path below `/console/`.
const ASSETS: &[(&str, &[u8])] = assets![
    "api.js",
    "chart.js",
    "cluster.js",
    "console.css",
    "consumers.js",
    "detail.js",
    "doctor.js",
    "dom.js",
    "feed.js",
    "folders.js",
    "format.js",
    "icon.svg",
    "instance.js",
    "keys.js",
    "main.js",
    "member.js",
    "picture.js",
    "poll.js",
    "records.js",
    "screen.js",
    "search.js",
    "services.js",
    "status.js",
    "streams.js",
    "topics.js",
    "widgets.js",
];

/// Returns the routes of the page and its files.
pub(super) fn routes() -> Router {
    let router = Router::new()
        .route("/console", file("index.html", PAGE.into()))
        .route("/console/", file("index.html", PAGE.replace("\"console/", "\"").into()));
    ASSETS
        .iter()
        .fold(router, |router, &(name, bytes)| router.route(&format!("/console/{name}"), file(name, bytes.into())))
}

fn file(name: &str, bytes: Bytes) -> MethodRouter {
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    };
    get(move || async move {
        ([(CONTENT_TYPE, content_type), (CONTENT_SECURITY_POLICY, POLICY), (REFERRER_POLICY, "no-referrer")], bytes)
    })
}
