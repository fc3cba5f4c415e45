//! The table of commands and HTTP routes.

use crate::outcomes::row::Log::{Shard, Topic};
use crate::outcomes::row::Stage::{AfterReads, Departures, NewTopics, Rotation, Transfers};
use crate::outcomes::row::{Row, acknowledged, follows, row, shows};

const ADMIN: &str = "it needs the role admin, which no team's member has";
const CLUSTER: &str = "it concerns the agents, their events or their settings";
const GRANT: &str = "it needs a grant, which `http::access` and `services::consul` test";
const ALL_DATA: &str = "it concerns the data of all teams";

const CLUSTER_TOKEN: &str = "qs1_0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdefa8ae6e6e";

const APPEND: &str = "Append {";
const KEYS: &str = "action: Write";
const MACHINE: &str = "is_query: false";
const SERVICE: &str = "ChangeInstances";

/// The writes, which run against the faults and under the conditions.
///
/// The rows of one wave run at once. The leader proposes one trim, one change of members and one change of access at a
/// time, so such rows are spread over the waves. Topics come late, because their replicas would delay departures.
#[rustfmt::skip]
pub(crate) const WAVES: [&[Row]; 6] = [
    &[
        row("append one --stream ~append", APPEND, "stream append").also(Topic),
        row("append - --stream ~lines", APPEND, "stream lines").with_input("one\n").also(Topic),
        row("append - --stream ~resumed --id resumed", APPEND, "stream resumed").with_input("one\n").also(Shard),
        row("import {file}", APPEND, "stream imported").with_input("{\"stream\":\"~imported\",\"value\":1}\n")
            .also(Topic),
        acknowledged("event durable --durable", APPEND).no_team(ADMIN),
        acknowledged("event sent", "Event {").no_team(ADMIN),
        acknowledged("facts set set 1", "change: Some").no_team(CLUSTER),
        acknowledged("facts delete deleted", "change: Some").after(&["facts set deleted 1"]).no_team(CLUSTER),
        acknowledged("tags --set zone=a", "Tags {").no_team(ADMIN),
        acknowledged("service add added :8080 --ttl 1h", SERVICE).no_team(GRANT),
        acknowledged("service add-check added=ttl:1h --id checked", SERVICE)
            .after(&["service add checked --id checked --no-check"]).no_team(GRANT),
        acknowledged("service remove removed", SERVICE).after(&["service add removed :8080 --ttl 1h"]).no_team(GRANT),
        acknowledged("service maintenance maintained", SERVICE).after(&["service add maintained :8080 --ttl 1h"])
            .no_team(GRANT),
        acknowledged("service renew renewed", SERVICE).after(&["service add renewed :8080 --ttl 1h"]).no_team(GRANT),
        row("log trim --before 1 --yes", "Trim", "first offset").also(Shard).no_team(ADMIN).at(AfterReads),
        row("log remember --ids 100h", "Remember", "deduplication window").also(Shard).no_team(ADMIN),
        row("stream keep kept --records 5 --yes", "ask: Stream", "stream kept").after(&["append one --stream kept"])
            .also(Shard).no_team(ADMIN),
        acknowledged("rebuild n1 --yes", "Rebuild").no_team(ADMIN),
        row("leave", "Leave", "member n5").no_team(ADMIN).at(Departures),
        row("forget n6", "Forget", "member n6").no_team(ADMIN).at(Departures),
        row("remove n7", "Operate", "member n7").no_team(ADMIN).at(Departures),
        row("token create api api --role read", "CreateToken", "credentials api").no_team(ADMIN),
        row("grant added read --stream s", "Grant", "grants added").no_team(ADMIN),
    ],
    &[
        row("kafka config --set partitions=2", "Configure", "kafka settings").no_team(ADMIN),
        row("token add --token-file {file}", "AddClusterToken", "credentials ").with_input(CLUSTER_TOKEN).no_team(ADMIN),
        row("kv put ~put 1", KEYS, "key put").also(Shard),
        row("kv create ~created 1", KEYS, "key created").also(Shard),
        row("kv delete ~deleted", KEYS, "key deleted").after(&["kv put ~deleted 1"]).also(Shard),
        row("kv txn", KEYS, "key txn").with_input(r#"{"then":[{"put":"~txn","value":"1"}]}"#).also(Shard),
        row("kv import", KEYS, "key imported").with_input(r#"{"v":1,"key":"~imported","value":"1"}"#).also(Shard),
        row("kv limit 100MiB", KEYS, "limit of keys").also(Shard).no_team(ADMIN),
        row("lock ~held --ttl 1h --no-wait -- true", MACHINE, "lock held").also(Shard),
        row("lock ~awaited --ttl 1h --wait-max {wait} -- true", MACHINE, "lock awaited").also(Shard),
        row("unlock ~unlocked --yes", MACHINE, "lock unlocked").after(&["POST /v1/locks/acquire?name=~unlocked&ttl=1h"])
            .no_team(ADMIN),
        row("consume ~new -o 10 -n 1 --until-end --stream ~default", "begin: Some", "consumer new").also(Shard),
        row("consumer seek ~sought 15 --yes", "Seek", "consumer sought")
            .after(&["consume ~sought -o 10 -n 1 --stream ~default"]).also(Shard),
        row("consumer skip ~skipped --yes", "releases: true", "consumer skipped")
            .after(&["consume ~skipped -o 10 -n 1 --stream ~default"]).also(Shard),
        row("consumer drop ~dropped --yes", "Drop", "consumer dropped")
            .after(&["consume ~dropped -o 10 -n 1 --stream ~default"]).also(Shard),
        row("log keep --records 1000000 --yes", "ask: Keep", "policy").no_team(ADMIN),
        row("log unpin ~removed --yes", MACHINE, "pin removed").also(Shard),
        row("machine snapshot ~snapshot --timeout {wait}", MACHINE, "machine snapshot").also(Shard),
        row("machine accept ~accepted --yes --timeout {wait}", MACHINE, "machine accepted").also(Shard),
        row("machine drop ~dropped --yes", MACHINE, "machine dropped").also(Shard),
        row("drain n4", "Operate", "drain n4").no_team(ADMIN),
        row("token create client client --role read", "CreateToken", "credentials client").no_team(ADMIN),
        row("grant removed read --stream s --remove", "RemoveGrant", "grants removed")
            .after(&["grant removed read --stream s"]).no_team(ADMIN),
        // Joining has a protocol of its own, so `trial.rs` injects its faults.
        row("login", "", "credentials joined"),
    ],
    &[
        row("POST /v1/records?stream=~http", APPEND, "stream http").with_input("1").also(Topic),
        row("POST /v1/records/batch?stream=~batch", APPEND, "stream batch").with_input("{\"value\":1}\n").also(Topic),
        acknowledged("POST /v1/events?name=http", "Event {").no_team(ADMIN),
        acknowledged("POST /v1/producers/open?name=http", "opening:").also(Shard),
        row("PUT /v1/kv?key=~http-put", KEYS, "key http-put").with_input("1"),
        row("DELETE /v1/kv?key=~http-deleted", KEYS, "key http-deleted").after(&["kv put ~http-deleted 1"]),
        row("POST /v1/kv/txn", KEYS, "key http-txn").with_input(r#"{"then":[{"put":"~http-txn","value":"1"}]}"#),
        row("POST /v1/locks/acquire?name=~acquired&ttl=1h", MACHINE, "lock acquired"),
        acknowledged("POST /v1/locks/renew?name=~renewed&{granted}", MACHINE)
            .after(&["POST /v1/locks/acquire?name=~renewed&ttl=1h"]),
        row("POST /v1/locks/release?name=~released&{granted}", MACHINE, "lock released")
            .after(&["POST /v1/locks/acquire?name=~released&ttl=1h"]),
        row("POST /v1/consumers/open?name=~opened&offset=10&stream=~default&lease=2m", "begin: Some", "consumer opened")
            .also(Shard),
        row("POST /v1/consumers/poll?name=~polled&{granted}", "Commit", "consumer polled")
            .after(&["POST /v1/consumers/open?name=~polled&offset=10&stream=~default&lease=2m",
                "POST /v1/consumers/poll?name=~polled&{granted}"])
            .also(Shard),
        row("POST /v1/consumers/renew?name=~renewed&{granted}", "Commit", "consumer renewed")
            .after(&["POST /v1/consumers/open?name=~renewed&offset=10&stream=~default&lease=2m",
                "POST /v1/consumers/poll?name=~renewed&{granted}"])
            .also(Shard),
        row("DELETE /v1/kv?prefix=~http-prefix", KEYS, "key http-prefix").after(&["kv put ~http-prefix 1"]),
        row("POST /v1/consumers/close?name=~closed&{granted}", "Commit", "consumer closed")
            .after(&["POST /v1/consumers/open?name=~closed&offset=10&stream=~default&lease=2m",
                "POST /v1/consumers/poll?name=~closed&{granted}"])
            .also(Shard),
        row("POST /v1/consumers/seek?name=~http-sought&offset=15", "Seek", "consumer http-sought")
            .after(&["consume ~http-sought -o 10 -n 1 --stream ~default"]).also(Shard),
        row("POST /v1/consumers/drop?name=~http-dropped", "Drop", "consumer http-dropped")
            .after(&["consume ~http-dropped -o 10 -n 1 --stream ~default"]).also(Shard),
        // This trim stops at a pin.
        row("log trim --before end --yes", "Trim", "first offset")
            .no_team(ADMIN).at(Departures).or_exit(5).showing("the trim stopped"),
        row("demote n4", "Operate", "role n4").no_team(ADMIN).at(AfterReads),
        row("autopilot config --set upgrade=off", "Autopilot", "settings").no_team(ADMIN),
        row("revoke revoked --yes", "Revoke", "credentials revoked").after(&["token create api revoked --role read"])
            .no_team(ADMIN),
        row("token create agent", "CreateToken", "credentials ").no_team(ADMIN),
    ],
    &[
        row("topic create created --shards 1", "Create {", "topic created").no_team(ADMIN).at(NewTopics),
        row("POST /v1/topics/create?name=http&shards=1", "Create {", "topic http").no_team(ADMIN).at(NewTopics),
        acknowledged("topic compact table", MACHINE).after(&["topic create table --shards 1 --compact"]).no_team(ADMIN),
        acknowledged("POST /v1/topics/compact?name=table", MACHINE).after(&["topic create table --shards 1 --compact"])
            .no_team(ADMIN),
        acknowledged("topic alter lags --max-lag 1d", "Alter {").after(&["topic create lags --shards 1 --compact"])
            .no_team(ADMIN),
        acknowledged("POST /v1/topics/alter?name=times&tombstone_retention=2d", "Alter {")
            .after(&["topic create times --shards 1 --compact"]).no_team(ADMIN),
        row("topic delete deleted --yes", "Delete {", "topic deleted").after(&["topic create deleted --shards 1"])
            .no_team(ADMIN).at(AfterReads),
        row("log keep --topic sharded --records 9 --yes", "ask: Keep", "policies of shards")
            .after(&["topic create sharded --shards 2"]).no_team(ADMIN),
        row("promote n2", "Operate", "role n2").no_team(ADMIN),
        row("ca names --add api.example", "DnsNames", "names").no_team(ADMIN),
        // It drops the consumers of all earlier rows too. Other rows of this wave and stage delete topics.
        row("consumer drop --idle 1ms --shard 0 --yes", MACHINE, "consumer abandoned")
            .after(&["consume ~abandoned -o 10 -n 1 --stream ~default"]).showing("~abandoned").at(AfterReads),
        row("access share 40%", "SetShare", "share").no_team(ADMIN),
    ],
    // A transfer would interrupt other rows. Its state cannot be compared, because the faults change the leader too.
    &[acknowledged("transfer {follower}", "Transfer").no_team(ADMIN).at(Transfers)],
    // After a rotation, the proxies no longer accept the clients.
    &[row("ca rotate --yes", "Rotate", "authority").no_team(ADMIN).at(Rotation)],
];

/// The calls that change nothing. They run only under the conditions.
#[rustfmt::skip]
const READS: &[Row] = &[
    shows("access list", "admin").no_team(ADMIN),
    shows("token list", "caller").no_team(ADMIN),
    shows("autopilot explain n3", "n3").no_team(CLUSTER),
    shows("autopilot state", "n3").no_team(CLUSTER),
    shows("ca show", "generation"),
    shows("consumer list", "~seed").also(Topic),
    shows("consumer show ~seed", "~seed").also(Topic),
    // The other rows cause findings, such as a shard that has no leader yet.
    shows("doctor", "findings").or_exit(9).no_team(CLUSTER),
    shows("status", "voters").or_exit(9).also(Shard),
    shows("export -", "seed").also(Topic),
    shows("facts get read", "seed").after(&["facts set read seed"]).no_team(CLUSTER),
    shows("kv export", "~seed").also(Shard),
    shows("kv get ~seed", "~seed").also(Shard),
    shows("kv list", "~seed").also(Shard),
    shows("kv watch ~seed --initial -n 1", "~seed").also(Shard),
    shows("locks", "~listed").after(&["POST /v1/locks/acquire?name=~listed&ttl=1h"]),
    shows("log keep", "first").also(Topic).no_team(ALL_DATA),
    shows("log pins", "~kept").also(Topic),
    shows("machine list", "~snapshot").also(Shard),
    shows("machine show ~snapshot", "~snapshot").also(Shard),
    shows("members", "n3"),
    follows("monitor", "tick").no_team(ADMIN),
    shows("query unhandled", "n3").no_team(ADMIN),
    shows("reachability", "n3").or_exit(9).no_team(ADMIN),
    shows("rtt n1 n3", "rtt_ms").no_team(ADMIN),
    shows("services --all", "seed"),
    shows("stream list", "~default").also(Topic),
    shows("tail -o start", "seed").also(Topic),
    shows("tail -o -1 --stream ~default --read linear", "seed").also(Shard),
    follows("tail -o start --stream ~default -f", "seed").also(Topic),
    shows("topic list", "events"),
    shows("topic show events", "events"),
    follows("watch", "tick").no_team(CLUSTER),
    shows("GET /v1/consumers", "~seed").also(Topic),
    shows("GET /v1/doctor", "findings").no_team(CLUSTER),
    follows("GET /v1/events", "tick").no_team(CLUSTER),
    shows("GET /v1/kv?key=~seed", "seed"),
    shows("GET /v1/kv/list", "~seed"),
    follows("GET /v1/kv/watch?prefix=~seed&initial=true", "~seed"),
    shows("GET /v1/locks", "~http-listed").after(&["POST /v1/locks/acquire?name=~http-listed&ttl=1h"]),
    shows("GET /v1/members", "n3"),
    shows("GET /v1/records?offset=start", "seed").also(Topic),
    shows("GET /v1/records?stream=~default&read=linear", "seed").also(Topic),
    follows("GET /v1/records/follow?stream=~default&offset=start", "seed").also(Topic),
    shows("GET /v1/services?all=true", "seed"),
    follows("GET /v1/services/follow", "seed"),
    shows("GET /v1/status", "voters").also(Shard),
    shows("GET /v1/streams", "~default").also(Topic),
    shows("GET /v1/topics?name=events", "events"),
];

/// The calls whose exit code does not describe one write to the main log. They run only under the conditions.
#[rustfmt::skip]
const PROGRAMS: &[Row] = &[
    // It writes only a hold, which expires.
    shows("backup {new}", "sha256").also(Shard).no_team(ADMIN),
    shows("bench --duration 10s --warm-up 0s --floor 0s --rate 5", "runs")
        .no_team("it writes the stream `bench`"),
    // Against the faults, the HTTP rows run through it.
    follows("console --port 0", "url"),
    shows("consume ~group --topic events --stream ~default -o start -n 1", "seed"),
    // These change one agent, so they cannot run through the console.
    shows("POST /v1/services", "posted").with_input(r#"{"name":"posted","checks":[]}"#).no_team(GRANT),
    shows("POST /v1/services/checks?id=c", "second").with_input(r#"{"id":"second","ttl":"1h"}"#)
        .after(&["service add c --id c --no-check"]).no_team(GRANT),
    shows("POST /v1/services/renew?name=r", "healthy").after(&["service add r --ttl 1h"]).no_team(GRANT),
    shows("POST /v1/services/maintenance?name=m", "failing").after(&["service add m --no-check"]).no_team(GRANT),
    shows("DELETE /v1/services?name=d", "services").after(&["service add d --no-check"]).no_team(GRANT),
    shows("transfer --shard 1", "").no_team(ADMIN).at(Transfers),
    // A view commits its position in its own database, and resumes from there.
    shows("view sqlite --url {new} --name copy --stream ~default --until-end", "").also(Topic),
];

/// The commands without a row, by reason.
#[rustfmt::skip]
pub(crate) const EXEMPT: &[(&str, &[&str])] = &[
    ("it needs no agent", &[
        "certs init", "certs inspect", "certs issue agent", "certs issue api", "certs issue client", "certs renew",
        "certs verify", "explain", "generate alerts", "generate completions", "generate grafana", "generate man",
        "token generate",
        "generate openapi", "log dump", "recover", "restore", "verify",
    ]),
    ("it acts on the process of one agent, and involves neither a leader nor a log", &["join", "reload"]),
    ("it starts a cluster of its own", &["demo", "torture"]),
    ("it is no client, and gets its certificate as `login` does", &["agent"]),
    ("it needs a terminal, and has no result: it goes on when a request fails", &["top"]),
    ("it needs a database server, and reads the log with the code of `view sqlite`", &["view postgres"]),
];

pub(crate) fn all() -> impl Iterator<Item = &'static Row> {
    WAVES.into_iter().chain([READS, PROGRAMS]).flatten()
}
