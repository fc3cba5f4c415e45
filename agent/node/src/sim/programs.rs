//! Runs the simulated applications ("programs"). Each program retries its current request at random agents until it
//! knows the outcome. The outcome is then reported to the invariant checker.

use super::client::{OperationKind, OperationOutcome};
use super::event::Event;
use super::logs::LogName;
use super::plan::MS;
use super::program::{Attempt, Name, Owned, Step};
use super::random::random_index;
use super::world::World;
use crate::node::Reply;
use quorate_protocol::api::{Code, Effect};

impl World {
    /// Sends the next request of program `n` to a random agent.
    pub(super) fn step_program(&mut self, n: usize) {
        if !self.clients_run {
            return;
        }
        let program = &mut self.programs[n];
        let machine = random_index(&mut program.random, self.machines.len());
        if !self.machines[machine].accepts_requests() {
            return self.push(self.at + 100 * MS, Event::Program { program: n });
        }
        let attempt = program.attempt.unwrap_or_else(|| {
            let step = program.choose(self.next_value);
            self.next_value += 1;
            let (before, acked_before) = (self.checker.on_program_step(step), self.checker.acked_next());
            Attempt { step, before, acked_before, may_be_committed: false, operation: None }
        });
        // Short timeouts make some requests expire while their entry is being replicated.
        let timeout_us = program.random.log_between(3, 2_000) * MS;
        let operation = self.send_request(None, machine, OperationKind::Program(attempt.step), timeout_us);
        self.programs[n].attempt = Some(Attempt { operation, ..attempt });
    }

    /// Handles the outcome of a program's request. Ignores requests sent directly by scenario tests, which belong to no
    /// program.
    pub(super) fn on_program_outcome(&mut self, operation: usize, end: &OperationOutcome) {
        let is_match = |attempt: &mut Attempt| attempt.operation == Some(operation);
        let mut all = self.programs.iter_mut().enumerate();
        let Some((n, attempt)) = all.find_map(|(n, program)| Some((n, program.attempt.take_if(is_match)?))) else {
            return;
        };
        match end {
            OperationOutcome::Answered(Ok(reply)) => self.on_step_succeeded(n, attempt, reply),
            OperationOutcome::Answered(Err(failure))
                if matches!(failure.code, Code::Conflict | Code::NotFound | Code::Refused | Code::Invalid) =>
            {
                let may_be_committed = attempt.may_be_committed || failure.effect == Effect::Unknown;
                self.on_step_rejected(n, Attempt { may_be_committed, ..attempt }, failure.code);
            }
            // Occasionally abandon a failed request to open a producer or consumer, so that a program does not wait for
            // that name forever.
            _ if matches!(attempt.step, Step::Open { .. }) && self.programs[n].random.chance(200) => {}
            _ => {
                let may_be_committed = attempt.may_be_committed || end.label() != "not-applied";
                self.programs[n].attempt = Some(Attempt { may_be_committed, operation: None, ..attempt });
            }
        }
        let (random, longest) = (&mut self.programs[n].random, self.plan.knobs.programs_us);
        // Occasionally pause for a long time. The program then continues as if it still owned its producer and
        // consumer, although another may have taken them over.
        let pause = if random.chance(20) { 3_000 * MS } else { random.between(MS, longest.max(MS)) };
        let pause = if end.label() == "unknown" { MS } else { pause };
        self.push(self.at + pause, Event::Program { program: n });
    }

    fn on_step_succeeded(&mut self, n: usize, Attempt { step, before, acked_before, .. }: Attempt, reply: &Reply) {
        let program = &mut self.programs[n];
        match step {
            Step::LimitProducers => {}
            Step::Open { name, .. } => {
                let owned = ownership_from(name, reply);
                self.checker.opened(owned, before);
                *if matches!(name, Name::Producer(_)) { &mut program.producer } else { &mut program.consumer } =
                    Some(owned);
            }
            Step::Commit { consumer } => {
                self.checker.committed(consumer, before);
                program.consumer = Some(consumer.next());
            }
            Step::Produce { value, producer, consumer } => {
                program.producer = Some(producer.next());
                if let Some(consumer) = consumer {
                    self.checker.committed(consumer, before);
                    program.consumer = Some(consumer.next());
                    self.counters.count("results with a position");
                }
                let is_duplicate = matches!(reply, Reply::Appended(appended) if appended.deduped);
                self.counters.count(if is_duplicate { "repetitions recognised" } else { "appends of producers" });
                self.check_append_result(LogName::Main, value, 1, acked_before, &Ok(reply.clone()));
            }
            Step::Forge { value, .. } => {
                self.check_append_result(LogName::Main, value, 1, acked_before, &Ok(reply.clone()))
            }
        }
    }

    fn on_step_rejected(&mut self, n: usize, Attempt { step, may_be_committed, .. }: Attempt, code: Code) {
        let program = &mut self.programs[n];
        match step {
            Step::LimitProducers | Step::Open { .. } => {}
            Step::Forge { .. } => self.counters.count("forgeries refused"),
            Step::Commit { .. } => {
                program.consumer = None;
                self.counters.count("owners fenced");
            }
            // `Refused` means that the program no longer owns the consumer. It also guarantees that no attempt of this
            // append was committed. The producer's next append therefore reuses the same sequence number.
            Step::Produce { value, consumer: Some(_), .. } if code == Code::Refused => {
                program.consumer = None;
                self.counters.count("owners fenced");
                self.checker.failed(value, 1);
            }
            Step::Produce { value, consumer, .. } => {
                program.producer = None;
                program.consumer.take_if(|_| consumer.is_some());
                self.counters.count(if code == Code::NotFound { "producers forgotten" } else { "producers fenced" });
                if !may_be_committed {
                    self.checker.failed(value, 1);
                }
            }
        }
    }
}

/// Extracts the token and position from the response to [`Step::Open`].
pub(super) fn ownership_from(name: Name, reply: &Reply) -> Owned {
    match reply {
        Reply::Opened(opened) => Owned { name, token: opened.token, at: opened.appended },
        Reply::Consumers(all) if all.len() == 1 => Owned { name, token: all[0].token, at: all[0].position },
        other => panic!("unexpected response to opening {name:?}: {other:?}"),
    }
}
