//! Measures the cost of an append in the node, without disk or network. The cost covers accepting the request,
//! assigning offsets, sealing (encoding and checksumming the log entry), Raft, applying the entry and responding.
//!
//! Runs a single-voter agent whose disk writes complete instantly: `cargo bench -p quorate --bench node`

use bytes::Bytes;
use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use quorate::record::Record;
use quorate_node::node::{
    Boot, Formation, GROWTH_DELAY_DEFAULT, Input, LOOK_FOR_DEFAULT, LogRef, NAME_HOLD_DEFAULT, Node, Options, Output,
    REPLICAS_MAX_DEFAULT, Reply, Request, RequestBody, StorageInput, StorageOutput,
};
use quorate_protocol::api::{Append, RequestKind};
use quorate_protocol::append_options::{AppendOptions, Idempotency, OpenProducerRequest, OpenProducerResponse};
use quorate_protocol::record::encode_batch;
use quorate_protocol::retention::{Policy, RetentionRequest};
use quorate_raft::wal::{Meta, Recovered};
use quorate_raft::{BootId, Mono, NodeId, Now, Wall};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Size of each record's value.
const VALUE_BYTES: usize = 256;
/// Simulated time after startup by which the agent is certain to lead the log that it bootstrapped.
const BOOTSTRAP_DONE_US: u64 = 60_000_000;

/// A single-voter node with a simulated clock and disk.
struct SingleNode {
    node: Node,
    now: Now,
    requester: Arc<str>,
    /// Write completions that have not been delivered to the node yet.
    write_completions: VecDeque<Input>,
    next: u64,
    responses: u64,
    /// The idempotent producer that the benchmark has opened, if any. When set, all appends are sent through it.
    producer: Option<OpenProducerResponse>,
}

impl SingleNode {
    fn new() -> Self {
        let id = NodeId::new(42).expect("not zero");
        let options = Options {
            name: "a".into(),
            version: "bench".into(),
            tags: BTreeMap::new(),
            advertise: ([10, 0, 0, 1], 7373).into(),
            formation: Formation { bootstrap: true, seeds: Vec::new(), look_for: LOOK_FOR_DEFAULT, expect: 0 },
            keys: Arc::new(quorate_node::bootstrap::NoKeys),
            fresh_log_id: [7; 16],
            boot: BootId(1),
            seed: 1,
            raft: quorate_raft::Options::default(),
            membership: quorate_membership::Options::lan(),
            record_bytes_max: 1 << 20,
            voters_target: 5,
            replicas_max: REPLICAS_MAX_DEFAULT,
            name_hold: NAME_HOLD_DEFAULT,
            checkpoint_entries: u64::MAX,
            checkpoint_bytes: u64::MAX,
            growth_patience: GROWTH_DELAY_DEFAULT,
            autopilot: Default::default(),
            feature_level: quorate_node::node::level::FEATURE_LEVEL,
            disk_reserve_bytes: 0,
        };
        let mut meta = Meta::new([1; 16], id);
        meta.boot_epoch = 1;
        let boot = Boot {
            meta,
            recovered: Recovered::default(),
            checkpoints: Default::default(),
            control: Vec::new(),
            known: Vec::new(),
            record: Default::default(),
            tags: BTreeMap::new(),
            facts: Default::default(),
        };
        let now = Now { mono: Mono(0), wall: Wall(1_700_000_000_000_000) };
        let node = Node::restore(options, boot, now).expect("legal options");
        let requester = "client bench (append)".into();
        let mut single =
            Self { node, now, requester, write_completions: VecDeque::new(), next: 0, responses: 0, producer: None };
        while let Some(due) = single.node.poll_timeout().filter(|due| due.0 < BOOTSTRAP_DONE_US) {
            single.now.mono = single.now.mono.max(due);
            single.drive(Input::Timeout);
        }
        let batches = single.batches(1);
        single.append(batches);
        assert_eq!(single.responses, 1, "it leads its own log");
        single
    }

    /// Handles `input` and processes all resulting outputs, completing disk writes immediately.
    fn drive(&mut self, input: Input) {
        self.node.handle(self.now, input);
        loop {
            while let Some(output) = self.node.poll_output() {
                match output {
                    Output::Storage(_, StorageOutput::Write { ticket, .. }) => {
                        self.write_completions.push_back(Input::Storage(LogRef::Main, StorageInput::Written { ticket }))
                    }
                    Output::Answer { result, .. } => {
                        assert!(result.is_ok(), "{result:?}");
                        if let Ok(Reply::Opened(opened)) = result {
                            self.producer = Some(opened);
                        }
                        self.responses += 1;
                    }
                    _ => {}
                }
            }
            let Some(completion) = self.write_completions.pop_front() else { break };
            self.node.handle(self.now, completion);
        }
    }

