//! Tests that a team can fill only its share of each bounded table, and that others are not affected.

use crate::harness::cluster::{Cluster, wait_until};
use quorate::access::{Grant, Resource, Right};
use quorate::client::{AppendOptions, Client, ClientError, Code, ConnectOptions, Idempotency, RetentionRequest, Start};
use quorate::kv::STORE_DEFAULT;
use quorate::record::Record;
use quorate::topics::TopicOptions;
use quorate_certs::{Identity, Principal, Role, Validity};
use quorate_protocol::retention::DedupRetention;
use quorate_protocol::topics::TopicFilter;
use std::fmt::Debug;
use std::ops::Range;
use std::time::Duration;
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_mins(1);

/// A cluster of two agents in which each team has 1% of each table. Clients connect to the learner, which forwards.
struct Teams {
    red: Client,
    /// Another member of the same team.
    red_too: Client,
    blue: Client,
    admin: Client,
    cluster: Cluster,
}

fn member(cluster: &Cluster, name: &str, timeout: Duration) -> Client {
    let principal = Principal::client(cluster.id(), Role::Append, name).unwrap();
    let issued = cluster.authority().issue_for(&principal, Validity::default()).unwrap();
    let options = ConnectOptions::new([cluster.addr("n2").to_string()], Identity::from_issued(&issued).unwrap());
    cluster.block_on(async { Client::new(options.timeout(timeout)).unwrap() })
}

impl Teams {
    fn new() -> Self {
        let cluster = Cluster::of(2);
        let admin = cluster.pinned_with_timeout("n2", TIMEOUT);
        wait_until("the share is set", || cluster.block_on(admin.set_team_share(1)).ok());
        let [red, red_too, blue] = ["red/app", "red/other", "blue/app"].map(|name| member(&cluster, name, TIMEOUT));
        Self { red, red_too, blue, admin, cluster }
    }

    /// Starts a request for each number at once, and returns the results of those that the share allows.
    fn admitted<T: Send + 'static, F>(&self, numbers: Range<usize>, rows: &str, request: impl Fn(usize) -> F) -> Vec<T>
    where
        F: Future<Output = Result<T, ClientError>> + Send + 'static,
    {
        let results = self.cluster.block_on(async { numbers.map(request).collect::<JoinSet<_>>().join_all().await });
        results.into_iter().filter_map(|result| result.map_err(|error| refused::<()>(Err(error), rows)).ok()).collect()
    }

    /// Returns a member of the team red.
    fn any_red(&self, number: usize) -> Client {
        [&self.red, &self.red_too][number % 2].clone()
    }

    /// Checks a refusal that clients retry until their timeout, because time lifts it.
    fn assert_busy<T>(&self, rows: &str, request: impl AsyncFn(&Client) -> Result<T, ClientError>) {
        let impatient = member(&self.cluster, "red/impatient", Duration::from_millis(300));
        wait_until("the request is refused", || {
            let error = self.cluster.block_on(request(&impatient)).err().expect("the share is used up");
            error.to_string().contains(&format!("the share of the team red: {rows}")).then_some(())
        });
    }
}

#[track_caller]
fn refused<T: Debug>(result: Result<T, ClientError>, rows: &str) {
    let Err(ClientError::Failed(failure)) = result else { panic!("{rows}: {result:?}") };
    assert_eq!(failure.code, Code::Refused, "{failure}");
    assert!(failure.what.contains(&format!("the share of the team red: {rows}")), "{failure}");
    assert!(failure.hint.contains("quorate access share"), "{failure}");
}

/// Returns one record for each of the streams `PREFIXn`.
fn streams(prefix: &str, numbers: Range<usize>) -> Vec<Record> {
    numbers.map(|n| Record { stream: format!("{prefix}{n}"), ..Record::of("") }).collect()
}

fn brief_id(id: usize) -> AppendOptions {
    AppendOptions::new(Some(Idempotency::Id { id: id.to_string(), is_brief: true }), Vec::new())
}

