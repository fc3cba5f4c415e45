//! Tests consumers: named readers whose positions are stored in the log. No record is skipped when the program that
//! owns a consumer stops, crashes or is replaced.

use crate::harness::cluster::{Cluster, repeat_until, wait_until};
use crate::harness::program::Program;
use quorate::client::{Client, ClientError, Start, TailFrom};
use quorate::record::Record;
use quorate_certs::Role;
use quorate_protocol::append_options::{AppendOptions, Idempotency};
use quorate_protocol::consumers::Commit;
use quorate_protocol::retention::{Policy, RetentionRequest};
use rustix::process::Signal;
use std::assert_matches;
use std::process::Stdio;
use std::time::{Duration, Instant};

fn append_lines(cluster: &Cluster, stream: &str, count: usize) {
    let certs = cluster.client_certs("writer", Role::Append);
    let lines: String = (0..count).map(|n| format!("{n}\n")).collect();
    let mut command = cluster.command_via("n1", &certs, &["append", "-", "--stream", stream, "--batch", "10"]);
    crate::harness::output::CommandOutput::run_with_input(&mut command, lines.as_bytes()).ok();
}

/// Each run of `consume` resumes at the committed position. If the `--exec` command fails six times, the run stops at
/// the failing record.
#[test]
fn consume_resumes_at_committed_position() {
    let cluster = Cluster::of(1);
    append_lines(&cluster, "s", 10);
    let consume = |args: &[&str]| cluster.run_via("n1", &[&["consume", "work"], args].concat());
    assert!(consume(&["-n", "1"]).one_error(8).contains("there is no consumer work; give a start offset"));
    let values = |out: &str| out.lines().map(|line| line.rsplit(' ').next().unwrap().to_owned()).collect::<Vec<_>>();
    let first = consume(&["-o", "start", "--stream", "s", "-n", "3"]);
    assert_eq!(values(first.ok()), ["0", "1", "2"]);
    // The start offset (`-o`) is ignored for a consumer that already exists.
    let next = consume(&["-o", "99", "-n", "3", "--batch", "2", "--exec", "grep -o '\"offset\":[0-9]*' | xargs"]);
    assert_eq!(next.ok(), "offset:3 offset:4\noffset:5\n");
    let failed = consume(&["--exec", "wc -l; exit 42"]);
    assert_eq!((failed.code, failed.out.as_str()), (42, ("4\n".repeat(6) + "2\n1\n").as_str()));
    assert!(failed.err.contains("error: the command failed for the record at offset 6"), "{}", failed.err);
    let mut listed = cluster.run_via("n1", &["consumer", "list", "--format", "json"]).json();
    assert!(listed["consumers"][0]["age_s"].take().as_u64() >= Some(6), "the pauses alone took so long");
    assert!(listed["consumers"][0]["idle_s"].take().is_u64());
    let expected = serde_json::json!([{
        "name": "work", "stream": "s", "position": 6, "lag": 4, "age_s": null, "owner": null, "holds_back": false, "holds_bytes": 0,
        "idle_s": null
    }]);
    assert_eq!(listed["consumers"], expected);
    let shown = cluster.run_via("n1", &["consumer", "show", "work"]);
    let words: Vec<&str> = shown.ok().split_whitespace().take(12).collect();
    assert_eq!(words.join(" "), "NAME STREAM POSITION LAG AGE OWNER HOLDS IDLE work s 6 4");
    append_lines(&cluster, "other", 5);
    cluster.run_via("n1", &["consumer", "seek", "work", "-2"]).ok();
    let fails_once = format!("mkdir {} 2>/dev/null && exit 1; wc -l", cluster.path("tried").display());
    assert_eq!(consume(&["--until-end", "--exec", &fails_once]).ok(), "2\n");
    assert!(consume(&["-n", "1", "--stream", "other"]).one_error(5).contains("reads the stream s"));
    cluster.run_via("n1", &["consumer", "seek", "work", "-o", "1"]).ok();
    assert_eq!(values(consume(&["-n", "1"]).ok()), ["1"]);
    assert_eq!(values(consume(&["--until-end"]).ok()), ["2", "3", "4", "5", "6", "7", "8", "9"]);
    assert_eq!(consume(&["--until-end"]).ok(), "");
    cluster.run_via("n1", &["consumer", "drop", "work"]).ok();
    consume(&["-n", "1"]).one_error(8);
}

