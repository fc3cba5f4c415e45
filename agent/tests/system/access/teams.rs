//! Tests what a team's member receives, and that the library and the commands work for it.
//!
//! The test of the whole authorization table is in `server/rpc/tests/`.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::own::OwnCluster;
use crate::harness::program::Program;
use crate::harness::team_member::{Member, RawStream, record};
use quorate::access::{Grant, Resource, Right};
use quorate::client::{Client, ClientError};
use quorate::kv::ChangeKind;
use quorate::state::{Context, StateMachine};
use quorate::topics::{ShardInfo, TopicOptions, TopicState};
use quorate_protocol::api::{Code, ReadLevel, RequestKind, Start, TailFrom};
use quorate_protocol::consumers::{CONSUMERS_PAGE_MAX, ConsumerRequest};
use quorate_protocol::wire::rpc::{Request, Response};
use serde::{Deserialize, Serialize};
use std::assert_matches;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

/// Occurs in all names and values that the team `red` may not read.
const FOREIGN: &str = "foreign";
const TTL: Duration = Duration::from_mins(10);

fn grant(cluster: &Cluster, grant: &Grant) {
    cluster.block_on(cluster.client("n1").grant(grant)).unwrap();
}

fn remove_grant(cluster: &Cluster, grant: &Grant) {
    cluster.block_on(cluster.client("n1").remove_grant(grant)).unwrap();
}

fn create_topic(cluster: &Cluster, name: &str) -> ShardInfo {
    let admin = cluster.client("n1");
    wait_until("the topic is created", || cluster.block_on(admin.create_topic(name, TopicOptions::new(1))).ok());
    wait_until("the topic is ready", || {
        let topics = cluster.block_on(admin.topics()).ok()?;
        Some(topics.into_iter().find(|topic| topic.name == name && topic.state == TopicState::Ready)?.shards.remove(0))
    })
}

#[track_caller]
fn assert_not_authorised<T: std::fmt::Debug>(result: Result<T, ClientError>) {
    assert_matches!(&result, Err(ClientError::Failed(failure)) if failure.code == Code::NotAuthorised);
    assert!(!format!("{result:?}").contains(FOREIGN), "{result:?}");
}

/// Writes one entry with records of two teams, and one with their keys.
fn write_mixed_entries(cluster: &Cluster, log: &Client) {
    let records = [
        record("foreign/a", FOREIGN),
        record("red/a", "own-1"),
        record("red-foreign/a", FOREIGN),
        record("red/b", "own-2"),
    ];
    cluster.block_on(log.append_once("mixed", &records)).unwrap();
    let kv = log.kv("default");
    // The read makes the log store the transaction's results, with the value, in a stream of their own.
    let txn = kv.txn().put("foreign/k", FOREIGN).put("red/k", "own-3").get("foreign/k");
    assert!(cluster.block_on(txn.commit()).unwrap().succeeded);
}

fn records_of(stream: Option<&str>, follow: bool) -> Request {
    let from = TailFrom { stream: stream.map(Into::into), follow, read: ReadLevel::Linear, ..TailFrom::default() };
    Request::Records(from, Box::default())
}

/// Checks the bytes that the agent sends, because the client library would hide records that were not requested.
fn assert_no_foreign_bytes<'a>(open: &dyn Fn() -> RawStream<'a>) {
    let all = ["own-1", "own-2", "own-3"];
    for (stream, expected) in [(None, &all[..]), (Some("red/a"), &all[..1]), (Some("$kv/default"), &all[2..])] {
        let text = wait_until("the tail is served", || {
            let mut tail = open();
            tail.send(&records_of(stream, false));
            let (text, failure) = tail.rest();
            assert!(!text.contains(FOREIGN), "{stream:?}: {text:?}");
            failure.is_none().then_some(text)
        });
        assert_eq!(all.into_iter().filter(|own| text.contains(own)).collect::<Vec<_>>(), expected, "{stream:?}");
    }
    let whole_entries = TailFrom { stream: Some("red/a".into()), ..TailFrom::default() };
    assert_eq!(open().refusal(&Request::Tail(whole_entries)), Some(Code::NotAuthorised));
}