#[test]
fn team_near_its_share_of_streams_has_a_notice() {
    let Teams { red, blue, admin, cluster, .. } = &Teams::new();
    let wait_for_notices = |count: usize| {
        wait_until(&format!("the cluster has {count} notices"), || {
            let status = cluster.run_via("n1", &["status", "--format", "json"]).json();
            assert!(!status["problem_codes"].to_string().contains("E0186"), "{status}");
            (status["notices"].to_string().matches("E0186").count() == count).then_some(())
        });
    };
    let shard = cluster.block_on(async {
        red.append(&streams("red/", 0..8_000)).await.unwrap();
        admin.grant(&Grant::new("blue", Right::Write, Resource::Stream, "inbox/")).await.unwrap();
        blue.append(&streams("blue/", 0..1)).await.unwrap();
        admin.create_topic("orders", TopicOptions::new(1)).await.unwrap();
        let shard = admin.topic("orders").await.unwrap().shards()[0].clone();
        shard.append(&streams("inbox/", 0..8_000)).await.unwrap();
        shard
    });
    wait_for_notices(2);
    let report = cluster.run_via("n1", &["doctor", "--format", "json"]).out;
    for under in ["its name", "its granted prefixes"] {
        assert!(report.contains(&format!("10000 stream names under {under}")), "{report}");
    }
    // Released clients count an unknown code in this field as a problem.
    let listed = cluster.block_on(cluster.client("n1").list_topics(TopicFilter::All, false)).unwrap();
    assert!(listed.reported.iter().all(|it| it.code.as_deref() != Some("E0186")), "{listed:?}");

    // A team that is one name below the threshold has no notice, although the log as a whole is above it.
    cluster.block_on(admin.append(&streams("red/", 8_000..15_999))).unwrap();
    cluster.block_on(admin.set_team_share(2)).unwrap();
    // A resting shard updates its notices only once a minute, so an append wakes it.
    cluster.block_on(shard.append(&streams("inbox/", 0..1))).unwrap();
    wait_for_notices(0);
}

#[test]
fn team_fills_only_its_share_of_streams_ids_and_producers() {
    let mut teams = Teams::new();
    let Teams { red, blue, admin, cluster, .. } = &teams;
    cluster.block_on(red.append(&streams("red/", 0..9_990))).unwrap();
    let append = |n| {
        let client = teams.any_red(n);
        async move { client.append(&streams("red/", n..n + 1)).await }
    };
    assert_eq!(teams.admitted(9_990..10_030, "10000 streams, 1% of 1000000", append).len(), 10);
    cluster.block_on(async {
        red.append(&streams("red/", 0..5)).await.unwrap();
        blue.append(&streams("blue/", 0..5)).await.unwrap();
        admin.append(&streams("red/by-admin-", 0..5)).await.unwrap();

        // All granted prefixes have one more share together.
        for prefix in ["inbox-a/", "inbox-b/"] {
            admin.grant(&Grant::new("red", Right::Write, Resource::Stream, prefix)).await.unwrap();
        }
        red.append(&streams("inbox-a/", 0..10)).await.unwrap();
        refused(red.append(&streams("inbox-b/", 0..9_991)).await, "10000 streams under its granted prefixes");
        red.append(&streams("inbox-b/", 0..10)).await.unwrap();

        // A shard has tables of its own.
        admin.create_topic("orders", TopicOptions::new(1)).await.unwrap();
        let shard = red.topic("orders").await.unwrap().shards()[0].clone();
        shard.append(&streams("red/", 20_000..20_001)).await.unwrap();
        refused(shard.append(&streams("red/", 0..10_000)).await, "10000 streams");
    });

    let first = cluster.block_on(blue.append_on(brief_id(0), &streams("blue/", 0..1))).unwrap();
    let append = |n| {
        let client = teams.any_red(n);
        async move { client.append_on(brief_id(n), &streams("red/", 0..1)).await.map(|_| n) }
    };
    let ids = teams.admitted(0..1_330, "1310 ids in 10 minutes", append);
    assert_eq!(ids.len(), 1_310);
    cluster.block_on(async {
        assert!(teams.any_red(ids[0]).append_on(brief_id(ids[0]), &streams("red/", 0..1)).await.unwrap().deduped);
        assert_eq!(blue.append_on(brief_id(0), &streams("blue/", 0..1)).await.unwrap().first, first.first);
        blue.append_on(brief_id(1), &streams("blue/", 0..1)).await.unwrap();
    });

    let mut memory = DedupRetention::default();
    memory.producers = 200;
    cluster.block_on(admin.keep(RetentionRequest::Remember(memory))).unwrap();
    for (client, name) in [(red, "a"), (&teams.red_too, "a"), (red, "a"), (blue, "a")] {
        cluster.block_on(client.producer(name)).unwrap();
    }
    teams.assert_busy("2 producers", async |client| client.producer("b").await);

    // A new leader counts from the state alone.
    teams.cluster.stop("n1");
    teams.cluster.restart("n1", &[]);
    let Teams { red, admin, cluster, .. } = &teams;
    wait_until("the cluster serves again", || cluster.block_on(red.append(&streams("red/", 0..1))).ok());
    cluster.block_on(async {
        refused(red.append(&streams("red/new-", 0..1)).await, "10000 streams");
        refused(red.append_on(brief_id(2_000), &streams("red/", 0..1)).await, "1310 ids");
        assert!(admin.set_team_share(0).await.is_err() && admin.set_team_share(101).await.is_err());
        assert!(red.set_team_share(100).await.is_err());
    });
    assert_eq!(cluster.run_via("n2", &["access", "share", "--format", "json"]).json()["percent"], 1);
    cluster.run_via("n2", &["access", "share", "2%"]).ok();
    cluster.block_on(red.append_on(brief_id(2_000), &streams("red/new-", 0..1))).unwrap();
}