/// When the process that owns a consumer is killed, a second process that was waiting for the consumer resumes at the
/// committed position.
#[test]
fn standby_takes_over_consumer_from_killed_owner() {
    let cluster = Cluster::of(1);
    append_lines(&cluster, "default", 20);
    let certs = cluster.client_certs("reader", Role::Append);
    let start = |args: &[&str]| {
        let args = [&["consume", "work", "-o", "start"], args].concat();
        let mut command = cluster.command_via("n1", &certs, &args);
        Program::start(command.stdout(Stdio::piped()).stderr(Stdio::piped()))
    };
    let first = start(&["--batch", "1", "--exec", "grep -qv '\"offset\":7,' || sleep 1000"]);
    let position = || cluster.block_on(cluster.client("n1").consumers()).unwrap().first().map(|c| c.position);
    wait_until("seven are done", || position().filter(|position| *position == 7));
    assert_eq!(
        cluster.run_via("n1", &["consumer", "list", "--format", "json"]).json()["consumers"][0]["owner"],
        "reader"
    );
    let second = start(&["-n", "13"]);
    first.signal(Signal::KILL);
    let output = second.wait_with_output();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(String::from_utf8(output.stdout).unwrap().lines().count(), 13);
    assert_eq!(position(), Some(20));
}

/// `consume` keeps its lease even if the process reading its stdout stalls for longer than the lease duration.
#[test]
fn consume_keeps_lease_while_stdout_is_blocked() {
    let cluster = Cluster::of(1);
    // Append more than fits in a pipe buffer.
    append_lines(&cluster, "default", 5_000);
    let certs = cluster.client_certs("reader", Role::Append);
    let start = |name: &str| {
        let mut command = cluster.command_via("n1", &certs, &["consume", name, "-o", "start", "-n", "5000"]);
        Program::start(command.stdout(Stdio::piped()).stderr(Stdio::piped()))
    };
    let is_owned = |name: &str| {
        let info = cluster.block_on(cluster.client("n1").consumer_info(name)).unwrap();
        info.is_some_and(|info| info.owner.is_some())
    };
    let slow = start("slow");
    wait_until("it is owned", || is_owned("slow").then_some(()));
    // Use a second consumer as a timer for one lease duration: kill the process that owns that consumer, and wait until
    // the lease expires.
    let killed = start("killed");
    wait_until("it is owned", || is_owned("killed").then_some(()));
    killed.signal(Signal::KILL);
    wait_until("its lease has ended", || (!is_owned("killed")).then_some(()));
    assert!(is_owned("slow"));
    let output = slow.wait_with_output();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(String::from_utf8(output.stdout).unwrap().lines().count(), 5_000);
}

/// Copies the stream `in` to the stream `out` until the future is dropped.
async fn copy(client: Client) -> Result<(), ClientError> {
    let mut consumer = client.consumer("copy").stream("in").begin(Start::First).take_over().await?;
    let mut producer = client.producer("copy").await?;
    loop {
        let item = consumer.next().await?;
        let result = Record { stream: "out".into(), ..Record::of(item.stored.record.value.clone()) };
        consumer.commit_with(&item, &mut producer, &[result]).await?;
    }
}

