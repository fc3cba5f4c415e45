//! Sends the request of an HTTP or HTTPS health check.

use super::tls;
use crate::config::checks::{Check, HealthCheck, parse_url};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::StatusCode;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONNECTION, HOST, LOCATION, USER_AGENT};
use hyper_util::rt::TokioIo;
use quorate_protocol::services::own_port;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use url::Url;

/// Maximum bytes of a response body that are read. The body is drained because servers log an error if the client
/// closes early.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Maximum number of response headers. hyper's default of 100 rejects pages that set many cookies.
const HEADERS_MAX: usize = 1024;

/// Why a response does not pass the check.
pub(super) enum Rejection {
    Failed(String),
    Warning(String),
    /// The check must be repeated as this one.
    Redirect(Box<HealthCheck>),
}

impl From<String> for Rejection {
    fn from(reason: String) -> Self {
        Self::Failed(reason)
    }
}

pub(super) struct Request<'a> {
    pub(super) check: &'a HealthCheck,
    pub(super) path: &'a str,
    pub(super) tls: Option<TlsConnector>,
}

impl Request<'_> {
    fn header(&self, name: &str) -> Option<&String> {
        self.check.definition.headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    /// Returns the host and the port of a Consul client's check, as its URL has them.
    fn consul_authority(&self) -> Option<&str> {
        let definition = Some(&self.check.definition).filter(|it| it.consul_rules)?;
        let (_, rest) = definition.http.as_deref()?.split_once("://")?;
        rest.split(['/', '?']).next().filter(|authority| !authority.is_empty() && !authority.starts_with(':'))
    }

    fn host(&self) -> String {
        if let Some(authority) = self.consul_authority() {
            return self.header(HOST.as_str()).map_or(authority, String::as_str).into();
        }
        let address = &self.check.address;
        let port = address.rsplit_once(':').map_or("", |(_, port)| port);
        match (self.header(HOST.as_str()), &self.check.definition.server_name) {
            (Some(host), _) => host.clone(),
            (None, Some(name)) if !name.contains(':') => format!("{name}:{port}"),
            _ if own_port(address).is_some() => format!("localhost:{port}"),
            _ => address.clone(),
        }
    }

    /// Returns the name that the server's certificate must have.
    fn server_name(&self) -> String {
        self.check.definition.server_name.clone().unwrap_or_else(|| {
            let host = self.consul_authority().map_or_else(|| self.host(), Into::into);
            let bracketed = host.strip_prefix('[').and_then(|rest| rest.split(']').next());
            bracketed.or(host.split(':').next()).unwrap_or_default().to_owned()
        })
    }

    fn evaluate(&self, status: StatusCode, location: Option<&str>) -> Result<(), Rejection> {
        let definition = &self.check.definition;
        // Omit the query string: it may contain a secret, and every client can read the failure reason.
        let reason =
            || format!("{} {} answers {status}", self.check.method(), self.path.split('?').next().unwrap_or("/"));
        match (status.as_u16(), location) {
            (301..=303 | 307 | 308, Some(location)) if definition.follow_redirects => {
                let next =
                    self.redirected(status, location).ok_or_else(|| format!("{} with a bad location", reason()))?;
                Err(Rejection::Redirect(Box::new(next)))
            }
            (200..300, _) => Ok(()),
            (300..400, _) if !definition.consul_rules => Ok(()),
            (429, _) if definition.consul_rules => Err(Rejection::Warning(reason())),
            _ => Err(Rejection::Failed(reason())),
        }
    }

    /// Returns the check that requests `location`. Another server gets no headers, because they may contain secrets.
    fn redirected(&self, status: StatusCode, location: &str) -> Option<HealthCheck> {
        let scheme = if matches!(self.check.check, Check::Https(_)) { "https" } else { "http" };
        let authority = self.consul_authority().map_or_else(|| self.host(), Into::into);
        let from = Url::parse(&format!("{scheme}://{authority}{}", self.path)).ok()?;
        let to = from.join(location).ok()?;
        let (address, check) = parse_url(to.as_str()).ok()?;
        let mut next = HealthCheck { check, ..self.check.clone() };
        if to.origin() != from.origin() {
            next.address = address;
            next.definition.http = Some(to.as_str().into());
            // Consul also trusts the other ports of a host. A secret that was sent over TLS is never sent without it.
            let is_downgrade = from.scheme() == "https" && to.scheme() == "http";
            if !next.definition.consul_rules || to.host() != from.host() || is_downgrade {
                next.definition.headers.clear();
                next.definition.server_name = None;
            }
        }
        if next.definition.consul_rules && Url::parse(location).is_ok() {
            next.definition.headers.retain(|name, _| !name.eq_ignore_ascii_case(HOST.as_str()));
        }
        if status < StatusCode::TEMPORARY_REDIRECT && next.method() != "HEAD" {
            next.definition.method = None;
            next.definition.body.clear();
        }
        Some(next)
    }

    fn build(&self) -> Result<hyper::Request<Full<Bytes>>, String> {
        let host = self.host();
        let mut request = hyper::Request::builder().method(self.check.method()).uri(self.path);
        for (name, value) in [(HOST, host.as_str()), (USER_AGENT, "quorate"), (ACCEPT, "*/*"), (CONNECTION, "close")] {
            if self.header(name.as_str()).is_none() {
                request = request.header(name, value);
            }
        }
        let request =
            self.check.definition.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        request
            .body(self.check.definition.body.clone().into())
            .map_err(|error| format!("cannot build the request ({error})"))
    }
}