/// Opens a following tail, and reads until it has delivered `value`.
fn follow<'a>(open: &dyn Fn() -> RawStream<'a>, stream: Option<&str>, value: &str) -> RawStream<'a> {
    wait_until("the tail delivers the granted record", || {
        let mut tail = open();
        tail.send(&records_of(stream, true));
        while !String::from_utf8_lossy(&tail.frame()?).contains(value) {}
        Some(tail)
    })
}

#[test]
fn tails_have_no_foreign_byte_and_end_with_their_grant_on_every_route() {
    // Seven agents hold the log, so the eighth reads it from another.
    let cluster = Cluster::of(8);
    let logless = cluster.members("n1").unwrap().into_iter().find(|member| member.raft == "none").unwrap().name;
    let shard = create_topic(&cluster, "orders");
    let holder = shard.leader.clone().unwrap();
    let relay = cluster.running().into_iter().find(|name| !shard.target.contains(name)).unwrap();
    let (main, red) = (cluster.client("n1"), Member::new(&cluster, "red/app"));
    let logs = [main.clone(), cluster.block_on(main.shard(shard.shard)).unwrap()];
    let watcher = red.client(&logless);
    let routes: [&dyn Fn() -> _; 4] =
        [&|| red.open("n1"), &|| red.open(&logless), &|| red.open_shard(&holder, &shard, false), &|| {
            red.open_shard(&relay, &shard, true)
        }];
    logs.iter().for_each(|log| write_mixed_entries(&cluster, log));
    routes.into_iter().for_each(assert_no_foreign_bytes);

    let streams = Grant::new("red", Right::Read, Resource::Stream, "shared/");
    let keys = Grant::new("red", Right::Read, Resource::Key, "shared/");
    grant(&cluster, &streams);
    grant(&cluster, &keys);
    for log in &logs {
        cluster.block_on(log.append_once("granted", &[record("shared/a", "granted-record")])).unwrap();
        cluster.block_on(log.kv("default").put("shared/k", "granted-key")).unwrap();
    }
    let mut ending = Vec::new();
    let mut continuing = Vec::new();
    for open in routes {
        ending.push(follow(open, Some("shared/a"), "granted-record"));
        // The agent has the grant now, so this tail does not pass over the record.
        ending.push(follow(open, None, "granted-record"));
        continuing.push(follow(open, Some("red/a"), "own-1"));
    }
    let kv = watcher.kv("default");
    let mut watch = wait_until("the watch delivers the granted key", || {
        let mut watch = cluster.block_on(kv.watch("shared/", Start::First)).unwrap();
        cluster.block_on(watch.next())?.is_ok().then_some(watch)
    });
    let mut command = cluster.command_via(&logless, &red.certs, &["tail", "-f", "--stream", "shared/a"]);
    let mut command = Program::start(command.stdout(Stdio::piped()).stderr(Stdio::null()));
    let mut printed = BufReader::new(command.stdout.take().unwrap()).lines();
    assert!(printed.any(|line| line.unwrap().contains("granted-record")));

    let started = Instant::now();
    remove_grant(&cluster, &streams);
    for mut tail in ending {
        assert_eq!(tail.rest().1.map(|failure| failure.code), Some(Code::NotAuthorised));
    }
    assert_eq!(command.wait().code(), Some(4));
    println!("figure: the tails ended {} ms after the removal of their grant began", started.elapsed().as_millis());
    cluster.block_on(main.kv("default").delete_prefix("sh")).unwrap();
    let change = cluster.block_on(watch.next()).unwrap().unwrap();
    assert_eq!((change.kind, &*change.key), (ChangeKind::DeletePrefix, "sh"), "a shorter prefix affects the watch");
    remove_grant(&cluster, &keys);
    assert_not_authorised(cluster.block_on(watch.next()).unwrap());

    for log in &logs {
        cluster.block_on(log.append_once("later", &[record("red/a", "later")])).unwrap();
    }
    for mut tail in continuing {
        while !String::from_utf8_lossy(&tail.frame().expect("the team's own stream is still readable"))
            .contains("later")
        {}
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Sum(i64);

impl StateMachine for Sum {
    type Command = i64;
    type Output = i64;
    type Event = i64;

    fn apply(&mut self, cx: &mut Context<i64>, amount: i64) -> i64 {
        self.0 += amount;
        cx.emit(self.0);
        self.0
    }
}

#[test]
fn library_and_commands_work_for_a_member_of_a_team() {
    let cluster = Cluster::of(1);
    // The longest name that a member can have.
    let long = Member::new(&cluster, &format!("{}/{}", "t".repeat(63), "n".repeat(63)));
    let (red, blue) = (Member::new(&cluster, "red/app"), Member::new(&cluster, "blue/app"));
    let (admin, client) = (cluster.client("n1"), red.client("n1"));
    write_mixed_entries(&cluster, &admin);
    for resource in [Resource::Stream, Resource::Key, Resource::Consumer, Resource::Lock] {
        grant(&cluster, &Grant::new("red", Right::Write, resource, "shared/"));
    }
    wait_until("the last grant has arrived", || cluster.block_on(client.kv("default").holder("shared/l")).ok());

    create_consumers(&cluster);
    cluster.block_on(async {
        ids_belong_to_team_and_name(&client, &blue.certs, &cluster).await;
        lists_are_complete_without_foreign_names(&admin, &client).await;
        consumers_need_a_readable_stream(&admin, &client).await;
        state_machine_runs(&admin, &client).await;
    });
    let own = format!("{}/a", "t".repeat(63));
    assert_eq!(long.run("n1", &["append", "--stream", &own, "--id", "i", "v"]).code, 0);
    long.run("n1", &["lock", &own, "--", "true"]).ok();
    commands_work(&cluster, &red);
    refusals_name_a_step_that_helps(&cluster, &red);
    views_of_others_belong_to_no_team(&cluster);
    consumers_end_with_their_grants(&cluster, &red, &client);
    revoked_consumer_closes_without_retrying(&cluster, &red, &client);
}

async fn ids_belong_to_team_and_name(red: &Client, blue_certs: &std::path::Path, cluster: &Cluster) {
    let blue = cluster.client_as("n1", quorate_certs::Identity::load(blue_certs).unwrap());
    let (of_red, of_blue) = ([record("red/ids", "v")], [record("blue/ids", "v")]);
    assert!(!red.append_once("id", &of_red).await.unwrap().deduped);
    assert!(!blue.append_once("id", &of_blue).await.unwrap().deduped, "both members are called app");
    assert!(red.append_once("id", &of_red).await.unwrap().deduped);
    let mut producer = red.producer("p").await.unwrap();
    blue.producer("p").await.unwrap();
    producer.append(&of_red).await.expect("the other team's producer has not fenced this one");
}

/// Creates two consumers that the team may read, with more than a page of others between them.
fn create_consumers(cluster: &Cluster) {
    let foreign = (0..=CONSUMERS_PAGE_MAX).map(|n| format!("s-{FOREIGN}/{n}"));
    let names: Vec<_> = foreign.chain(["red/l".into(), "shared/l".into()]).collect();
    let mut stream = Member::new(cluster, "no-team").open("n1");
    for name in names.clone() {
        let (stream_name, who) = (Some("red/l".into()), String::new());
        let (takes_over, holds_back) = (false, false);
        let ask = ConsumerRequest::Open {
            name,
            stream: stream_name,
            begin: Some(0),
            claim: 1,
            takes_over,
            holds_back,
            number: 0,
            who,
        };
        stream.send(&Request::Ask(RequestKind::Consume { ask, timeout_ms: 60_000 }));
    }
    for _ in names {
        assert_matches!(Response::decode(stream.frame().unwrap()), Ok((_, Response::Consumers(_))));
    }
}

/// Streams, consumers and pins have more foreign names than fit into one page.
async fn lists_are_complete_without_foreign_names(admin: &Client, red: &Client) {
    let foreign = |n: usize| format!("{}-{FOREIGN}/{n}", ["a", "s"][n % 2]);
    let own = ["red/l", "shared/l"];
    let records: Vec<_> = (0..2_100).map(foreign).chain(own.map(Into::into)).map(|name| record(&name, "v")).collect();
    admin.append(&records).await.unwrap();
    let streams = red.streams(&Default::default()).await.unwrap();
    let names: Vec<_> = streams.iter().map(|stream| stream.name.as_str()).collect();
    assert_eq!(names, ["red/a", "red/b", "red/ids", "red/l", "shared/l"]);

    let mut pins = tokio::task::JoinSet::new();
    for name in (0..500).map(|n| format!("{:x<128}", foreign(n))).chain(own.map(Into::into)) {
        let admin = admin.clone();
        pins.spawn(async move { admin.pin(&name, 0).await.unwrap() });
    }
    pins.join_all().await;
    for key in ["a-foreign", "red/l", "s-foreign", "shared/l"] {
        admin.kv("default").put(key, "v").await.unwrap();
    }
    let consumers = red.consumers().await.unwrap();
    assert_eq!(consumers.iter().map(|consumer| consumer.name.as_str()).collect::<Vec<_>>(), own);

    let kv = red.kv("default");
    let (mut keys, mut more) = (Vec::<String>::new(), true);
    while more {
        let list = keys.last().into_iter().fold(kv.list_builder("").limit(2), |list, last| list.after(last));
        let page = list.page().await.unwrap();
        assert!((1..=2).contains(&page.keys.len()), "{page:?}");
        more = page.more;
        keys.extend(page.keys.into_iter().map(|key| key.key));
    }
    assert_eq!(keys, ["red/k", "red/l", "shared/l"]);
    assert_not_authorised(kv.list("blue/").await);
    assert_not_authorised(kv.locks("blue/").await);
    assert_eq!(red.kv("other").list("").await.unwrap().keys, []);

    let mut held = Vec::new();
    for name in ["foreign/l", "red/l", "s-foreign", "shared/l"] {
        held.push(admin.lock(name, TTL).await.unwrap());
    }
    assert_eq!(kv.locks("").await.unwrap().iter().map(|lock| lock.name.as_str()).collect::<Vec<_>>(), own);
    assert_eq!(red.pins().await.unwrap().iter().map(|pin| pin.name.as_str()).collect::<Vec<_>>(), own);
}

async fn consumers_need_a_readable_stream(admin: &Client, red: &Client) {
    admin.consumer("red/spy").stream("foreign/a").begin(Start::First).open().await.unwrap().close().await.unwrap();
    assert_not_authorised(red.consumer("red/spy").open().await);
    assert_not_authorised(red.consumer("red/spy").stream("red/a").open().await);
    assert_not_authorised(red.drop_consumer("red/spy").await);
    admin.drop_consumer("red/spy").await.unwrap();
    assert_not_authorised(red.consumer("red/all").begin(Start::First).open().await);

    let mut consumer = red.consumer("red/copy").stream("red/a").begin(Start::First).open().await.unwrap();
    let (item, mut producer) = (consumer.next().await.unwrap(), red.producer("copy").await.unwrap());
    consumer.commit_with(&item, &mut producer, &[record("red/copies", "v")]).await.unwrap();
    consumer.close().await.unwrap();
    assert_eq!(red.consumer("red/copy").open().await.unwrap().position(), item.offset + 1);
}

async fn state_machine_runs(admin: &Client, red: &Client) {
    let _foreign = admin.machine::<Sum>(FOREIGN).await.unwrap();
    let sum = red.machine::<Sum>("red/sum").await.unwrap();
    sum.submit(&5).await.unwrap();
    sum.flush().await.unwrap();
    sum.snapshot().await.unwrap();
    let replica = red.machine::<Sum>("red/sum").read_only().await.unwrap();
    assert_eq!(replica.read(ReadLevel::Linear, |sum| sum.0).await.unwrap(), 5);
    assert_eq!(red.machines().await.unwrap().iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["red/sum"]);
}

fn commands_work(cluster: &Cluster, red: &Member<'_>) {
    create_topic(cluster, "orders");
    let (file, database) = (cluster.path("export.ndjson"), cluster.path("view.db"));
    let (file, database) = (file.to_str().unwrap(), database.to_str().unwrap());
    red.run_with_input("n1", &["append", "-", "--stream", "red/c", "--id", "lines"], "one\ntwo\n").ok();
    red.run("n1", &["append", "--topic", "orders", "--stream", "red/c", "--key", "k", "in-topic"]).ok();
    cluster.run_via("n1", &["append", "--stream", "foreign/a", FOREIGN]).ok();
    cluster.run_via("n1", &["append", "--topic", "orders", "--stream", "foreign/a", "--key", "k", FOREIGN]).ok();
    // Each command with a part of its output.
    let commands = [
        ("tail -o -2 --print %value,", "one,two,"),
        ("tail --topic orders -o -1", "in-topic"),
        ("export - -o -1", "two"),
        (&*format!("export {file} --stream red/c"), "2 records"),
        (&*format!("import {file}"), ""),
        ("consume red/reader --stream red/c -o start --until-end", "two"),
        ("consume red/group --topic orders --stream red/c -o start --until-end", "in-topic"),
        ("consumer list", "red/reader"),
        ("consumer list --topic orders", "red/group"),
        ("consumer seek red/reader start --yes", "red/reader"),
        ("stream list", "red/c"),
        ("stream keep red/c", "readers get"),
        ("kv put red/x value --id put", ""),
        ("kv get red/x", "value"),
        ("kv list", "red/x"),
        ("kv watch red/ -o -1 -n 1", "red/x"),
        ("kv export -", "red/x"),
        ("kv delete --prefix red/x --yes", ""),
        ("lock red/job -- echo held", "held"),
        ("machine list", "red/sum"),
        ("topic list", "orders"),
        ("members", "n1"),
        ("status", "n1"),
        (&*format!("view sqlite --url {database} --name v --stream red/c --until-end"), ""),
        ("consumer show red/view/v", "red/c"),
        ("consumer drop --idle 1ms", "red/group"),
    ]
    .map(|(command, expected)| (command.to_owned(), expected));
    for (command, expected) in commands {
        let output = red.run("n1", &command.split(' ').collect::<Vec<_>>());
        let (out, err) = (&output.out, &output.err);
        assert!(output.code == 0 && out.contains(expected), "{command}: {}\n{out}{err}", output.code);
        assert!(!out.contains(FOREIGN) && !err.contains(FOREIGN), "{command}:\n{out}{err}");
    }
    let rows =
        quorate::view::rusqlite::Connection::open(database)
            .unwrap()
            .query_row("SELECT count(*) FROM v", [], |row| row.get(0));
    assert_eq!(rows, Ok(4));
    let refusal = red.run("n1", &["append", "--stream", "blue/a", "v"]);
    assert!(refusal.one_error(4).contains("quorate grant red write --stream"), "{}", refusal.err);
    for command in [&["doctor"][..], &["facts"], &["kv", "watch", "blue/"], &["log", "keep"]] {
        assert_eq!(red.run("n1", command).code, 4, "{command:?}");
    }
}

fn refusals_name_a_step_that_helps(cluster: &Cluster, red: &Member<'_>) {
    for (command, code, expected) in [
        ("kv export --prefix blue/", 4, "quorate grant red read --key"),
        ("consume red/keys --stream $kv/default -o start", 4, "quorate kv watch red/"),
        ("stream keep red/c --records 1 --yes", 4, "without a team and with the role admin"),
        ("stream keep blue/a", 8, "or the team red may not read it"),
        ("consumer show blue/c", 8, "or the team red may not read it"),
        ("consumer show red/none", 8, "there is no consumer red/none;"),
        ("log unpin blue/p --yes", 8, "or the team red may not read it"),
    ] {
        let output = red.run("n1", &command.split(' ').collect::<Vec<_>>());
        assert!(output.one_error(code).contains(expected), "{command}: {}", output.err);
    }
    let output = cluster.run_via("n1", &["grant", "red", "read", "--stream", "$kv/"]);
    assert!(output.one_error(2).contains("grant a prefix of keys"), "{}", output.err);
}

/// The consumer and the pin of a view without a team are called `view/NAME`.
fn views_of_others_belong_to_no_team(cluster: &Cluster) {
    let pki = cluster.path("other-pki");
    cluster.run(&["certs", "init", "--out", pki.to_str().unwrap()]).ok();
    let issue = ["certs", "issue", "client", "view/app", "--role", "read", "--out", pki.to_str().unwrap()];
    assert!(cluster.run(&issue).one_error(2).contains("reserved"));
    let token = cluster.run_via("n1", &["token", "create", "api", "view/app", "--role", "read"]);
    assert!(token.one_error(2).contains("reserved"));
    assert!(Member::new(cluster, "view/app").run("n1", &["consumer", "list"]).one_error(4).contains("reserved"));
}

fn consumers_end_with_their_grants(cluster: &Cluster, red: &Member<'_>, client: &Client) {
    let open = |name: &str, stream: &str| {
        cluster.block_on(async { client.consumer(name).stream(stream).begin(Start::First).open().await.unwrap() })
    };
    let lag = |name: &str| cluster.block_on(client.consumer_info(name)).unwrap().unwrap().lag;
    let (mut by_name, mut by_stream) = (open("shared/c", "red/a"), open("red/of-shared", "shared/l"));
    let items = [&mut by_name, &mut by_stream].map(|consumer| cluster.block_on(consumer.next()).unwrap());
    assert!(lag("red/of-shared").is_some());
    for resource in [Resource::Consumer, Resource::Stream] {
        remove_grant(cluster, &Grant::new("red", Right::Write, resource, "shared/"));
    }
    wait_until("the agent knows", || (red.run("n1", &["tail", "--stream", "shared/l"]).code == 4).then_some(()));
    for (mut consumer, item) in [by_name, by_stream].into_iter().zip(items) {
        assert_not_authorised(cluster.block_on(consumer.commit(&item)));
        assert_not_authorised(cluster.block_on(consumer.next()));
        assert_not_authorised(cluster.block_on(consumer.close()));
    }
    assert_eq!(lag("red/of-shared"), None);
}

fn revoked_consumer_closes_without_retrying(cluster: &Cluster, red: &Member<'_>, client: &Client) {
    let consume = client.consumer("red/copy").stream("red/a").begin(Start::First);
    let consumer = cluster.block_on(consume.open()).unwrap();
    cluster.run_via("n1", &["revoke", "red/app", "--yes"]).ok();
    wait_until("the agent knows", || (red.run("n1", &["members"]).code == 4).then_some(()));
    let closed = cluster.block_on(consumer.close());
    assert_matches!(closed, Err(ClientError::NotAuthorised { .. }));
}

#[test]
fn missing_role_is_explained_with_a_token_if_the_authority_is_the_clusters_own() {
    let cluster = OwnCluster::of(1);
    for (name, placeholder) in [("app", "NAME"), ("red/app", "TEAM/NAME")] {
        let token = cluster.run_via("n1", &["token", "create", "client", name, "--role", "read"]);
        let certs = cluster.path(&name.replace('/', "-"));
        cluster.login_with(token.out.trim(), &certs).ok();
        let refusal = cluster.run_via_as("n1", &certs, &["append", "--stream", "red/a", "v"]);
        let expected = format!("`quorate token create client {placeholder} --role append`");
        assert!(refusal.one_error(4).contains(&expected), "{}", refusal.err);
    }
}