/// A task that copies one stream to another is aborted repeatedly while leaders are killed. Every input record yields
/// exactly one output record. Two `consume` processes, which are killed in every round too, see every output record.
///
/// `QUORATE_PIPELINE=10m` runs the test for ten minutes.
#[test]
fn pipeline_processes_each_record_exactly_once_whatever_dies() {
    const READERS: [&str; 2] = ["mailer", "billing"];
    let min_duration = std::env::var("QUORATE_PIPELINE")
        .map_or(Duration::ZERO, |span| quorate_protocol::duration::parse(&span).unwrap());
    let started = Instant::now();
    let mut cluster = Cluster::of(3);
    append_lines(&cluster, "in", 1_000);
    let certs = cluster.client_certs("reader", Role::Append);
    // Two `consume` processes read the results, each into its own file.
    let reader = |cluster: &Cluster, agent: &str, name: &str, more: &[&str]| {
        let args =
            [&["consume", name, "-o", "start", "--stream", "out", "--take-over", "--format", "json"], more].concat();
        let mut file = std::fs::File::options().create(true).append(true).open(cluster.path(name)).unwrap();
        // The previous process may have been killed in the middle of a line.
        std::io::Write::write_all(&mut file, b"\n").unwrap();
        Program::start(cluster.command_via(agent, &certs, &args).stdout(file))
    };
    let mut previous_copier = cluster.spawn_task(copy(cluster.client("n1")));
    let (mut round, mut refills) = (0, 0);
    let client = cluster.client("n1");
    while round < 12 || started.elapsed() < min_duration {
        // Top up the input stream, but keep the backlog small enough for the last copy task to finish quickly.
        if cluster.block_on(client.consumer_info("copy")).ok().flatten().is_some_and(|copy| copy.lag < Some(1_000)) {
            append_lines(&cluster, "in", 200);
            refills += 1;
        }
        let leader = cluster.leader();
        let client = cluster.client(&cluster.other_than(&leader));
        let readers = READERS.map(|name| reader(&cluster, &cluster.other_than(&leader), name, &[]));
        let copying = cluster.spawn_task(copy(client));
        if round % 6 == 3 {
            cluster.kill(&leader);
        }
        cluster.block_on(async { tokio::time::sleep(Duration::from_millis(37 * round % 811)).await });
        // In every second round, the copy task is not aborted. The old task keeps running until the next round's task
        // takes over the consumer and so fences the old task.
        if round % 2 == 0 {
            copying.abort();
        }
        std::mem::replace(&mut previous_copier, copying).abort();
        for reader in readers {
            reader.signal(Signal::KILL);
            reader.wait();
        }
        if round % 6 == 3 {
            cluster.restart(&leader, &[]);
            cluster.wait_group(3, 0);
        }
        round += 1;
    }
    let mut copying = previous_copier;
    // Each record takes a commit of its own, so the time for the whole backlog depends on the machine's load.
    let mut lag = u64::MAX;
    while lag > 0 {
        lag = wait_until(&format!("the lag falls from {lag}"), || {
            if copying.is_finished() {
                copying = cluster.spawn_task(copy(cluster.client("n2")));
            }
            let consumers = cluster.block_on(client.consumers()).ok()?;
            consumers.iter().find(|consumer| consumer.name == "copy")?.lag.filter(|now| *now <= lag.saturating_sub(100))
        });
    }
    copying.abort();
    cluster.block_on(client.barrier()).unwrap();
    let mut tail = client.tail(TailFrom { stream: Some("out".into()), ..TailFrom::default() });
    let mut results = Vec::new();
    while let Some(item) = cluster.block_on(tail.next()) {
        results.push(String::from_utf8(item.unwrap().stored.record.value.to_vec()).unwrap());
    }
    let expected: Vec<_> = (0..1_000).chain((0..refills).flat_map(|_| 0..200)).map(|n| n.to_string()).collect();
    println!("figure: {} results of {} records, stopped {round} times", results.len(), expected.len());
    assert!(results == expected);
    for name in READERS {
        assert!(reader(&cluster, "n1", name, &["--until-end"]).wait().success());
        let lines = std::fs::read_to_string(cluster.path(name)).unwrap();
        let offset = |line: &str| serde_json::from_str::<serde_json::Value>(line).ok()?["offset"].as_u64();
        let seen: std::collections::BTreeSet<u64> = lines.lines().filter_map(offset).collect();
        assert_eq!(seen.len(), expected.len(), "{name} has left results out");
    }
}

