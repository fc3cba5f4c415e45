//! Checks that concurrent requests for keys are linearizable, while leaders are killed and a proxy drops responses.

use crate::harness::api::{API, Api, Reply, cluster_of};
use crate::harness::cluster::wait_until;
use crate::http::keys::writer;
use porcupine_rs::{Model, Operation};
use std::assert_matches;
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

const AGENTS: [&str; 3] = ["n1", "n2", "n3"];
const CLIENTS: u32 = 6;
/// The clients move to a new key after this many operations, so that each history has few with an unknown outcome.
const OPERATIONS_PER_KEY: u64 = 100;
const OPERATIONS_PER_KILL: u64 = 300;
/// The proxy drops one in this many responses.
const DROP_INTERVAL: u64 = 20;

/// An operation with its result. Each value is written once, so it identifies a revision.
#[derive(Clone, Copy, Debug)]
enum Step {
    Read(Option<u64>),
    /// `new` is `None` for a delete, and `succeeded` if the outcome is unknown.
    Write {
        expected: Option<Option<u64>>,
        new: Option<u64>,
        succeeded: Option<bool>,
    },
}

#[derive(Clone)]
struct Register;

impl Model for Register {
    type State = Option<u64>;
    type Op = Step;
    type Metadata = ();

    fn init() -> Option<u64> {
        None
    }

    fn step(state: &Option<u64>, step: &Step) -> (bool, Option<u64>) {
        match *step {
            Step::Read(value) => (value == *state, *state),
            Step::Write { expected, new, succeeded } => {
                let holds = expected.is_none_or(|expected| expected == *state);
                (succeeded.is_none_or(|succeeded| succeeded == holds), if holds { new } else { *state })
            }
        }
    }
}

#[derive(Default)]
struct Run {
    agents: Mutex<BTreeMap<&'static str, SocketAddr>>,
    connections: AtomicU64,
    responses: AtomicU64,
    /// Orders the starts and ends of operations.
    clock: AtomicU64,
    operations: AtomicU64,
    repetitions: AtomicU64,
    not_applied: AtomicU64,
    is_over: AtomicBool,
}

impl Run {
    fn now(&self) -> i64 {
        self.clock.fetch_add(1, SeqCst) as i64
    }

    /// Forwards a connection to the next agent, and closes it in place of some responses.
    fn forward(&self, mut client: TcpStream) -> io::Result<()> {
        let name = AGENTS[self.connections.fetch_add(1, SeqCst) as usize % AGENTS.len()];
        let addr = self.agents.lock().unwrap()[name];
        let mut agent = TcpStream::connect(addr)?;
        client.set_nodelay(true).and(agent.set_nodelay(true))?;
        let (mut requests, mut upstream) = (client.try_clone()?, agent.try_clone()?);
        thread::spawn(move || (io::copy(&mut requests, &mut upstream), upstream.shutdown(Shutdown::Both)));
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = agent.read(&mut buffer)
            && !self.responses.fetch_add(1, SeqCst).is_multiple_of(DROP_INTERVAL)
            && client.write_all(&buffer[..count]).is_ok()
        {}
        client.shutdown(Shutdown::Both)
    }

