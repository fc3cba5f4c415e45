//! Producer epochs across the rise to feature level 11, and deleted records across a change of leader.

use super::plan;
use crate::machine::dedup::hash_of;
use crate::machine::internal_command::{self, InternalCommand};
use crate::node::Reply;
use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::fence_request::{Batch, FenceRequest};
use crate::sim::history::batch;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::store_request::decode;
use crate::sim::world::World;
use bytes::BytesMut;
use quorate_protocol::api::deletions::DeletedEnd;
use quorate_protocol::api::{Code, OpenProducerRequest};
use quorate_protocol::limits::STREAM_DEFAULT;
use quorate_protocol::producer_epoch::{ProducerEpoch, claim_of};
use quorate_protocol::record::dedup_header::{DedupHeader, DedupSource, join_with_dedup_header};
use quorate_raft::wal::EntryKind;
use std::collections::BTreeSet;

fn send(w: &mut World, request: FenceRequest) -> Result<Reply, Code> {
    let operation = w.send_fence_request(w.leader().unwrap(), request, 5 * SECOND);
    w.wait_for_response(operation).map_err(|failure| failure.code)
}

#[test]
fn epoch_from_before_level_11_fences_older_ones_before_it_appends_again() {
    let mut tokens = [0; 2];
    let w = &mut World::with_old_log(plan(1), 1, 10, |history| {
        let ids = [0, 1].map(|epoch| {
            let name = ProducerEpoch { id: 1, epoch, topic: "t" }.name();
            let id = hash_of("", &name);
            let opening = OpenProducerRequest { who: String::new(), claim: claim_of(&name), name };
            history.push(EntryKind::Normal, 0, &internal_command::encode(0, &[InternalCommand::Open(opening)]));
            id
        });
        tokens = ids.map(|id| history.state.once.producers.get(id).unwrap().opened().token);
        // At this level, the older epoch can still append after the newer one.
        for epoch in [1, 0] {
            let key = DedupSource::Producer { id: ids[epoch], token: tokens[epoch], at: 0 };
            let header =
                DedupHeader { key, commit: None, progress: None, fingerprint: None, count: 1, lease_clock_s: 0 };
            let mut joined = BytesMut::new();
            join_with_dedup_header(&mut joined, &batch(10 * epoch as u64, 1), &header).unwrap();
            history.push_batch(1, joined);
        }
    });
    let open = |w: &mut World, epoch| match send(w, FenceRequest::Open { epoch }) {
        Ok(Reply::Opened(opened)) => opened.token,
        other => panic!("{other:?}"),
    };
    let produce = |w: &mut World, epoch: usize, at| {
        let batch = Batch { first: 10 * epoch as u64 + at, count: 1, at };
        send(w, FenceRequest::Produce { epoch, token: tokens[epoch], batch }).map(drop)
    };
    w.wait_for("the level is raised", 5 * SECOND, |w| w.checker.is_fencing());
    assert_eq!([produce(w, 1, 0), produce(w, 1, 1)], [Ok(()), Err(Code::NotFound)]);
    assert_eq!(open(w, 1), tokens[1]);
    assert_eq!([produce(w, 1, 1), produce(w, 0, 1)], [Ok(()), Err(Code::Conflict)]);
}

#[test]
fn consecutive_appends_of_a_producer_share_an_entry_and_keep_their_offsets() {
    let w = &mut World::formed(3);
    w.wait_for("the level is raised", 5 * SECOND, |w| w.checker.is_fencing());
    let leader = w.leader().unwrap();
    let Ok(Reply::Opened(opened)) = send(w, FenceRequest::Open { epoch: 0 }) else { panic!("not opened") };
    let mut produce_together = |positions: &[u64]| {
        let batches = positions.iter().map(|&at| Batch { first: 100 + at, count: 2, at });
        let requests = batches.map(|batch| FenceRequest::Produce { epoch: 0, token: opened.token, batch });
        let operations = Vec::from_iter(requests.map(|request| w.send_fence_request(leader, request, SECOND)));
        Vec::from_iter(operations.into_iter().map(|operation| match w.wait_for_response(operation) {
            Ok(Reply::Appended(appended)) => (appended.first, appended.time, appended.deduped),
            other => panic!("{other:?}"),
        }))
    };
    // The third overtakes the second, and the fourth is sent twice.
    let results = produce_together(&[0, 4, 2, 6, 6, 8]);
    assert_eq!(Vec::from_iter(results.iter().map(|(first, ..)| *first)), [0, 4, 2, 6, 6, 8]);
    assert_eq!(results.iter().filter(|(.., is_duplicate)| *is_duplicate).count(), 1);
    let entries = BTreeSet::from_iter(results.iter().map(|(_, time, _)| *time));
    assert!(entries.len() <= 3, "{results:?}");
    let retries = produce_together(&[2, 4, 6]);
    assert_eq!(Vec::from_iter(retries.iter().map(|(first, ..)| *first)), [2, 4, 6]);
}

#[test]
fn next_leader_reports_the_last_deleted_record_of_each_stream() {
    let w = &mut World::formed(3);
    let leader = w.leader().unwrap();
    // Every third record, from offset 0 on, is in the stream "other".
    (0..12).for_each(|_| w.append_ok(leader));
    w.send_request(None, leader, OperationKind::Trim { before: 6 }, SECOND);
    let until = w.at + SECOND;
    while w.checker.first_offset() == 0 && w.at < until {
        w.run_to(w.at + MS / 100);
    }
    w.act(&Action::Crash { agent: leader, down_us: 60 * SECOND });
    assert_eq!((w.checker.first_offset(), w.checker.fencing.reported_until), (6, 0));
    w.check_fences_after_faults();
    for (stream, end) in [("other", 4), (STREAM_DEFAULT, 6), ("unused", 0)] {
        let outcome = OperationOutcome::Answered(Ok(send(w, FenceRequest::DeletedEnd(stream)).unwrap()));
        assert_eq!(decode(&outcome), Some(DeletedEnd { min: end, max: end, log_first: 6 }), "{stream}");
    }
}