/// Two producers concurrently send appends that also commit the position of the same consumer. Each append is either
/// committed or rejected, and the agent keeps working, even after a restart.
#[test]
fn two_producers_can_commit_offsets_of_one_consumer_concurrently() {
    let mut cluster = Cluster::of(1);
    append_lines(&cluster, "default", 40);
    let client = cluster.client("n1");
    let consumer = cluster.block_on(client.consumer("both").begin(Start::First).open()).unwrap();
    let tokens = ["a", "b"].map(|name| cluster.block_on(client.producer(name)).unwrap().token());
    let (mut committed, result) = ([0, 0], [Record::of("result")]);
    for position in 1..=20 {
        let append = |which: usize, position| {
            let idempotency =
                Idempotency::Producer { name: ["a", "b"][which].into(), token: tokens[which], at: committed[which] };
            let commit = Commit { consumer: "both".into(), token: consumer.token(), position, number: 0 };
            client.append_on(AppendOptions::new(Some(idempotency), Vec::new()).with_commit(commit), &result)
        };
        let (a, b) = (append(0, position + 1), append(1, position));
        let outcomes = cluster.block_on(async { tokio::join!(a, b) });
        for (committed, outcomes) in committed.iter_mut().zip([outcomes.0, outcomes.1]) {
            *committed += u64::from(outcomes.is_ok());
        }
    }
    assert_eq!(committed[0], 20, "each of these was the furthest");
    let committed_position =
        |cluster: &Cluster| cluster.block_on(cluster.client("n1").consumers()).unwrap()[0].position;
    assert_eq!(committed_position(&cluster), 21);
    cluster.kill("n1");
    cluster.restart("n1", &[]);
    cluster.run_via("n1", &["append", "afterwards"]).ok();
    assert_eq!(committed_position(&cluster), 21);
}

