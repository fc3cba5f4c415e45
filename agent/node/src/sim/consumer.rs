//! Simulated readers that consume the log from the start, in batches, at their own rate and from any running agent.
//! Like a tail request, a reader reads from an agent's disk, and sees only the records that this agent has published as
//! readable.

use super::plan::letter;
use super::world::World;
use quorate_raft::LogIndex;

/// A consumer counts as slow if the interval between its reads is at least this many microseconds.
const SLOW_US: u64 = 200_000;

impl World {
    /// Reads a consumer's next batch and schedules the following read.
    pub(super) fn consume(&mut self, consumer: usize) {
        if !self.clients_run {
            return;
        }
        let plan = self.plan.consumers[consumer].clone();
        let count = self.machines.len();
        let from = self.consumers[consumer].agent;
        let up = (0..count).map(|more| (from + more) % count).find(|m| self.machines[*m].accepts_requests());
        if let Some(machine) = up {
            self.consumers[consumer].agent = machine;
            self.read_batch(consumer, machine, plan.bytes);
            if plan.every_us >= SLOW_US {
                self.counters.count("bites of slow readers");
            }
        }
        self.push(self.at + plan.every_us, super::event::Event::Consume { consumer });
    }

    fn read_batch(&mut self, consumer: usize, machine: usize, bytes: u64) {
        let next = self.consumers[consumer].next;
        let Some(process) = &self.machines[machine].process else { return };
        let published = &process.main.published;
        // Skip records that were trimmed before the consumer read them.
        let next = next.max(published.first.min(published.readable));
        if !published.has_log || !published.current || next >= published.readable {
            return;
        }
        let (last, readable) = (published.readable_index, published.readable);
        let bytes_max = usize::try_from(bytes).unwrap_or(usize::MAX);
        let read = match process.main.reader.seek_offset(next) {
            Ok(Some(index)) => process.main.reader.read(index, last, bytes_max),
            Ok(None) => Ok(Vec::new()),
            Err(error) => Err(error),
        };
        match read {
            Ok(entries) => {
                for entry in entries.iter().filter(|e| e.header().index <= last && e.header().index > LogIndex(0)) {
                    self.checker.consumed(&self.machines[machine].name, entry, next);
                }
                let after = entries.last().map_or(next, |e| e.header().next_offset()).min(readable);
                self.consumers[consumer].next = after.max(next);
                self.counters.add("records consumed", after.saturating_sub(next));
            }
            Err(error) => {
                // The disk is corrupt or failing. The reader gets an error and continues at another agent.
                self.counters.count("reads refused to consumers");
                self.log(format_args!("{} cannot read for a consumer: {error}", letter(machine)));
                self.consumers[consumer].agent = (machine + 1) % self.machines.len();
            }
        }
    }
}
