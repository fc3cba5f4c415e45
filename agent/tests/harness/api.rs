//! Test harness: a cluster whose agents serve the API, and a client for it.

use super::cluster::{WAIT_TIMEOUT, wait_until};
use super::own::OwnCluster;
use serde_json::Value;
use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use ureq::http::{HeaderMap, Request};

/// The flags that make an agent serve the API on a free port.
pub(crate) const API: [&str; 2] = ["--api", "127.0.0.1:0"];

/// Starts the agents `n1` to `nN` with their own authority and the API.
pub(crate) fn cluster_of(n: usize) -> OwnCluster {
    let mut cluster = OwnCluster::with(1, &API);
    (2..=n).for_each(|i| cluster.add(&format!("n{i}"), &API));
    let voters = (n.min(5) - 1) | 1;
    cluster.wait_group(voters, n.min(7) - voters);
    cluster
}

/// Returns the address of the API in the last run of the agent that has written `log`.
pub(crate) fn addr_in(log: &str) -> Option<SocketAddr> {
    let last_run = log.rsplit_once(") listens on ").map_or(log, |(_, rest)| rest);
    let rest = last_run.rsplit_once("the HTTP API is served at ")?.1.split_once("://")?.1;
    rest.split(|c: char| c.is_whitespace() || c == '"').next()?.parse().ok()
}

/// Creates a token with `quorate token create api NAME ARGS`, and waits until all running agents know it.
pub(crate) fn token(cluster: &OwnCluster, name: &str, args: &[&str]) -> String {
    let created = cluster.retry_on(&cluster.leader(), &[&["token", "create", "api", name], args].concat());
    let token = created["token"].as_str().unwrap().to_owned();
    for agent in cluster.running().iter().filter(|agent| addr_in(&cluster.log(agent)).is_some()) {
        let api = Api::at(cluster, agent, &token);
        wait_until("the agent knows the token", || (api.get("/v1/members").status != 401).then_some(()));
    }
    token
}

/// Percent-encodes a parameter.
pub(crate) fn encoded(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// A client of one agent's API, over plain HTTP.
#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) addr: SocketAddr,
    pub(crate) token: Option<String>,
    agent: ureq::Agent,
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
}

impl Api {
    pub(crate) fn new(addr: SocketAddr, token: Option<&str>) -> Self {
        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).max_redirects(0);
        let agent = config.timeout_global(Some(2 * WAIT_TIMEOUT)).build().into();
        Self { addr, token: token.map(str::to_owned), agent }
    }

    pub(crate) fn at(cluster: &OwnCluster, agent: &str, token: &str) -> Self {
        Self::new(wait_until("the agent serves the API", || addr_in(&cluster.log(agent))), Some(token))
    }

    fn start(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<ureq::http::Response<ureq::Body>, ureq::Error> {
        let request = Request::builder().method(method).uri(format!("http://{}{path}", self.addr));
        let request =
            self.token.iter().fold(request, |it, token| it.header("Authorization", format!("Bearer {token}")));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        match method {
            "POST" | "PUT" => self.agent.run(request.body(body).unwrap()),
            _ => self.agent.run(request.body(()).unwrap()),
        }
    }

    /// Sends a request. It fails only if the connection does.
    pub(crate) fn try_send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<Reply, ureq::Error> {
        Reply::read(self.start(method, path, headers, body)?)
    }

    #[track_caller]
    pub(crate) fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Reply {
        self.try_send(method, path, headers, body).unwrap()
    }

    #[track_caller]
    pub(crate) fn get(&self, path: &str) -> Reply {
        self.send("GET", path, &[], b"")
    }

    #[track_caller]
    pub(crate) fn post(&self, path: &str, body: impl AsRef<[u8]>) -> Reply {
        self.send("POST", path, &[], body.as_ref())
    }

    /// Opens a stream of events, or returns the reply that refuses it.
    #[track_caller]
    pub(crate) fn events(&self, path: &str, headers: &[(&str, &str)]) -> Result<Events, Box<Reply>> {
        let response = self.start("GET", path, headers, b"").unwrap();
        if response.status() != 200 {
            return Err(Box::new(Reply::read(response).unwrap()));
        }
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        Ok(Events(BufReader::new(response.into_body().into_reader())))
    }
}

impl Reply {
    fn read(response: ureq::http::Response<ureq::Body>) -> Result<Self, ureq::Error> {
        let (parts, content) = response.into_parts();
        let mut body = Vec::new();
        content.into_reader().read_to_end(&mut body)?;
        Ok(Self { status: parts.status.as_u16(), headers: parts.headers, body })
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("{} is not JSON: {}", self.status, self.text()))
    }

    /// Asserts the status 200, and returns the JSON.
    #[track_caller]
    pub(crate) fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.text());
        self.json()
    }

    /// Asserts that this is a problem with `status` and `code`, and returns it.
    #[track_caller]
    pub(crate) fn problem(&self, status: u16, code: &str) -> Value {
        let problem = self.json();
        assert_eq!((self.status, problem["code"].as_str()), (status, Some(code)), "{problem}");
        assert_eq!(self.header("content-type"), Some("application/problem+json"));
        assert!(problem["status"] == status && problem["hint"] != "", "{problem}");
        problem
    }
}

/// The events of one response, until it ends or its connection fails.
pub(crate) struct Events(BufReader<ureq::BodyReader<'static>>);

#[derive(Debug, Default)]
pub(crate) struct Event {
    pub(crate) name: Option<String>,
    pub(crate) id: Option<String>,
    pub(crate) retry: Option<String>,
    pub(crate) data: Value,
}

impl std::fmt::Debug for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Events")
    }
}

impl Iterator for Events {
    type Item = Event;

    fn next(&mut self) -> Option<Event> {
        let mut event = Event::default();
        loop {
            let mut line = String::new();
            self.0.read_line(&mut line).ok().filter(|_| line.ends_with('\n'))?;
            match line.trim_end_matches('\n').split_once(": ") {
                Some(("event", name)) => event.name = Some(name.into()),
                Some(("id", id)) => event.id = Some(id.into()),
                Some(("retry", millis)) => event.retry = Some(millis.into()),
                Some(("data", data)) => event.data = serde_json::from_str(data).unwrap(),
                None if line == "\n" && !event.data.is_null() => return Some(event),
                None if line == "\n" || line.starts_with(':') => {}
                _ => panic!("unexpected line {line:?}"),
            }
        }
    }
}
