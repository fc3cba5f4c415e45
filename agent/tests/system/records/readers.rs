//! Tests tails (readers of the log) across trims and restores, and on agents that receive no log entries because their
//! disk is full or they are outside the Raft group.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use quorate::client::{Client, ClientError, Code, Expect, RecordFilter, RetentionRequest, Start, Tail, TailFrom};
use quorate::record::Record;
use quorate_certs::{Identity, Role};
use std::assert_matches;
use std::time::Duration;
use tokio::time::timeout;

/// How long one call waits before the test checks its condition again.
const POLL_TIMEOUT: Duration = Duration::from_millis(20);

fn record(stream: &str) -> Record {
    Record { stream: stream.into(), key: "k".into(), ..Record::of("v") }
}

fn following(stream: &str, start: Start) -> TailFrom {
    TailFrom { start, stream: Some(stream.into()), follow: true, ..TailFrom::default() }
}

/// Polls a tail until its position reaches `position`, and asserts that it returns no record meanwhile.
async fn idle_until(tail: &mut Tail, position: u64) {
    while tail.position() != Some(position) {
        assert!(timeout(POLL_TIMEOUT, tail.next()).await.is_err(), "the tail is not idle");
    }
}

async fn next_offset(tail: &mut Tail) -> Result<u64, ClientError> {
    tail.next().await.unwrap().map(|item| item.offset)
}

async fn append(client: &Client, stream: &str, records: usize) -> u64 {
    client.append_if(&vec![record(stream); records], &[]).await.unwrap().first
}

#[test]
fn tail_position_advances_past_filtered_out_records() {
    let cluster = Cluster::of(1);
    let client = cluster.client("n1");
    cluster.block_on(async {
        client.append_once("first", &[record("other")]).await.unwrap();
        let all = TailFrom { follow: true, ..TailFrom::default() };
        let mut tails = [
            client.tail(following("quiet", Start::First)),
            client.tail(TailFrom { key: Some("absent".into()), ..all.clone() }),
            client.tail_only(all, RecordFilter::new(Some("absent".into()), None, Vec::new())),
        ];
        let mut entries = client.entries(following("quiet", Start::First));
        for end in [4, 7] {
            append(&client, "other", 3).await;
            for tail in &mut tails {
                idle_until(tail, end).await;
            }
            while entries.position() != Some(end) {
                assert!(timeout(POLL_TIMEOUT, entries.next()).await.is_err());
            }
        }
        let untouched = Expect::Untouched { stream: "quiet".into(), key: "k".into(), since: 7 };
        client.append_if(&[record("quiet")], &[untouched]).await.unwrap();

        // Once a tail has ended, its position is the offset at which it stopped, even if that lies in the middle of a
        // multi-record log entry.
        for (stream, until, position) in [(Some("absent"), None, 8), (None, Some(2), 2)] {
            let mut tail = client.tail(TailFrom { stream: stream.map(Into::into), until, ..TailFrom::default() });
            while tail.next().await.transpose().unwrap().is_some() {}
            assert_eq!(tail.position(), Some(position));
        }
    });
}

#[test]
fn tail_of_one_stream_fails_after_trim_only_if_it_missed_a_record() {
    let mut cluster = Cluster::of(1);
    let client = cluster.client("n1");
    let follow = |stream, start| client.tail(following(stream, start)).persistent();
    let (mut read, mut from_end) = (follow("a", Start::First), follow("a", Start::End));
    let (mut resting, mut behind) = (follow("b", Start::First), follow("c", Start::First));
    cluster.block_on(async {
        client.append_once("first", &[record("a"), record("b"), record("c")]).await.unwrap();
        for (tail, offset) in [(&mut read, 0), (&mut resting, 1), (&mut behind, 2)] {
            assert_eq!(next_offset(tail).await, Ok(offset));
        }
        idle_until(&mut from_end, 3).await;
        // The client knows a tail's initial position before the agent has sent anything. Append a record and wait for
        // the position to advance, which proves that the agent is serving the tail.
        append(&client, "other", 1).await;
        idle_until(&mut from_end, 4).await;
    });

    // Restart the agent to disconnect the tails. They are not polled until after the trim, so they do not reconnect
    // earlier.
    cluster.stop("n1");
    cluster.restart("n1", &[]);
    cluster.block_on(async {
        append(&client, "c", 1).await;
        let before = append(&client, "other", 10).await + 5;
        client.keep(RetentionRequest::Trim { before }).await.unwrap();
        let a = append(&client, "a", 1).await;
        let new = append(&client, "new", 1).await;
        let end = append(&client, "c", 1).await + 1;

        assert_eq!(next_offset(&mut read).await, Ok(a));
        assert_eq!(next_offset(&mut from_end).await, Ok(a));
        assert_eq!(next_offset(&mut follow("new", Start::Offset(0))).await, Ok(new));
        idle_until(&mut resting, end).await;
        idle_until(&mut follow("b", Start::Offset(2)), end).await;
        for tail in [&mut behind, &mut follow("b", Start::Offset(1))] {
            let error = next_offset(tail).await.unwrap_err();
            assert_matches!(&error, ClientError::Failed(failure) if failure.code == Code::NotFound, "{error}");
        }
    });
}

