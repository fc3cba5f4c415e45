//! The table of writes.

/// One command or HTTP request that changes something.
#[derive(Clone, Copy)]
pub(crate) struct Row {
    /// The arguments of a command, or a method and a path. `{follower}` is a voter that does not lead, `{file}` has the
    /// row's input, and `{granted}` stands for the parameters that the setup has returned.
    pub(crate) call: &'static str,
    /// A text that occurs in the request on which the fault is aimed, and in no earlier one.
    pub(crate) write: &'static str,
    /// The entry of the [state](crate::outcomes::state) that the row changes. Without one, the agent's acknowledgement counts as
    /// the change.
    pub(crate) changes: Option<&'static str>,
    /// Calls that prepare the row.
    pub(crate) setup: &'static [&'static str],
    /// Standard input, or the body.
    pub(crate) input: &'static str,
}

const fn row(call: &'static str, write: &'static str, changes: &'static str) -> Row {
    Row { call, write, changes: Some(changes), setup: &[], input: "" }
}

const fn acknowledged(call: &'static str, write: &'static str) -> Row {
    Row { call, write, changes: None, setup: &[], input: "" }
}

impl Row {
    const fn after(self, setup: &'static [&'static str]) -> Self {
        Self { setup, ..self }
    }

    const fn with_input(self, input: &'static str) -> Self {
        Self { input, ..self }
    }
}

/// Returns the path of an HTTP call, or `None` for a command.
pub(crate) fn route(call: &str) -> Option<(&str, &str)> {
    call.split_once(' ').filter(|(_, path)| path.starts_with("/v1/"))
}

const APPEND: &str = "Append {";
const KEYS: &str = "action: Write";
const MACHINE: &str = "is_query: false";
const SERVICE: &str = "ChangeServices";

