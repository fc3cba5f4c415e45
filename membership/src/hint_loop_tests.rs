//! Tests that two members do not exchange messages in an endless loop after one has wrongly declared the other failed.

use crate::io::{Input, Output};
use crate::membership::{Local, Membership};
use crate::options::Options;
use crate::tags::Tags;
use crate::types::{Mono, Now};
use foca::{Member, State};
use std::collections::VecDeque;
use std::time::Duration;

/// One-way network latency in microseconds.
const HOP_US: u64 = 500;

fn core(node: u64) -> Membership {
    let (name, addr) = (format!("agent-{node}"), ([10, 0, 0, node as u8], 7373).into());
    let local = Local { node, name, addr, epoch: 1, boot: 11, version: "0.1.0".to_owned(), tags: Tags::default() };
    // Disable probes and periodic push/pull, so that all traffic concerns the member that was declared failed.
    let hour = Duration::from_hours(1);
    let options = Options { probe_period: hour, suspicion: hour, exchange_interval: hour, ..Options::default() };
    Membership::new(options, local, node, now(0)).expect("legal options")
}

fn now(us: u64) -> Now {
    Now { mono: Mono(us), wall_us: 0 }
}

/// Two members connected by an ordered link with a latency of `HOP_US`.
struct Pair {
    cores: [Membership; 2],
    in_flight: VecDeque<(u64, usize, Input)>,
    at: u64,
    messages: u64,
}

impl Pair {
    fn connect(follows_all: bool) -> Self {
        let mut pair = Self { cores: [core(1), core(2)], in_flight: VecDeque::new(), at: 0, messages: 0 };
        for (me, other) in [(0, 2_u64), (1, 1)] {
            if follows_all {
                pair.cores[me].follow_all_hints();
            }
            let (name, addr) = (format!("agent-{other}"), ([10, 0, 0, other as u8], 7373).into());
            let version = "0.1.0".to_owned();
            pair.feed(me, Input::Contact { node: other, name, addr, epoch: 1, boot: 11, version });
        }
        pair.run_to(5_000_000);
        pair
    }

    fn feed(&mut self, me: usize, input: Input) {
        let from = me as u64 + 1;
        self.cores[me].handle(now(self.at), input);
        while let Some(output) = self.cores[me].poll_output() {
            let message = match output {
                Output::Datagram { bytes, .. } => Input::Datagram { from, bytes },
                Output::Exchange { bytes, .. } => Input::Exchange { from, bytes },
                Output::ExchangeReply { bytes, .. } => Input::ExchangeReply { from, bytes },
                _ => continue,
            };
            self.in_flight.push_back((self.at + HOP_US, 1 - me, message));
        }
    }

    fn run_to(&mut self, until: u64) {
        loop {
            let due = |core: &Membership| core.poll_timeout().map_or(u64::MAX, |at| at.0.max(self.at));
            let timers = self.cores.each_ref().map(due);
            let next_delivery = self.in_flight.front().map_or(u64::MAX, |(at, _, _)| *at);
            let next = timers.into_iter().min().unwrap_or(u64::MAX).min(next_delivery);
            if next > until {
                self.at = until;
                return;
            }
            self.at = next;
            if next_delivery == next {
                let Some((_, me, input)) = self.in_flight.pop_front() else { return };
                self.messages += 1;
                self.feed(me, input);
            } else {
                let me = usize::from(timers[1] == next);
                self.feed(me, Input::Timeout);
            }
        }
    }

    /// Counts the messages exchanged in the ten seconds after member 1 wrongly declares member 2 failed. Member 2
    /// cannot rejoin in that time. Rejoining takes a new SWIM identity, and member 2 must wait a minute before it may
    /// take one.
    fn count_messages_after_false_failure(follows_all: bool) -> u64 {
        let mut pair = Self::connect(follows_all);
        let second = *pair.cores[1].swim.identity();
        pair.cores[1].renew_from = pair.cores[1].now.mono.after(Duration::from_mins(1));
        let effects = pair.cores[0].swim.apply(vec![Member::new(second, 0, State::Down)], false);
        pair.cores[0].apply_effects(effects);
        pair.messages = 0;
        // Simulate a hint from a third party that member 2 is alive.
        pair.cores[0].retry_failed(2);
        pair.feed(0, Input::Timeout);
        pair.run_to(pair.at + 10_000_000);
        pair.messages
    }
}

/// A peer wrongly declares a member failed. The member must wait a minute before it may rejoin under a new SWIM
/// identity. Each response from the member suggests that it is alive, so the peer contacts the member again. Without a
/// rate limit, the two would exchange messages at network speed for that minute.
#[test]
fn retries_to_falsely_failed_member_are_rate_limited() {
    let (unlimited, limited) =
        (Pair::count_messages_after_false_failure(true), Pair::count_messages_after_false_failure(false));
    println!("messages in ten seconds: {unlimited} if every hint is followed, {limited} with one hint per second");
    assert!(unlimited > 10_000, "the injected bug has no effect: {unlimited} messages");
    assert!(limited < 200, "{limited} words");
}