#[test]
fn running_tail_fails_with_conflict_after_log_is_restored() {
    let mut cluster = Cluster::of(1);
    let client = cluster.client("n1");
    let (backup, data) = (cluster.path("backup"), cluster.path("restored"));
    cluster.run_via("n1", &["backup", backup.to_str().unwrap()]).ok();
    let mut plain = client.tail(following("a", Start::First));
    let mut persistent = client.tail(following("a", Start::First)).persistent();
    cluster.block_on(async {
        append(&client, "a", 1).await;
        for tail in [&mut plain, &mut persistent] {
            assert_eq!(next_offset(tail).await, Ok(0));
        }
    });
    let bind = cluster.addr("n1").to_string();
    cluster.stop("n1");
    cluster.run(&["restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]).ok();
    cluster.start_as("n1", "n1", &data, &bind, &[]);
    cluster.block_on(async {
        // The tails must detect that the log was restored from a backup. Check this twice: while the restored log ends
        // before the tails' position, and after the log has grown past that position.
        assert_matches!(next_offset(&mut persistent).await, Err(ClientError::Conflict { .. }));
        append(&client, "a", 5).await;
        for tail in [&mut plain, &mut persistent] {
            assert_matches!(next_offset(tail).await, Err(ClientError::Conflict { .. }));
        }
        assert_eq!(next_offset(&mut client.tail(following("a", Start::First))).await, Ok(0));
    });
}

#[cfg(target_os = "linux")]
#[test]
fn readers_fail_over_from_agent_with_full_disk() {
    use crate::harness::small_disk::{self, SmallDisk};
    // The full agent is a learner. A voter would accept entries into its reserve whenever a commit takes over a second.
    let mut cluster = Cluster::of(1);
    let Some(disk) = SmallDisk::on(cluster.data("n2")) else { return };
    let seed = cluster.addr("n1").to_string();
    small_disk::start(&mut cluster, &disk, "n2", "127.0.0.1:0", &["--join", &seed]);
    cluster.wait_group(1, 1);
    let (writer, pinned) = (cluster.client("n1"), cluster.pinned("n2"));
    let mut tail = cluster.client("n2").tail(following("a", Start::First));
    // With further addresses, this client would connect to another agent if the handshake with n2 were slow.
    let lagging = cluster.client_as("n2", Identity::load(&cluster.client_certs("lagging", Role::Admin)).unwrap());
    let fresh = [(); 2].map(|()| cluster.client("n2").read_your_writes());
    let mut stuck = pinned.tail(following("a", Start::First));
    cluster.block_on(async {
        append(&writer, "a", 1).await;
        assert_eq!((next_offset(&mut tail).await, next_offset(&mut stuck).await), (Ok(0), Ok(0)));
    });
    disk.leave_free(2 << 20);
    cluster.wait_status("n2", "its disk is full", |status| status.space.full);
    cluster.block_on(async {
        append(&writer, "a", 1).await;
        assert_eq!(next_offset(&mut tail).await, Ok(1));

        // A plain read returns stale data from the agent whose disk is full. A read-your-writes client fails over to
        // another agent.
        assert_eq!(lagging.stream_info("a").await.unwrap().unwrap().records, 1);
        assert_eq!(fresh[0].stream_info("a").await.unwrap().unwrap().records, 2);
        let mut last = fresh[1].tail(TailFrom { start: Start::Offset(1), ..TailFrom::default() });
        assert_eq!(next_offset(&mut last).await, Ok(1));
    });

    // A tail that may use only the agent with the full disk waits, reports the reason, and continues once that agent
    // has free space.
    wait_until("the pinned tail reports the stall", || stuck.trouble());
    disk.free();
    assert_eq!(cluster.block_on(next_offset(&mut stuck)), Ok(1));
}

pub(super) fn outside_agent(cluster: &Cluster) -> String {
    let is_outside = |name: &String| cluster.status(name).is_ok_and(|s| s.raft == "none" && s.leader.is_some());
    wait_until("an agent is outside the group", || cluster.running().into_iter().find(is_outside))
}

#[test]
fn agent_outside_raft_group_reports_current_log_offsets() {
    let cluster = Cluster::of(8);
    let name = outside_agent(&cluster);
    let (inside, outside) = (cluster.client("n1"), cluster.pinned_with_timeout(&name, WAIT_TIMEOUT));
    cluster.block_on(async {
        inside.append_once("first", &[record("quiet")]).await.unwrap();
        append(&inside, "a", 19).await;
        for before in [10, 15] {
            inside.keep(RetentionRequest::Trim { before }).await.unwrap();
            assert_eq!(outside.status().await.unwrap().first, before);
        }
        assert_eq!(outside.overview().await.unwrap().status.first, 15);
        assert_eq!(outside.wait_for(20).await, Ok(20));
        for (start, offset) in [(Start::BeforeEnd(10), 15), (Start::AfterFirst(1), 16)] {
            assert_eq!(next_offset(&mut outside.tail(following("a", start))).await, Ok(offset));
        }
        idle_until(&mut outside.tail(following("quiet", Start::Offset(1))), 20).await;
    });
    assert_eq!(cluster.run_via(&name, &["tail", "-o", "-10", "--stream", "a"]).ok().lines().count(), 5);
}

/// Readers compute their start from the first offset, so a slow replica must not make it stale.
#[test]
fn agent_outside_raft_group_waits_for_offsets_of_slow_replica() {
    let cluster = Cluster::of(8);
    let leader = cluster.leader();
    let (inside, outside) = (cluster.client("n1"), cluster.pinned_with_timeout(&outside_agent(&cluster), WAIT_TIMEOUT));
    cluster.block_on(async {
        append(&inside, "a", 20).await;
        assert_eq!(outside.status().await.unwrap().first, 0);
        inside.keep(RetentionRequest::Trim { before: 10 }).await.unwrap();
    });
    cluster.pause(&leader);
    let status = cluster.spawn_task(async move { outside.status().await });
    std::thread::sleep(Duration::from_millis(700));
    cluster.signal(&leader, "CONT");
    assert_eq!(cluster.block_on(status).unwrap().unwrap().first, 10);
}