/// The rows of one wave run at once. The leader proposes one trim, one change of members and one change of access at a
/// time, so such rows are spread over the waves. Topics come late, because their replicas would delay departures.
#[rustfmt::skip]
pub(crate) const WAVES: [&[Row]; 6] = [
    &[
        row("append one --stream append", APPEND, "stream append"),
        row("append - --stream lines", APPEND, "stream lines").with_input("one\n"),
        row("append - --stream resumed --id resumed", APPEND, "stream resumed").with_input("one\n"),
        row("import {file}", APPEND, "stream imported").with_input("{\"stream\":\"imported\",\"value\":1}\n"),
        acknowledged("event durable --durable", APPEND),
        acknowledged("event sent", "Event {"),
        acknowledged("facts set set 1", "change: Some"),
        acknowledged("facts delete deleted", "change: Some").after(&["facts set deleted 1"]),
        acknowledged("tags --set zone=a", "Tags {"),
        acknowledged("service add added :8080 --ttl 1h", SERVICE),
        acknowledged("service remove removed", SERVICE).after(&["service add removed :8080 --ttl 1h"]),
        acknowledged("service maintenance maintained", SERVICE).after(&["service add maintained :8080 --ttl 1h"]),
        acknowledged("service renew renewed", SERVICE).after(&["service add renewed :8080 --ttl 1h"]),
        row("log trim --before 1 --yes", "Trim", "first offset"),
        row("log remember --ids 100h", "Remember", "deduplication window"),
        row("stream keep kept --records 5 --yes", "ask: Stream", "stream kept").after(&["append one --stream kept"]),
        row("leave", "Leave", "member n5"),
        row("forget n6", "Forget", "member n6"),
        row("remove n7", "Operate", "member n7"),
        row("token create api api --role read", "CreateToken", "credentials api"),
        row("grant added read --stream s", "Grant", "grants added"),
    ],
    &[
        row("kv put put 1", KEYS, "key put"),
        row("kv create created 1", KEYS, "key created"),
        row("kv delete deleted", KEYS, "key deleted").after(&["kv put deleted 1"]),
        row("kv txn", KEYS, "key txn").with_input(r#"{"then":[{"put":"txn","value":"1"}]}"#),
        row("kv import", KEYS, "key imported").with_input(r#"{"v":1,"key":"imported","value":"1"}"#),
        row("kv limit 100MiB", KEYS, "limit of keys"),
        row("lock held --ttl 1h --no-wait -- true", MACHINE, "lock held"),
        row("lock awaited --ttl 1h --wait-max 4s -- true", MACHINE, "lock awaited"),
        row("unlock unlocked --yes", MACHINE, "lock unlocked").after(&["POST /v1/locks/acquire?name=unlocked&ttl=1h"]),
        row("consume new -o 10 -n 1 --until-end", "begin: Some", "consumer new"),
        row("consumer seek sought 15 --yes", "Seek", "consumer sought").after(&["consume sought -o 10 -n 1"]),
        row("consumer skip skipped --yes", "releases: true", "consumer skipped").after(&["consume skipped -o 10 -n 1"]),
        row("consumer drop dropped --yes", "Drop", "consumer dropped").after(&["consume dropped -o 10 -n 1"]),
        row("log keep --records 1000000 --yes", "ask: Keep", "policy"),
        row("log unpin removed --yes", MACHINE, "pin removed"),
        row("machine snapshot snapshot --timeout 8s", MACHINE, "machine snapshot"),
        row("machine accept accepted --yes --timeout 8s", MACHINE, "machine accepted"),
        row("machine drop dropped --yes", MACHINE, "machine dropped"),
        row("drain n4", "Operate", "drain n4"),
        row("token create client client --role read", "CreateToken", "credentials client"),
        row("grant removed read --stream s --remove", "RemoveGrant", "grants removed")
            .after(&["grant removed read --stream s"]),
        // Joining has a protocol of its own, so `trial.rs` injects its faults.
        row("login", "", "credentials joined"),
    ],
    &[
        row("POST /v1/records?stream=http", APPEND, "stream http").with_input("1"),
        row("POST /v1/records/batch?stream=batch", APPEND, "stream batch").with_input("{\"value\":1}\n"),
        acknowledged("POST /v1/events?name=http", "Event {"),
        acknowledged("POST /v1/producers/open?name=http", "opening:"),
        row("PUT /v1/kv?key=http-put", KEYS, "key http-put").with_input("1"),
        row("DELETE /v1/kv?key=http-deleted", KEYS, "key http-deleted").after(&["kv put http-deleted 1"]),
        row("POST /v1/kv/txn", KEYS, "key http-txn").with_input(r#"{"then":[{"put":"http-txn","value":"1"}]}"#),
        row("POST /v1/locks/acquire?name=acquired&ttl=1h", MACHINE, "lock acquired"),
        acknowledged("POST /v1/locks/renew?name=renewed&{granted}", MACHINE)
            .after(&["POST /v1/locks/acquire?name=renewed&ttl=1h"]),
        row("POST /v1/locks/release?name=released&{granted}", MACHINE, "lock released")
            .after(&["POST /v1/locks/acquire?name=released&ttl=1h"]),
        row("POST /v1/consumers/open?name=opened&offset=10", "begin: Some", "consumer opened"),
        row("POST /v1/consumers/poll?name=polled&{granted}", "Commit", "consumer polled")
            .after(&["POST /v1/consumers/open?name=polled&offset=10", "POST /v1/consumers/poll?name=polled&{granted}"]),
        row("POST /v1/consumers/renew?name=renewed&{granted}", "Commit", "consumer renewed")
            .after(&["POST /v1/consumers/open?name=renewed&offset=10", "POST /v1/consumers/poll?name=renewed&{granted}"]),
        row("DELETE /v1/kv?prefix=http-prefix", KEYS, "key http-prefix").after(&["kv put http-prefix 1"]),
        row("POST /v1/consumers/close?name=closed&{granted}", "Commit", "consumer closed")
            .after(&["POST /v1/consumers/open?name=closed&offset=10", "POST /v1/consumers/poll?name=closed&{granted}"]),
        row("POST /v1/consumers/seek?name=http-sought&offset=15", "Seek", "consumer http-sought")
            .after(&["consume http-sought -o 10 -n 1"]),
        row("POST /v1/consumers/drop?name=http-dropped", "Drop", "consumer http-dropped")
            .after(&["consume http-dropped -o 10 -n 1"]),
        // This trim stops at a pin.
        row("log trim --before end --yes", "Trim", "first offset"),
        row("demote n4", "Operate", "role n4"),
        row("autopilot config --set upgrade=off", "Autopilot", "settings"),
        row("revoke revoked --yes", "Revoke", "credentials revoked").after(&["token create api revoked --role read"]),
        row("token create agent", "CreateToken", "credentials "),
    ],
    &[
        row("topic create created --shards 1", "Create {", "topic created"),
        row("topic delete deleted --yes", "Delete {", "topic deleted").after(&["topic create deleted --shards 1"]),
        row("log keep --topic sharded --records 9 --yes", "ask: Keep", "policies of shards")
            .after(&["topic create sharded --shards 2"]),
        row("promote n2", "Operate", "role n2"),
        row("access share 40%", "SetShare", "share"),
    ],
    // A transfer would interrupt other rows. Its state cannot be compared, because the faults change the leader too.
    &[acknowledged("transfer {follower}", "Transfer")],
    // After a rotation, the proxies no longer accept the clients.
    &[row("ca rotate --yes", "Rotate", "authority")],
];

/// The commands that change nothing in a running cluster.
#[rustfmt::skip]
pub(crate) const READS: &[&str] = &[
    "access list", "token list", "autopilot explain", "autopilot state", "ca show", "consumer list", "consumer show", "doctor", "export",
    "facts get", "kv export", "kv get", "kv list", "kv watch", "locks", "log pins", "machine list", "machine show",
    "members", "monitor", "query", "reachability", "rtt", "services", "status", "stream list", "tail", "top", "topic list",
    "topic show", "watch",
    // These work on files.
    "certs init", "certs inspect", "certs issue agent", "certs issue api", "certs issue client", "certs renew",
    "certs verify", "explain", "generate alerts", "generate completions", "generate grafana", "generate man",
    "generate openapi", "log dump", "recover", "restore", "verify",
];

/// The commands whose exit code does not describe one write.
pub(crate) const PROGRAMS: &[&str] = &[
    "agent",
    // It writes only a hold, which expires.
    "backup",
    "bench",
    // The HTTP rows run through it.
    "console",
    "demo",
    "torture",
    // A view commits its position in its own database, and resumes from there.
    "view postgres",
    "view sqlite",
];