/// Sends the request and evaluates the response status. Returns `None` if no response arrives by `deadline`.
pub(super) async fn get(stream: TcpStream, request: &Request<'_>, deadline: Instant) -> Option<Result<(), Rejection>> {
    let Some(connector) = &request.tls else { return exchange(stream, request, deadline).await };
    match timeout_at(deadline, tls::handshake(connector, request.server_name(), stream)).await.ok()? {
        Ok(stream) => exchange(stream, request, deadline).await,
        Err(reason) => Some(Err(reason.into())),
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &Request<'_>,
    deadline: Instant,
) -> Option<Result<(), Rejection>> {
    let mut verdict = None;
    let conversation = async {
        let no_answer = |error: hyper::Error| format!("no HTTP answer ({error})");
        let (mut sender, connection) =
            http1::Builder::new().max_headers(HEADERS_MAX).handshake(TokioIo::new(stream)).await.map_err(no_answer)?;
        let responded = async {
            let response = sender.send_request(request.build()?).await.map_err(no_answer)?;
            let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
            verdict = Some(request.evaluate(response.status(), location));
            let mut body = Limited::new(response.into_body(), BODY_BYTES_MAX);
            while let Some(Ok(_)) = body.frame().await {}
            Ok::<(), String>(())
        };
        // Drive the connection but ignore its result. Connection errors also surface through the request, and the
        // connection may finish before the response is read.
        let driven = async {
            let _ = connection.await;
            std::future::pending().await
        };
        tokio::select! {
            responded = responded => responded,
            never = driven => never,
        }
    };
    match timeout_at(deadline, conversation).await {
        Ok(Err(reason)) => Some(Err(reason.into())),
        _ => verdict,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::services::CheckDefinition;

    fn consul_check(url: &str, host: Option<&str>) -> HealthCheck {
        let mut definition = CheckDefinition::http(url).id("a").header("X-Secret", "1");
        definition.headers.extend(host.map(|host| ("Host".into(), host.into())));
        definition.consul_rules = true;
        definition.try_into().unwrap()
    }

    fn request(check: &HealthCheck) -> Request<'_> {
        Request { check, path: "/", tls: None }
    }

    #[test]
    fn check_of_a_consul_client_sends_the_host_of_its_url() {
        for (url, host) in
            [("http://a/", "a"), ("https://a?b", "a"), ("http://a:80/", "a:80"), ("http://[::1]:81", "[::1]:81")]
        {
            assert_eq!(request(&consul_check(url, None)).host(), host);
        }
        let check = consul_check("https://a:81/", Some("b"));
        assert_eq!((request(&check).host(), request(&check).server_name()), ("b".into(), "a".into()));
    }

    #[test]
    fn headers_of_a_consul_client_survive_a_redirect_only_on_the_same_host_and_never_lose_tls() {
        for (url, location, address, host, has_secret) in [
            ("http://a/", "/next", "a:80", "named", true),
            ("http://a/", "http://a:81/", "a:81", "a:81", true),
            ("http://a/", "https://a/", "a:443", "a", true),
            ("http://a/", "http://b/", "b:80", "b", false),
            ("http://a/", "//b/", "b:80", "b", false),
            ("https://a/", "http://a/", "a:80", "a", false),
        ] {
            let check = consul_check(url, Some("named"));
            let next = request(&check).redirected(StatusCode::FOUND, location).unwrap();
            let found = (next.address.as_str(), request(&next).host(), request(&next).header("x-secret").is_some());
            assert_eq!(found, (address, host.into(), has_secret), "{url} to {location}");
        }
    }
}
