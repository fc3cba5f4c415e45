//! Tests of concurrent plain appends that share a request.

use super::*;
use futures_util::FutureExt;
use futures_util::future::join_all;
use quorate_protocol::record::decode_batch;

const APPENDS: usize = 200;

/// What a mock agent has received.
#[derive(Default)]
struct Received {
    /// The values of the acknowledged records, by offset.
    log: Vec<String>,
    /// The number of appends that each request stated.
    requests: Vec<u32>,
}

/// Connects to an agent that acknowledges a request unless `react` has another reaction to its values.
async fn connect(
    react: impl Fn(&[String]) -> Option<Reaction> + Send + Sync + 'static,
) -> (Client, Arc<Mutex<Received>>) {
    let cluster = MockCluster::new();
    let received = Arc::<Mutex<Received>>::default();
    let shared = Arc::clone(&received);
    let agent = cluster.mock_agent("a", move |request| {
        let (batch, appends) = match request {
            Request::Append(append) => (append.batch, 1),
            Request::OnTerms(append, options) => (append.batch, options.merged.unwrap()),
            _ => return Reaction::Silence,
        };
        let records = decode_batch(&batch).unwrap().into_iter();
        let values: Vec<_> = records.map(|stored| String::from_utf8(stored.record.value.into()).unwrap()).collect();
        let mut received = shared.lock().unwrap();
        received.requests.push(appends);
        react(&values).unwrap_or_else(|| {
            let response = acked(received.log.len() as u64, values.len() as u64);
            received.log.extend(values);
            Reaction::Respond(response)
        })
    });
    let client = cluster.client([&agent]);
    client.session(Instant::now() + TEST_TIMEOUT).await.unwrap();
    (client, received)
}

/// Returns the values of append `number`, of which there are one to three.
fn values(number: usize) -> Vec<String> {
    (0..=number % 3).map(|record| format!("{number}.{record}")).collect()
}

async fn append_all(client: &Client) -> Vec<Result<Appended, ClientError>> {
    let append = async |number| client.append(&values(number).into_iter().map(Record::of).collect::<Vec<_>>()).await;
    join_all((0..APPENDS).map(append)).await
}

/// Checks that the log has the acknowledged appends at their offsets, and nothing else.
fn assert_stored(results: &[Result<Appended, ClientError>], log: &[String]) {
    let acked = || results.iter().enumerate().filter_map(|(number, result)| Some((number, result.as_ref().ok()?)));
    for (number, appended) in acked() {
        assert_eq!(log[appended.first as usize..=appended.last as usize], values(number));
    }
    assert_eq!(log.len(), acked().map(|(number, _)| values(number).len()).sum::<usize>());
}

#[tokio::test]
async fn concurrent_appends_share_requests_that_count_each_of_them() {
    let (client, received) = connect(|_| None).await;
    let results = append_all(&client).await;
    let Received { log, requests } = &*received.lock().unwrap();
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_stored(&results, log);
    assert_eq!((requests.iter().sum::<u32>() as usize, requests.len() < APPENDS), (APPENDS, true));
}

#[tokio::test]
async fn refusal_fails_only_the_appends_that_caused_it() {
    let is_forbidden = |value: &String| value.ends_with("7.0");
    let refusal = || Reaction::Respond(failed(Code::NotAuthorised, Effect::NotApplied));
    let (client, received) = connect(move |values| values.iter().any(is_forbidden).then(refusal)).await;
    let results = append_all(&client).await;
    let Received { log, requests } = &*received.lock().unwrap();
    assert!(requests.iter().any(|appends| *appends > 1));
    assert!(results.iter().enumerate().all(|(number, result)| result.is_err() == (number % 10 == 7)), "{results:?}");
    assert_stored(&results, log);
}

#[tokio::test]
async fn appends_are_retried_after_a_temporary_failure() {
    let is_first = std::sync::atomic::AtomicBool::new(true);
    let busy = || Reaction::Respond(failed(Code::Busy, Effect::NotApplied));
    let react = move |values: &[String]| (values.len() > 3 && is_first.swap(false, Ordering::Relaxed)).then(busy);
    let (client, received) = connect(react).await;
    let results = append_all(&client).await;
    let Received { log, requests } = &*received.lock().unwrap();
    assert!(results.iter().all(Result::is_ok) && requests.iter().sum::<u32>() as usize > APPENDS, "{results:?}");
    assert_stored(&results, log);
}

#[tokio::test]
async fn appends_that_may_have_been_applied_are_not_resent() {
    let unknown = [Code::Unknown, Code::NoQuorum, Code::NoSpace].map(|code| failed(code, Effect::Unknown));
    for response in unknown.into_iter().chain([acked(0, 10_000)]) {
        let (client, received) = connect(move |_| Some(Reaction::Respond(response.clone()))).await;
        for result in append_all(&client).await {
            assert_eq!(result.unwrap_err().effect(), Effect::Unknown);
        }
        assert_eq!(received.lock().unwrap().requests.iter().sum::<u32>() as usize, APPENDS);
    }
}

#[tokio::test]
async fn append_keeps_its_own_deadline() {
    let (client, _) = connect(|_| Some(Reaction::Silence)).await;
    let (records, short) = ([Record::of("x")], Duration::from_millis(50));
    let patient = || client.append_within(&records, Duration::MAX);
    tokio::select! {
        biased;
        result = patient() => panic!("{result:?}"),
        result = async { tokio::join!(client.append_within(&records, short), sleep(2 * short)).0 } => result.unwrap_err(),
        result = patient() => panic!("{result:?}"),
        () = sleep(TEST_TIMEOUT) => panic!("the append has outlasted its timeout"),
    };
}

#[tokio::test]
async fn request_survives_cancelled_appends_unless_all_are_cancelled() {
    let (client, received) = connect(|_| None).await;
    assert!(client.append(&[Record::of("never sent")]).now_or_never().is_none());
    let (first, second) = ([Record::of("cancelled")], [Record::of("kept")]);
    let (mut cancelled, mut kept) = (Box::pin(client.append(&first)), Box::pin(client.append(&second)));
    assert!((&mut cancelled).now_or_never().is_none() && (&mut kept).now_or_never().is_none());
    drop(cancelled);
    let offset = kept.await.unwrap().first;
    let log = &received.lock().unwrap().log;
    assert!(log[offset as usize] == "kept" && log.iter().all(|value| value != "never sent"), "{log:?}");
}

#[tokio::test]
async fn append_does_not_depend_on_the_runtime_of_another() {
    for is_answered in [true, false] {
        let (client, _) = connect(move |_| (!is_answered).then_some(Reaction::Silence)).await;
        let (records, timeout) = ([Record::of("x")], if is_answered { TEST_TIMEOUT } else { TEST_TIMEOUT / 100 });
        let append = || Box::pin(client.append_within(&records, timeout));
        let other = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let (mut first, mut second) = (append(), append());
        let entered = other.enter();
        assert!((&mut first).now_or_never().is_none());
        drop(entered);
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        other.shutdown_background();
        assert_eq!(second.await.is_ok(), is_answered);
    }
}
