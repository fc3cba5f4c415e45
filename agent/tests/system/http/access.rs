//! Sends every operation of the API as every kind of caller, and compares the verdicts with `docs/security.md`.

use crate::harness::api::{self, Api, Reply, cluster_of};
use crate::harness::cluster::wait_until;
use crate::harness::own::OwnCluster;
use quorate_certs::{ApiToken, Role};
use serde_json::json;
use std::collections::BTreeSet;

/// What an operation needs.
#[derive(Clone, Copy, Debug)]
enum Need {
    /// This role. A team needs nothing else.
    Role(Role),
    /// This role, and no team.
    NoTeam(Role),
    /// For a team, `read` on the name.
    Read,
    /// The role `append`, and for a team `write` on the name.
    Write,
    /// Like `Write`, but a name that the caller may not read is not found, as with the command.
    WriteListed,
    /// Nothing, but the name is left out unless the caller may read it.
    Listed,
    /// This role, or for a team the role `append` and a grant for the service.
    Service(Role),
}

/// What must exist before a request. It supplies `{fence}` and `{cursor}`.
#[derive(Clone, Copy, Debug)]
enum Given {
    Nothing,
    Record,
    Key,
    Lock,
    Consumer,
    OpenConsumer,
    /// An instance of the service `web`, whose id is the name.
    Service,
}

/// A request: its method and URL, its body, and the above. `{name}` is the stream, key, lock or consumer.
type Row = (&'static str, &'static str, Given, Need);

const SERVICE: &str = r#"{"name":"web","id":"{name}","ttl":"1h"}"#;