    /// Submits the request, runs the node until it has responded, and returns the node.
    fn after_request(mut self, kind: RequestKind) -> Self {
        let request = self.new_request(RequestBody::Ask(kind));
        self.drive(request);
        while self.responses < self.next {
            self.advance_clock();
            self.drive(Input::Timeout);
        }
        self
    }

    /// Creates a node with a retention policy, so that old records are trimmed continuously.
    fn with_policy() -> Self {
        Self::new().after_request(RequestKind::Keep {
            ask: RetentionRequest::Keep(Policy::new(None, Some(1 << 20), None)),
            timeout_ms: 10_000,
        })
    }

    fn with_producer() -> Self {
        let single = Self::new();
        let opening = OpenProducerRequest { who: single.requester.to_string(), name: "bench".into(), claim: 1 };
        single.after_request(RequestKind::Open { opening, timeout_ms: 10_000 })
    }

    /// Encodes `n` records as a client would. Encoding is not part of the measured work.
    fn batches(&self, n: u64) -> Vec<Bytes> {
        let record = |i: u64| Record::of(vec![(self.next + i) as u8; VALUE_BYTES]);
        if self.producer.is_some() {
            // A producer sends all pending appends as one request.
            return vec![encode_batch((0..n).map(record).collect::<Vec<_>>().iter()).expect("legal records")];
        }
        (0..n).map(|i| encode_batch([record(i)].iter()).expect("a legal record")).collect()
    }

    /// Builds the next append request.
    fn request(&mut self, batch: Bytes) -> Input {
        let append = Append { timeout_ms: 10_000, hops: 0, on_behalf_of: self.requester.clone(), batch };
        let Some(producer) = &mut self.producer else { return self.new_request(RequestBody::Append(append)) };
        let idempotency = Idempotency::Producer { name: "bench".into(), token: producer.token, at: producer.appended };
        producer.appended += u64::from(quorate_protocol::record::count(&append.batch).expect("a batch"));
        self.new_request(RequestBody::AppendOnTerms(
            append,
            Box::new(AppendOptions::new(Some(idempotency), Vec::new())),
        ))
    }

    fn new_request(&mut self, what: RequestBody) -> Input {
        self.next += 1;
        let deadline = self.now.mono.after(Duration::from_secs(10));
        Input::Request(LogRef::Main, Request { id: self.next, who: self.requester.clone(), deadline, what })
    }

    /// Advances the clock by 100 µs, about the write latency of a fast disk.
    fn advance_clock(&mut self) {
        self.now.mono.0 += 100;
        self.now.wall.0 += 100;
    }

    /// Submits appends sequentially, processing each response before the next request.
    fn append(&mut self, batches: Vec<Bytes>) {
        for batch in batches {
            self.advance_clock();
            let request = self.request(batch);
            self.drive(request);
        }
    }

    /// Submits all appends before polling the node for output, then processes the responses.
    fn append_concurrently(&mut self, batches: Vec<Bytes>) {
        self.advance_clock();
        for batch in batches {
            let request = self.request(batch);
            self.node.handle(self.now, request);
        }
        self.drive(Input::Timeout);
    }
}

fn appends(criterion: &mut Criterion) {
    appends_to(criterion, "node, appends of 256 bytes", SingleNode::new);
    appends_to(criterion, "with a policy", SingleNode::with_policy);
    appends_to(criterion, "with a producer", SingleNode::with_producer);
}

fn appends_to(criterion: &mut Criterion, name: &str, new: fn() -> SingleNode) {
    let mut benches = criterion.benchmark_group(name);
    benches.throughput(Throughput::Elements(1));
    benches.bench_function("one at a time", |bencher| {
        let single = std::cell::RefCell::new(new());
        bencher.iter_batched(
            || single.borrow().batches(1),
            |batches| single.borrow_mut().append(batches),
            BatchSize::SmallInput,
        );
        let single = single.into_inner();
        assert_eq!(single.responses, single.next);
    });
    for concurrency in [64, 1024] {
        benches.throughput(Throughput::Elements(concurrency));
        benches.bench_function(BenchmarkId::new("together", concurrency), |bencher| {
            let single = std::cell::RefCell::new(new());
            bencher.iter_batched(
                || single.borrow().batches(concurrency),
                |batches| single.borrow_mut().append_concurrently(batches),
                BatchSize::SmallInput,
            );
            let single = single.into_inner();
            assert_eq!(single.responses, single.next);
        });
    }
}

criterion_group! {
    name = benches;
    config = Criterion::default().warm_up_time(Duration::from_secs(1)).measurement_time(Duration::from_secs(3));
    targets = appends
}
criterion_main!(benches);
