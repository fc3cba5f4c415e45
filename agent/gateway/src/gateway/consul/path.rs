//! Handles the paths that Consul's router redirects: those with `//` or dot segments.
//!
//! A client that followed the redirect of a write would change other keys than it has named.

use super::reply::Error;
use axum::http::Method;
use axum::response::{IntoResponse, Redirect, Response};
use percent_encoding::percent_decode_str;

/// Returns the response to a request for `path`, which is below `/v1/`, unless its route can serve it.
pub(super) fn intercept(method: &Method, path: &str, query: Option<&str>) -> Option<Response> {
    if [Method::GET, Method::HEAD].contains(method) {
        // Clients that join a prefix and a key with a leading slash rely on this.
        let query = query.map(|query| format!("?{query}")).unwrap_or_default();
        let clean = Some(cleaned(path)).filter(|clean| clean != path)?;
        return Some(Redirect::permanent(&format!("/v1/{clean}{query}")).into_response());
    }
    if path == "kv" {
        return Some(Error::bad_request("Missing key name: the path must begin with /v1/kv/").into_response());
    }
    // The id of an instance or a check may contain encoded slashes.
    let path = if path.starts_with("kv/") { percent_decode_str(path).decode_utf8_lossy() } else { path.into() };
    let why = "Invalid path: it has // or a segment . or .., so nothing was changed; check for an empty variable or a leading slash";
    (cleaned(&path) != path).then(|| Error::bad_request(why).into_response())
}

/// Removes empty and dot segments, and keeps a final slash.
fn cleaned(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    segments.extend(path.ends_with('/').then_some(""));
    segments.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn odd_path_is_redirected_for_a_read_and_refused_for_a_write() {
        let send = |method, path| {
            let response = intercept(&method, path, Some("recurse"))?;
            Some((response.status().as_u16(), response.headers().get("location").cloned()))
        };
        for (path, clean) in
            [("kv/app//", "kv/app/"), ("kv///a", "kv/a"), ("kv/a/./b/..", "kv/a"), ("/kv/a", "kv/a"), ("../../x", "x")]
        {
            assert_eq!(send(Method::GET, path), Some((308, format!("/v1/{clean}?recurse").parse().ok())));
            assert_eq!(
                [Method::PUT, Method::DELETE].map(|it| send(it, path)),
                [const { Some((400, None)) }; 2],
                "{path}"
            );
        }
        for path in ["kv", "kv/a%2F%2Fb", "kv/a/%2e%2E/b"] {
            assert_eq!((send(Method::GET, path), send(Method::DELETE, path)), (None, Some((400, None))), "{path}");
        }
        for path in ["", "kv/", "kv/a/", "kv/.a/b../...", "agent/check/pass/http:%2F%2Fa"] {
            assert_eq!((send(Method::GET, path), send(Method::PUT, path)), (None, None), "{path}");
        }
    }
}