    /// Sends a request until it has a result, or only once.
    fn send(&self, repeats: bool, request: impl Fn() -> Option<Reply>) -> Option<Reply> {
        loop {
            let reply = request();
            let has_result = reply.as_ref().is_some_and(|reply| !matches!(reply.status, 429 | 503 | 504));
            if has_result || !repeats || self.is_over.load(SeqCst) {
                return reply.filter(|reply| has_result || !repeats && reply.json()["outcome"] == "not_applied");
            }
            self.repetitions.fetch_add(1, SeqCst);
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// Runs operations until the end, and returns each with its key.
    fn work(&self, api: &Api, client: u32) -> Vec<(u64, Operation<Register>)> {
        let (mut history, mut seen) = (Vec::new(), BTreeMap::<u64, (u64, String)>::new());
        while !self.is_over.load(SeqCst) {
            let number = self.operations.fetch_add(1, SeqCst);
            let (key, call_time) = (number / OPERATIONS_PER_KEY, self.now());
            let (path, id) = (format!("/v1/kv?key={key}"), number.to_string());
            let random = xxhash_rust::xxh3::xxh3_64(id.as_bytes());
            let (kind, has_id) = (random % 10, !(random / 10).is_multiple_of(4));
            let known = seen.remove(&key);
            let mut remember = |value, reply: &Reply| seen.insert(key, (value, reply.header("etag").unwrap().into()));
            let step = if kind < 4 {
                let Some(reply) = self.send(true, || api.try_send("GET", &path, &[], b"").ok()) else { continue };
                assert_matches!(reply.status, 200 | 404, "{}", reply.text());
                let value = (reply.status == 200).then(|| reply.text().parse().unwrap());
                Step::Read(value.inspect(|value| _ = remember(*value, &reply)))
            } else {
                let (method, new) = if kind == 4 { ("DELETE", None) } else { ("PUT", Some(number)) };
                let expected = (kind > 5).then(|| known.as_ref().map(|(value, _)| *value));
                let condition = known.as_ref().map_or(("If-None-Match", "*"), |(_, etag)| ("If-Match", etag));
                let headers = [expected.map(|_| condition), has_id.then_some(("Idempotency-Key", &*id))];
                let headers: Vec<_> = headers.into_iter().flatten().collect();
                let reply = self.send(has_id, || api.try_send(method, &path, &headers, id.as_bytes()).ok());
                if let Some(reply) = reply.as_ref().filter(|reply| !matches!(reply.status, 200 | 412)) {
                    // The history lacks this write, so the check fails if a read finds it.
                    assert_matches!(reply.status, 429 | 503, "{}", reply.text());
                    self.not_applied.fetch_add(1, SeqCst);
                    continue;
                }
                if let Some((value, reply)) = new.zip(reply.as_ref().filter(|reply| reply.status == 200)) {
                    remember(value, reply);
                }
                Step::Write { expected, new, succeeded: reply.map(|reply| reply.status == 200) }
            };
            let return_time = if matches!(step, Step::Write { succeeded: None, .. }) { i64::MAX } else { self.now() };
            history
                .push((key, Operation { client_id: Some(client), call_time, return_time, op: step, metadata: None }));
        }
        history
    }
}

/// Ends the run when it is dropped, also by a panic.
struct Ending<'a>(&'a Run, SocketAddr);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
        // Wakes the proxy.
        let _ = TcpStream::connect(self.1);
    }
}

#[test]
fn histories_of_keys_are_linearizable() {
    let kills = std::env::var("QUORATE_KILLS").map_or(2, |kills| kills.parse().unwrap());
    let mut cluster = cluster_of(3);
    let token = writer(&cluster, "n1", "app").token.unwrap();
    let run = Arc::new(Run::default());
    run.agents.lock().unwrap().extend(AGENTS.map(|name| (name, Api::at(&cluster, name, &token).addr)));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = listener.local_addr().unwrap();

    let mut histories = BTreeMap::<u64, Vec<Operation<Register>>>::new();
    thread::scope(|scope| {
        let (run, token, ending) = (&run, &token, Ending(&run, proxy));
        scope.spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !run.is_over.load(SeqCst)) {
                let run = Arc::clone(run);
                thread::spawn(move || run.forward(client));
            }
        });
        let start = |client| scope.spawn(move || run.work(&Api::new(proxy, Some(token)), client));
        let clients: Vec<_> = (0..CLIENTS).map(start).collect();
        let wait_for_progress = || {
            let goal = run.operations.load(SeqCst) + OPERATIONS_PER_KILL;
            wait_until("the clients make progress", || (run.operations.load(SeqCst) >= goal).then_some(()));
        };
        for _ in 0..kills {
            wait_for_progress();
            let leader = cluster.leader();
            cluster.kill(&leader);
            cluster.leader_other_than(&leader);
            cluster.restart(&leader, &API);
            let addr = Api::at(&cluster, &leader, token).addr;
            *run.agents.lock().unwrap().get_mut(&*leader).unwrap() = addr;
        }
        wait_for_progress();
        drop(ending);
        for (key, operation) in clients.into_iter().flat_map(|client| client.join().unwrap()) {
            histories.entry(key).or_default().push(operation);
        }
    });

    for (key, history) in &histories {
        assert!(porcupine_rs::check_operations(history), "the key {key} is not linearizable: {:#?}", describe(history));
    }
    let count = |test: fn(&Step) -> bool| histories.values().flatten().filter(|it| test(&it.op)).count();
    let swapped = count(|step| matches!(step, Step::Write { expected: Some(Some(_)), succeeded: Some(true), .. }));
    let conflicts = count(|step| matches!(step, Step::Write { succeeded: Some(false), .. }));
    let unknown = count(|step| matches!(step, Step::Write { succeeded: None, .. }));
    println!(
        "{kills} kills, {} operations on {} keys: {swapped} swaps, {conflicts} conflicts, {unknown} unknown, {} not applied; \
         {} responses dropped, {} requests repeated",
        count(|_| true),
        histories.len(),
        run.not_applied.load(SeqCst),
        run.responses.load(SeqCst) / DROP_INTERVAL,
        run.repetitions.load(SeqCst),
    );
    assert!(swapped > 0 && conflicts > 0 && run.repetitions.load(SeqCst) > 0);
}

fn describe(history: &[Operation<Register>]) -> Vec<String> {
    history.iter().map(|it| format!("{}..{} {:?}", it.call_time, it.return_time, it.op)).collect()
}