/// The caller cancels `commit_with` and keeps using the same producer. No acknowledged append is lost.
#[test]
fn appends_after_cancelled_offset_commit_are_not_lost() {
    let cluster = Cluster::of(3);
    append_lines(&cluster, "in", 40);
    let client = cluster.client(&cluster.other_than(&cluster.leader()));
    cluster.block_on(async {
        let mut consumer = client.consumer("c").stream("in").begin(Start::First).open().await.unwrap();
        let mut producer = client.producer("p").await.unwrap();
        for n in 0..40 {
            let item = consumer.next().await.unwrap();
            let result = [Record { stream: "out".into(), ..Record::of(format!("result {n}")) }];
            let committing = consumer.commit_with(&item, &mut producer, &result);
            let _ = tokio::time::timeout(Duration::from_micros(150 * n), committing).await;
            if n % 2 == 0 {
                // Retrying the cancelled commit must not append its result a second time.
                consumer.commit_with(&item, &mut producer, &result).await.unwrap();
            }
            producer.append(&[Record { stream: "after".into(), ..Record::of(n.to_string()) }]).await.unwrap();
        }
    });
    let read = |stream: &str| {
        let output = cluster.run_via("n1", &["tail", "--read", "linear", "--stream", stream, "--print", "%value\\n"]);
        output.ok().lines().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(read("after"), (0..40).map(|n| n.to_string()).collect::<Vec<_>>());
    let mut results = read("out");
    let count = results.len();
    results.dedup();
    assert!(results.len() == count && count >= 20, "{count} results, and {} of them differ", results.len());
}

/// A client opens a consumer through a follower while another client owns that consumer. The first client keeps waiting
/// for as long as the other client remains the owner.
#[test]
fn standby_consumer_waits_for_lease_through_follower() {
    let cluster = Cluster::of(3);
    append_lines(&cluster, "default", 3);
    let client = cluster.client(&cluster.other_than(&cluster.leader()));
    let first = cluster.block_on(client.consumer("c").begin(Start::First).open()).unwrap();
    let second = cluster.pinned_with_timeout(&cluster.other_than(&cluster.leader()), Duration::from_secs(1));
    let waiting = cluster.spawn_task(async move { second.consumer("c").open().await.map(|consumer| consumer.token()) });
    // The waiting client retries every second. If it got a non-retryable response, its task would finish during this
    // sleep.
    std::thread::sleep(Duration::from_secs(3));
    assert!(!waiting.is_finished());
    let token = first.token();
    cluster.block_on(first.close()).unwrap();
    assert!(cluster.block_on(waiting).unwrap().unwrap() > token);
}

/// A client that waits to open a consumer keeps waiting through a cluster outage longer than its request timeout, and
/// takes over when the owner is gone.
#[test]
fn standby_consumer_keeps_waiting_through_cluster_outage() {
    let mut cluster = Cluster::of(1);
    let first = cluster.block_on(cluster.client("n1").consumer("c").begin(Start::First).open()).unwrap();
    let (token, second) = (first.token(), cluster.pinned_with_timeout("n1", Duration::from_secs(2)));
    wait_until("it is connected", || cluster.block_on(second.consumers()).ok());
    let probe = second.clone();
    let waiting = cluster.spawn_task(async move { second.consumer("c").open().await.map(|consumer| consumer.token()) });
    // No record arrives, so this call lasts exactly one request timeout.
    let one_timeout = |cluster: &Cluster| drop(cluster.block_on(probe.wait_for(1)).unwrap_err());
    (0..2).for_each(|_| one_timeout(&cluster));
    cluster.stop("n1");
    drop(first);
    (0..2).for_each(|_| one_timeout(&cluster));
    cluster.restart("n1", &[]);
    assert!(cluster.block_on(waiting).unwrap().unwrap() > token);
}

#[test]
fn consumer_still_stops_at_original_end_after_seeking_backwards() {
    let cluster = Cluster::of(1);
    append_lines(&cluster, "default", 3);
    let client = cluster.client("n1");
    cluster.block_on(async {
        let mut consumer = client.consumer("c").begin(Start::End).open().await.unwrap().until_end().await.unwrap();
        client.append(&[Record::of("later")]).await.unwrap();
        consumer.seek(Start::Offset(2)).await.unwrap();
        for expected in [Some(2), None] {
            assert_eq!(consumer.next_if_any().await.unwrap().map(|item| item.offset), expected);
        }
    });
}

/// After the owner seeks backwards, progress that it reported before the seek does not undo the seek.
#[test]
fn backward_seek_is_not_undone_by_earlier_progress() {
    let cluster = Cluster::of(1);
    append_lines(&cluster, "default", 10);
    let client = cluster.client("n1");
    cluster.block_on(async {
        let mut consumer = client.consumer("c").begin(Start::Offset(3)).open().await.unwrap();
        for _ in 0..5 {
            let item = consumer.next().await.unwrap();
            consumer.done(&item);
        }
        let token = consumer.token();
        consumer.seek(Start::Offset(1)).await.unwrap();
        assert!(consumer.token() > token);
        let item = consumer.next().await.unwrap();
        assert_eq!(item.offset, 1);
        consumer.commit(&item).await.unwrap();
        let other = client.consumer("c").take_over().await.unwrap();
        assert_matches!(consumer.seek(Start::First).await, Err(ClientError::Fenced { .. }));
        assert_eq!(client.consumers().await.unwrap()[0].position, 2);
        other.close().await.unwrap();
    });
}

/// The retention policy keeps a slow consumer's unread records until the log reaches twice the policy's limit. A
/// warning names the consumer before those records are deleted. The consumer never silently skips the deleted records.
#[test]
fn slow_consumer_delays_retention_up_to_twice_the_limit() {
    const MAX_RECORDS: u64 = 200;
    let cluster = Cluster::of(1);
    append_lines(&cluster, "default", 20);
    cluster.run_via("n1", &["consume", "slow", "-o", "start", "--hold-back", "-n", "10"]).ok();
    let client = cluster.client("n1");
    assert!(cluster.run_via("n1", &["status"]).ok().contains("held by   the consumer slow (from offset 10)"));
    let (mut was_warned, mut held) = (false, 0);
    cluster.block_on(client.keep(RetentionRequest::Keep(Policy::new(None, None, Some(MAX_RECORDS))))).unwrap();
    let first = repeat_until("the oldest records go", || {
        cluster.block_on(client.append(&[Record::of("more")])).unwrap();
        let diagnostics = cluster.block_on(client.facts(false)).unwrap().own;
        was_warned |= diagnostics.problems.iter().any(|problem| problem.code.as_deref() == Some("E0164"));
        held = cluster.block_on(client.consumers()).unwrap()[0].holds_bytes.max(held);
        let retention = cluster.block_on(client.keep(RetentionRequest::Show)).unwrap();
        assert!(
            retention.first <= 10 || retention.next - retention.first >= 2 * MAX_RECORDS,
            "from {} to {}",
            retention.first,
            retention.next
        );
        (retention.first > 10).then_some(retention.first)
    });
    assert!(was_warned && held > 0, "no warning was given");
    cluster.wait_log("n1", &["although the consumer slow"]);
    let output = cluster.run_via("n1", &["consume", "slow", "-n", "1"]);
    assert!(
        output.one_error(8).contains(&format!("offset 10 is trimmed; the first available offset is {first}")),
        "{}",
        output.err
    );
}

/// A consumer reads one stream. A trim that deletes only records of other streams does not affect the consumer. The
/// consumer fails if its next record is deleted, either by a trim or by the stream's retention policy.
#[test]
fn consumer_fails_only_if_records_of_its_own_stream_are_trimmed() {
    let cluster = Cluster::of(1);
    let consume =
        || cluster.run_via("n1", &["consume", "c", "-o", "start", "--stream", "quiet", "--hold-back", "--until-end"]);
    let trim = |before| cluster.run_via("n1", &["log", "trim", "--before", before]).ok().to_owned();
    assert_eq!(consume().ok(), "");
    append_lines(&cluster, "loud", 20);
    assert!(!cluster.run_via("n1", &["status"]).ok().contains("held by"));
    trim("10");
    assert_eq!(consume().ok(), "");
    append_lines(&cluster, "quiet", 2);
    assert_eq!(consume().ok().lines().count(), 2);
    append_lines(&cluster, "quiet", 2);
    trim("23");
    assert!(consume().one_error(8).contains("offset 22 is trimmed; the first available offset is 23"));
    cluster.run_via("n1", &["consumer", "seek", "c", "start"]).ok();
    assert_eq!(consume().ok().lines().count(), 1);
    append_lines(&cluster, "quiet", 3);
    cluster.run_via("n1", &["stream", "keep", "quiet", "--records", "1"]).ok();
    wait_until("two are hidden", || {
        (cluster.run_via("n1", &["tail", "-o", "start"]).ok().lines().count() == 1).then_some(())
    });
    assert!(consume().one_error(8).contains("offset 24 is trimmed; the first available offset is 26"));
    cluster.run_via("n1", &["stream", "keep", "quiet", "--age", "1ms"]).ok();
    wait_until("all are hidden", || cluster.run_via("n1", &["tail", "-o", "start"]).ok().is_empty().then_some(()));
    assert!(consume().one_error(8).contains("offset 24 is trimmed; the first available offset is 27"));
}
