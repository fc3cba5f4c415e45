//! Benchmarks of the gossip state machine: answering a ping, handling one membership update, and one idle second.
//!
//! Run with `cargo bench -p quorate-membership --bench gossip`. The times exclude the network.

#![allow(clippy::unwrap_used)]

use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use quorate_membership::{Input, Local, Membership, Mono, Now, Options, Output, Tags};
use std::hint::black_box;
use std::net::SocketAddr;

const SIZES: [u64; 4] = [10, 100, 1_000, 5_000];
/// Encoded size of an identity with an IPv4 address, in bytes.
const IDENTITY: usize = 35;

fn addr(node: u64) -> SocketAddr {
    SocketAddr::from(([10, 0, (node >> 8) as u8, node as u8], 7373))
}

fn identity(node: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(IDENTITY);
    for part in [node, 1, 1] {
        out.extend(part.to_be_bytes());
    }
    out.extend([0; 4]);
    out.extend([4, 10, 0, (node >> 8) as u8, node as u8]);
    out.extend(7373u16.to_be_bytes());
    out
}

/// Builds a datagram from `from` to node 1. The datagram carries the encoded `message`, and one SWIM "alive" update for
/// each (node, incarnation) pair in `members`.
fn datagram(from: u64, message: &[u8], members: &[(u64, u16)]) -> Vec<u8> {
    let mut foca = identity(from);
    foca.extend([0; 2]);
    foca.extend(identity(1));
    foca.extend(message);
    foca.extend((members.len() as u16).to_be_bytes());
    for (node, incarnation) in members {
        foca.extend(identity(*node));
        foca.extend(incarnation.to_be_bytes());
        foca.push(0);
    }
    let mut out = vec![2];
    out.extend((foca.len() as u16).to_be_bytes());
    out.extend(foca);
    out
}

/// The membership state machine of node 1, with a simulated clock. Node 1 is connected to all other members, and they
/// acknowledge every ping immediately.
struct Harness {
    core: Membership,
    now: u64,
}

impl Harness {
    fn new(n: u64) -> Self {
        let (name, version) = ("agent-1".to_owned(), "0.1.0".to_owned());
        let local = Local { node: 1, name, addr: addr(1), epoch: 1, boot: 1, version, tags: Tags::default() };
        let core = Membership::new(Options::lan(), local, 1, Now::default()).unwrap();
        let mut harness = Self { core, now: 0 };
        for node in 2..=n {
            let (name, version) = (format!("agent-{node}"), "0.1.0".to_owned());
            harness.input(Input::Contact { node, name, addr: addr(node), epoch: 1, boot: 1, version });
        }
        // Let the broadcasts about the new members drain.
        for _ in 0..60 + n / 10 {
            harness.second();
        }
        assert_eq!(harness.core.status().counts.alive as u64, n, "no failures: all probes were answered");
        harness
    }

    fn input(&mut self, input: Input) {
        self.core.handle(Now { mono: Mono(self.now), wall_us: 0 }, input);
        let mut acks = Vec::new();
        while let Some(output) = self.core.poll_output() {
            if let Output::Datagram { to, bytes, .. } = black_box(output)
                && let Some([0, number]) = bytes.get(3 + 2 * IDENTITY + 2..3 + 2 * IDENTITY + 4)
            {
                acks.push((to, *number));
            }
        }
        for (from, number) in acks {
            self.input(Input::Datagram { from, bytes: datagram(from, &[1, number], &[]) });
        }
    }

    fn second(&mut self) {
        let end = self.now + 1_000_000;
        while let Some(Mono(at)) = self.core.poll_timeout().filter(|at| at.0 <= end) {
            self.now = at.max(self.now);
            self.input(Input::Timeout);
        }
        self.now = end;
    }
}

fn gossip(c: &mut Criterion) {
    // `cargo test` omits this flag, and only shows that the benchmarks work.
    let is_measured = std::env::args().any(|arg| arg == "--bench");
    for n in SIZES.into_iter().filter(|n| is_measured || *n <= 100) {
        let mut harness = Harness::new(n);
        let ping = datagram(2, &[0, 7], &[]);
        c.benchmark_group("ping").bench_function(BenchmarkId::from_parameter(n), |b| {
            b.iter(|| harness.input(Input::Datagram { from: 2, bytes: ping.clone() }));
        });
        let mut updates = 0u64;
        c.benchmark_group("news").bench_function(BenchmarkId::from_parameter(n), |b| {
            b.iter(|| {
                updates += 1;
                let (node, incarnation) = (3 + updates % (n - 2), 1 + (updates / (n - 2)) as u16 % 30_000);
                harness.input(Input::Datagram { from: 2, bytes: datagram(2, &[8], &[(node, incarnation)]) });
            });
        });
        let mut harness = Harness::new(n);
        c.benchmark_group("second").bench_function(BenchmarkId::from_parameter(n), |b| b.iter(|| harness.second()));
    }
}

criterion_group!(benches, gossip);
criterion_main!(benches);
