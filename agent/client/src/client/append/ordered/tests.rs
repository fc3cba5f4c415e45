//! Tests of the ordered writer against a mock log that rejects requests, is slow or does not respond.

use super::*;
use quorate_protocol::api::{Effect, Failure};
use std::sync::Mutex;

/// A mock log that stores the appended values, grouped by request.
#[derive(Clone, Default)]
struct MockLog(Arc<Mutex<Vec<Vec<String>>>>);

impl MockLog {
    fn append(&self, batch: &Bytes) -> Appended {
        let mut log = self.0.lock().unwrap();
        let first: usize = log.iter().map(Vec::len).sum();
        let values: Vec<String> = values(batch);
        let last = first + values.len() - 1;
        log.push(values);
        Appended { first: first as u64, last: last as u64, term: 1, time: 1, lamport: 1, deduped: false }
    }

    fn values(&self) -> Vec<String> {
        self.0.lock().unwrap().concat()
    }

    fn requests(&self) -> usize {
        self.0.lock().unwrap().len()
    }
}

fn values(batch: &Bytes) -> Vec<String> {
    let records = decode_batch(batch).unwrap();
    records.iter().map(|stored| String::from_utf8(stored.record.value.to_vec()).unwrap()).collect()
}

fn failed(code: Code, effect: Effect) -> ClientError {
    ClientError::Failed(Failure { code, effect, what: "no".into(), hint: String::new() })
}

/// Submits all batches at once, and returns the writer's result and the result of each batch.
async fn write<F, A>(batches: &[&[&str]], append: F) -> (Result<u64, Stopped>, Vec<Result<(u64, u64), Stopped>>)
where
    F: Fn(Bytes, usize) -> A,
    A: Future<Output = Result<Appended, BatchError>>,
{
    let (queue, queued_batches) = mpsc::unbounded_channel();
    let capacity = Arc::new(Semaphore::new(batches.len()));
    let mut pending = Vec::new();
    for values in batches {
        let records: Vec<_> = values.iter().map(|value| Record::of(value.to_string())).collect();
        let (notification, outcome) = oneshot::channel();
        let batch = encode(&records, 8).map_err(|cause| BatchError { cause, record: Some(0) });
        let capacity = capacity.clone().try_acquire_owned().unwrap();
        queue
            .send(QueuedBatch { batch, records: records.len() as u64, result_tx: notification, _permit: capacity })
            .unwrap();
        pending.push(Pending(outcome));
    }
    drop(queue);
    let result = drive(queued_batches, Arc::default(), capacity, append).await;
    let mut notification = Vec::new();
    for outcome in pending {
        notification.push(outcome.await.map(|acked| (acked.first, acked.last)));
    }
    (result, notification)
}

#[tokio::test]
async fn queued_batches_share_one_request_and_get_own_offsets() {
    let log = MockLog::default();
    let (result, notification) = write(&[&["a", "b"], &["c"], &["d", "e"]], async |batch, records| {
        assert_eq!(values(&batch).len(), records);
        Ok(log.append(&batch))
    })
    .await;
    assert_eq!((result, log.requests()), (Ok(5), 1));
    assert_eq!(notification, [Ok((0, 1)), Ok((2, 2)), Ok((3, 4))]);
    assert_eq!(log.values(), ["a", "b", "c", "d", "e"]);
}

/// The batches before the rejected one are appended, and the error identifies the offending record.
#[tokio::test]
async fn batches_after_rejected_record_are_not_appended() {
    let log = MockLog::default();
    let refuses = async |batch: Bytes, _| match values(&batch).iter().position(|value| value == "bad") {
        None => Ok(log.append(&batch)),
        Some(at) => Err(BatchError { cause: failed(Code::Invalid, Effect::NotApplied), record: Some(at as u64) }),
    };
    let batches: [&[&str]; 6] = [&["a"], &["b"], &["c"], &["d", "bad"], &["e"], &["f"]];
    let (result, notification) = write(&batches, refuses).await;
    let stopped = result.unwrap_err();
    assert_eq!((stopped.appended, stopped.unknown, stopped.refused), (3, 0, Some(4)));
    assert_eq!(log.values(), ["a", "b", "c"]);
    assert_eq!(notification.iter().filter(|notification| notification.is_ok()).count(), 3);
    assert!(notification[3..].iter().all(|notification| *notification == Err(stopped.clone())), "{notification:?}");
}

/// A record that fails client-side validation is never sent, and neither are the records after it.
#[tokio::test]
async fn oversized_record_stops_writer_after_earlier_batches() {
    let log = MockLog::default();
    let (result, _) = write(&[&["a"], &["far too long"], &["b"]], async |batch, _| Ok(log.append(&batch))).await;
    let stopped = result.unwrap_err();
    assert_eq!((stopped.appended, stopped.refused, log.values()), (1, Some(1), vec!["a".to_owned()]));
    assert!(stopped.to_string().contains("after 1 records"), "{stopped}");
}

/// The error reports the number of records whose outcome is unknown.
#[tokio::test]
async fn writer_stops_sending_after_unknown_outcome() {
    let requests = Mutex::new(0);
    let (result, notification) = write(&[&["a"], &["b", "c"]], async |_, _| {
        *requests.lock().unwrap() += 1;
        Err(ClientError::Unknown { why: "gone".into() }.into())
    })
    .await;
    let stopped = result.unwrap_err();
    assert_eq!((stopped.appended, stopped.unknown, stopped.refused), (0, 3, None));
    assert_eq!((*requests.lock().unwrap(), notification.iter().all(Result::is_err)), (1, true));
    assert!(stopped.to_string().contains("next 3 records were appended all together or not at all"), "{stopped}");
}

/// A missing quorum is not the fault of any one batch, so the writer does not split the request to retry its batches
/// separately.
#[tokio::test]
async fn no_quorum_error_does_not_split_and_resend_batches() {
    let requests = Mutex::new(0);
    let (result, _) = write(&[&["a"], &["b"]], async |_, _| {
        *requests.lock().unwrap() += 1;
        Err(failed(Code::NoQuorum, Effect::NotApplied).into())
    })
    .await;
    assert_eq!((result.unwrap_err().unknown, *requests.lock().unwrap()), (0, 1));
}

/// Requests grow on a fast link and shrink on a slow one.
#[test]
fn request_size_adapts_to_latency_within_bounds() {
    let mut sizer = RequestSizer { bytes: REQUEST_BYTES_INITIAL, batches: 1 };
    sizer.on_response(REQUEST_BYTES_INITIAL, Duration::from_millis(1));
    assert_eq!((sizer.bytes, sizer.batches), (2 * REQUEST_BYTES_INITIAL, usize::MAX));
    sizer.on_response(10, Duration::from_millis(1));
    assert_eq!(sizer.bytes, 2 * REQUEST_BYTES_INITIAL, "a small request says nothing about a large one");
    for _ in 0..20 {
        sizer.on_response(sizer.bytes, Duration::from_millis(1));
    }
    assert_eq!(sizer.bytes, REQUEST_BYTES_MAX);
    for _ in 0..20 {
        sizer.on_response(sizer.bytes, Duration::from_secs(1));
    }
    assert_eq!(sizer.bytes, REQUEST_BYTES_MIN);
}