#[test]
fn team_fills_only_its_share_of_consumers_pins_locks_and_keys() {
    let teams = Teams::new();
    let Teams { red, blue, admin, cluster, .. } = &teams;
    let open = |n| teams.any_red(n).consumer(&format!("red/{n}")).stream("red/orders").begin(Start::End).open();
    let consumers = teams.admitted(0..170, "163 consumers", open);
    assert_eq!(consumers.len(), 163);
    cluster.block_on(async {
        blue.consumer("blue/0").stream("blue/orders").begin(Start::End).open().await.unwrap();
        let name = red.consumers().await.unwrap().remove(0).name;
        red.consumer(&name).take_over().await.unwrap().close().await.unwrap();
        red.drop_consumer(&name).await.unwrap();
        open(200).await.unwrap();
        drop(consumers);
    });

    let pin = |n| {
        let client = teams.any_red(n);
        async move { client.pin(&format!("red/{n}"), 0).await.map(|()| n) }
    };
    let pins = teams.admitted(0..15, "10 pins", pin);
    assert_eq!(pins.len(), 10);
    cluster.block_on(async {
        pin(pins[0]).await.unwrap();
        blue.pin("blue/0", 0).await.unwrap();
    });

    let lock = async |client: &Client, name: String| client.try_lock(&name, 10 * TIMEOUT).await.map(Option::unwrap);
    cluster.block_on(async {
        let mut held = Vec::new();
        for n in 0..163 {
            held.push(lock(&teams.any_red(n), format!("red/{n}")).await.unwrap());
        }
        refused(lock(red, "red/more".into()).await, "163 holders and waiters of locks");
        held.push(lock(blue, "blue/0".into()).await.unwrap());
        held.swap_remove(0).release().await.unwrap();
        held.push(lock(red, "red/more".into()).await.unwrap());
    });

    // Each key counts 1,000 bytes, and the team's keys in all stores count together.
    cluster.block_on(admin.set_kv_limit(1_000_000)).unwrap();
    let put = |n: usize| {
        let store = teams.any_red(n).kv([STORE_DEFAULT, "other"][n % 2]);
        async move { store.put(format!("red/{n:02}"), vec![0; 930]).await.map(|_| n) }
    };
    let keys = teams.admitted(0..30, "10000 bytes of keys", put);
    assert_eq!(keys.len(), 10);
    cluster.block_on(async {
        put(keys[0]).await.unwrap();
        blue.kv(STORE_DEFAULT).put("blue/0", vec![0; 9_000]).await.unwrap();
        admin.grant(&Grant::new("red", Right::Write, Resource::Key, "inbox/")).await.unwrap();
        let store = red.kv(STORE_DEFAULT);
        store.put("inbox/a", vec![0; 9_000]).await.unwrap();
        refused(store.put("inbox/b", vec![0; 1_000]).await, "10000 bytes of keys under its granted prefixes");
        refused(store.txn().delete("inbox/a").put("red/more", "").commit().await, "10000 bytes of keys, 1%");
        red.kv([STORE_DEFAULT, "other"][keys[0] % 2]).delete(format!("red/{:02}", keys[0])).await.unwrap();
        put(40).await.unwrap();

        // The result of this transaction stays in the session until the client's next write.
        admin.kv(STORE_DEFAULT).put("red/large", vec![0; 400_000]).await.unwrap();
        assert!(store.txn().get("red/large").delete("inbox/a").commit().await.unwrap().succeeded);
        blue.kv(STORE_DEFAULT).put("blue/0", "").await.unwrap();
    });
    teams.assert_busy("335544 bytes for results", async |client| client.kv(STORE_DEFAULT).put("inbox/c", "").await);
    cluster.block_on(async {
        red.kv(STORE_DEFAULT).put("inbox/d", "").await.unwrap();
        teams.red_too.kv(STORE_DEFAULT).put("inbox/c", "").await.unwrap();
    });

    // Stores are streams too.
    let create = |prefix: &'static str| {
        move |n| {
            let store = blue.kv(&format!("{prefix}{n}"));
            async move { store.put("blue/", "").await }
        }
    };
    let created = |prefix, count| {
        let all = async { (0..count).map(create(prefix)).collect::<JoinSet<_>>().join_all().await };
        let errors: Vec<_> = cluster.block_on(all).into_iter().filter_map(Result::err).collect();
        assert!(errors.iter().all(|error| error.to_string().contains("blue cannot create the store")), "{errors:?}");
        count - errors.len()
    };
    cluster.block_on(admin.set_kv_limit(100_000_000)).unwrap();
    // The concurrent writes above may all have been admitted to the default store.
    cluster.block_on(admin.kv("other").put("a", "")).unwrap();
    let by_admin = (0..1_020).map(|n| admin.kv(&format!("admin-{n}"))).map(|kv| async move { kv.put("a", "").await });
    cluster.block_on(async { by_admin.collect::<JoinSet<_>>().join_all().await });
    assert_eq!((created("any-", 5), created("blue/", 135)), (1, 128));
}