const ROWS: &[Row] = &[
    ("POST /v1/records?stream={name}", "value", Given::Nothing, Need::Write),
    ("POST /v1/records/batch", r#"{"stream":"{name}","value":1}"#, Given::Nothing, Need::Write),
    ("GET /v1/records?stream={name}", "", Given::Record, Need::Read),
    ("GET /v1/records?offset=start&limit=10000", "", Given::Record, Need::Listed),
    ("GET /v1/records/follow?stream={name}", "", Given::Record, Need::Read),
    ("POST /v1/producers/open?name={name}", "", Given::Nothing, Need::Role(Role::Append)),
    ("POST /v1/consumers/open?name={name}&stream={name}&offset=start", "", Given::Record, Need::Write),
    ("POST /v1/consumers/poll?name={name}&fence={fence}&cursor={cursor}", "", Given::OpenConsumer, Need::Write),
    ("POST /v1/consumers/renew?name={name}&fence={fence}&cursor={cursor}", "", Given::OpenConsumer, Need::Write),
    ("POST /v1/consumers/open?name={name}&stream={name}&offset=start&lease=1m", "", Given::Record, Need::Write),
    ("POST /v1/consumers/close?name={name}&fence={fence}&cursor={cursor}", "", Given::OpenConsumer, Need::Write),
    ("POST /v1/consumers/seek?name={name}&offset=end", "", Given::Consumer, Need::WriteListed),
    ("POST /v1/consumers/drop?name={name}", "", Given::Consumer, Need::WriteListed),
    ("GET /v1/consumers?limit=10000", "", Given::Consumer, Need::Listed),
    ("GET /v1/streams?limit=10000", "", Given::Record, Need::Listed),
    ("GET /v1/kv?key={name}", "", Given::Key, Need::Read),
    ("PUT /v1/kv?key={name}", "value", Given::Nothing, Need::Write),
    ("DELETE /v1/kv?key={name}", "", Given::Key, Need::Write),
    ("DELETE /v1/kv?prefix={name}", "", Given::Key, Need::Write),
    ("GET /v1/kv/watch?prefix={name}&initial=true", "", Given::Key, Need::Read),
    ("GET /v1/kv/list?prefix={name}", "", Given::Key, Need::Read),
    ("GET /v1/kv/list?limit=1000", "", Given::Key, Need::Listed),
    ("GET /v1/kv/watch?prefix={name}", "", Given::Key, Need::Read),
    ("POST /v1/kv/txn", r#"{"then":[{"get":"{name}"}]}"#, Given::Key, Need::Read),
    ("POST /v1/kv/txn", r#"{"then":[{"put":"{name}","value":"v"}]}"#, Given::Nothing, Need::Write),
    ("POST /v1/locks/acquire?name={name}&ttl=60s", "", Given::Nothing, Need::Write),
    ("POST /v1/locks/renew?name={name}&fence={fence}&ttl=60s", "", Given::Lock, Need::Write),
    ("POST /v1/locks/release?name={name}&fence={fence}", "", Given::Lock, Need::Write),
    ("GET /v1/locks?prefix={name}", "", Given::Lock, Need::Read),
    ("GET /v1/locks", "", Given::Lock, Need::Listed),
    ("GET /v1/members", "", Given::Nothing, Need::Role(Role::Read)),
    ("GET /v1/status", "", Given::Nothing, Need::Role(Role::Read)),
    ("GET /v1/services", "", Given::Nothing, Need::Role(Role::Read)),
    ("GET /v1/services/follow", "", Given::Nothing, Need::Role(Role::Read)),
    ("POST /v1/services", SERVICE, Given::Nothing, Need::Service(Role::Admin)),
    ("DELETE /v1/services?id={name}", "", Given::Service, Need::Service(Role::Admin)),
    ("POST /v1/services/checks?id={name}", r#"{"id":"{name}","ttl":"1h"}"#, Given::Service, Need::Service(Role::Admin)),
    ("POST /v1/services/maintenance?id={name}", "", Given::Service, Need::Service(Role::Admin)),
    ("POST /v1/services/renew?id={name}", "", Given::Service, Need::Service(Role::Append)),
    ("GET /v1/topics", "", Given::Nothing, Need::Role(Role::Read)),
    ("POST /v1/topics/create?name=table&shards=1&compact=true", "", Given::Nothing, Need::NoTeam(Role::Admin)),
    ("POST /v1/topics/compact?name=table", "", Given::Nothing, Need::NoTeam(Role::Admin)),
    ("POST /v1/topics/alter?name=table&min_lag=1m", "", Given::Nothing, Need::NoTeam(Role::Admin)),
    ("GET /v1/doctor", "", Given::Nothing, Need::NoTeam(Role::Read)),
    ("GET /v1/events", "", Given::Nothing, Need::NoTeam(Role::Read)),
    ("GET /v1/events?type=record:{name}", "", Given::Record, Need::NoTeam(Role::Read)),
    ("POST /v1/events?name=deploy", "v2", Given::Nothing, Need::NoTeam(Role::Admin)),
    ("POST /v1/events?name=deploy&durable=true", "v2", Given::Nothing, Need::NoTeam(Role::Admin)),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Right {
    None,
    Read,
    Write,
}

/// A caller, and the prefix of the names that it uses.
#[derive(Debug)]
struct Caller {
    label: &'static str,
    /// `None` if it has no valid token.
    role: Option<Role>,
    /// The right of its team to the names, or `None` if it has no team.
    right: Option<Right>,
    prefix: &'static str,
}

const fn caller(label: &'static str, role: Option<Role>, right: Option<Right>, prefix: &'static str) -> Caller {
    Caller { label, role, right, prefix }
}

const CALLERS: &[Caller] = &[
    caller("anonymous", None, None, "shared"),
    caller("malformed", None, None, "shared"),
    caller("unknown", None, None, "shared"),
    caller("revoked", None, None, "shared"),
    caller("reader", Some(Role::Read), None, "red"),
    caller("writer", Some(Role::Append), None, "red"),
    caller("boss", Some(Role::Admin), None, "red"),
    caller("red/owner", Some(Role::Append), Some(Right::Write), "red"),
    caller("red/stranger", Some(Role::Append), Some(Right::None), "shared"),
    caller("green/guest", Some(Role::Append), Some(Right::Read), "shared"),
    caller("blue/partner", Some(Role::Append), Some(Right::Write), "shared"),
    caller("blue/reader", Some(Role::Read), Some(Right::Write), "shared"),
];

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Unauthenticated,
    Forbidden,
    Served,
    /// The response is as if the name did not exist.
    Hidden,
    Other(String),
}

impl Caller {
    fn expects(&self, need: Need) -> Verdict {
        let Some(role) = self.role else { return Verdict::Unauthenticated };
        let has = |needed| self.right.is_none_or(|right| right >= needed);
        let is_allowed = match need {
            Need::Role(needed) => role >= needed,
            Need::NoTeam(needed) => role >= needed && self.right.is_none(),
            Need::Service(needed) if self.right.is_none() => role >= needed,
            Need::Service(_) => role >= Role::Append && self.label.starts_with("blue/"),
            Need::Read => has(Right::Read),
            Need::WriteListed if !has(Right::Read) => return Verdict::Hidden,
            Need::Write | Need::WriteListed => role >= Role::Append && has(Right::Write),
            Need::Listed => return if has(Right::Read) { Verdict::Served } else { Verdict::Hidden },
        };
        if is_allowed { Verdict::Served } else { Verdict::Forbidden }
    }

    fn token(&self, cluster: &OwnCluster) -> Option<String> {
        Some(match self.label {
            "anonymous" => return None,
            "malformed" => "secret".into(),
            "unknown" => ApiToken::generate().unwrap().reveal(),
            name => api::token(cluster, name, &["--role", &self.role.unwrap_or(Role::Admin).to_string()]),
        })
    }
}

/// Creates what a request needs, and returns the URL of that request.
fn prepare(owner: &Api, given: Given, name: &str, url: &str) -> String {
    let open_consumer = || {
        owner.post(&format!("/v1/records?stream={name}"), "value").ok();
        owner.post(&format!("/v1/consumers/open?name={name}&stream={name}&offset=start"), "").ok()
    };
    let fill = |url: &str, reply: &serde_json::Value| {
        let cursor = api::encoded(reply["cursor"].as_str().unwrap_or_default());
        url.replace("{name}", name).replace("{fence}", &reply["fence"].to_string()).replace("{cursor}", &cursor)
    };
    let reply = match given {
        Given::Nothing => json!({}),
        Given::Record => owner.post(&format!("/v1/records?stream={name}"), "value").ok(),
        Given::Key => owner.send("PUT", &format!("/v1/kv?key={name}"), &[], b"value").ok(),
        Given::Lock => owner.post(&format!("/v1/locks/acquire?name={name}&ttl=10m"), "").ok(),
        Given::Service => owner.post("/v1/services", SERVICE.replace("{name}", name)).ok(),
        Given::OpenConsumer => open_consumer(),
        Given::Consumer => owner
            .post(&fill("/v1/consumers/close?name={name}&fence={fence}&cursor={cursor}", &open_consumer()), "")
            .ok(),
    };
    fill(url, &reply)
}

fn verdict_of(reply: &Reply, listed_name: Option<&str>) -> Verdict {
    match reply.status {
        200 if listed_name.is_some_and(|name| !reply.text().contains(name)) => Verdict::Hidden,
        200 => Verdict::Served,
        401 if reply.json()["code"] == "not_authorised" => Verdict::Unauthenticated,
        403 if reply.json()["code"] == "not_authorised" => Verdict::Forbidden,
        404 if reply.text().contains("there is no consumer") => Verdict::Hidden,
        _ => Verdict::Other(reply.text()),
    }
}

#[test]
fn every_operation_gives_every_caller_the_documented_verdict() {
    let cluster = cluster_of(1);
    for (team, right) in [("green", "read"), ("blue", "write")] {
        for kind in ["--stream", "--key", "--consumer", "--lock"] {
            cluster.retry_on("n1", &["grant", team, right, kind, "shared/"]);
        }
    }
    for (team, prefix) in [("green", "other"), ("blue", "web")] {
        cluster.retry_on("n1", &["grant", team, "write", "--service", prefix]);
    }
    let admin = Api::at(&cluster, "n1", &api::token(&cluster, "setup", &["--role", "admin"]));
    let document = Api::new(admin.addr, None).get("/v1/openapi.json").ok();
    let paths = document["paths"].as_object().unwrap();
    let operations = paths.iter().flat_map(|(path, item)| {
        item.as_object().unwrap().keys().map(move |method| format!("{} {path}", method.to_uppercase()))
    });
    let covered = ROWS.iter().map(|(request, ..)| request.split('?').next().unwrap().to_owned());
    assert_eq!(operations.collect::<BTreeSet<_>>(), covered.collect(), "each operation needs a row");

    let mut mismatches = Vec::new();
    for (index, caller) in CALLERS.iter().enumerate() {
        let api = Api::new(admin.addr, caller.token(&cluster).as_deref());
        if caller.label == "revoked" {
            cluster.retry_on("n1", &["revoke", caller.label]);
            wait_until("the token is revoked", || (api.get("/v1/members").status == 401).then_some(()));
        }
        for (row, &(request, body, given, need)) in ROWS.iter().enumerate() {
            let name = format!("{}/c{index}r{row}x", caller.prefix);
            let (method, url) = request.split_once(' ').unwrap();
            let may_prepare = caller.expects(Need::Write) == Verdict::Served && !matches!(given, Given::Service);
            let owner = if may_prepare { &api } else { &admin };
            let url = prepare(owner, given, &name, url);
            // A request that is refused before its body is read ends its connection.
            let api = Api::new(api.addr, api.token.as_deref());
            let content = &paths[url.split('?').next().unwrap()][method.to_lowercase()]["responses"]["200"]["content"];
            let verdict = if content.get("text/event-stream").is_some() {
                api.events(&url, &[]).map_or_else(|reply| verdict_of(&reply, None), |_| Verdict::Served)
            } else {
                let reply = api.send(method, &url, &[], body.replace("{name}", &name).as_bytes());
                verdict_of(&reply, matches!(need, Need::Listed).then_some(&name))
            };
            if verdict != caller.expects(need) {
                mismatches.push(format!("{}: {request}: {verdict:?}, not {:?}", caller.label, caller.expects(need)));
            }
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    println!("figure: {} requests of {} callers have the documented verdict", ROWS.len(), CALLERS.len());
}

#[test]
fn status_tells_a_team_nothing_about_the_names_of_others() {
    let cluster = cluster_of(1);
    let member = Api::at(&cluster, "n1", &api::token(&cluster, "red/app", &["--role", "read"]));
    let admin = cluster.client("n1");
    cluster.retry_on("n1", &["append", "first"]);
    cluster.block_on(admin.pin("blue/secret", 0)).unwrap();
    assert!(cluster.retry_on("n1", &["status"]).to_string().contains("blue/secret"));
    assert!(!member.get("/v1/status").ok().to_string().contains("blue/secret"));
}

#[test]
fn agent_without_a_log_lists_and_reads_streams_for_admins_and_teams() {
    let cluster = cluster_of(8);
    let outside = wait_until("seven agents have the log", || {
        let members = cluster.members("n1").ok().filter(|members| members.len() == 8)?;
        let outside: Vec<_> = members.into_iter().filter(|member| member.raft == "none").collect();
        (outside.len() == 1).then(|| outside[0].name.clone())
    });
    for stream in ["blue/a", "blue/b", "red/a", "red/b"] {
        cluster.retry_on(&outside, &["append", "--stream", stream, "value"]);
    }
    for (name, role, first) in [("ops", "admin", "blue/a"), ("red/app", "read", "red/a")] {
        let api = Api::at(&cluster, &outside, &api::token(&cluster, name, &["--role", role]));
        assert_eq!(api.get("/v1/streams?limit=1").ok()["streams"][0]["name"], first);
        assert_eq!(api.get("/v1/streams").ok().to_string().contains("blue/"), role == "admin");
        assert_eq!(api.get("/v1/records?stream=red%2Fb").ok()["records"][0]["value"], "value");
    }
}
