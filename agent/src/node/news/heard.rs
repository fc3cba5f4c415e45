//! Which of the numbered events of one origin were heard: so each is told once, by whatever way and however often it comes.

use std::collections::BTreeSet;

/// Numbers above a gap that are remembered; if there are more, what is missing below them is given up.
const ABOVE_MAX: usize = 65_536;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Heard {
    /// All below it were heard, or are not waited for.
    next: u64,
    above: BTreeSet<u64>,
    /// The one that was heard first.
    first: Option<u64>,
}

impl Heard {
    pub(super) fn from(next: u64) -> Self {
        Self { next, ..Self::default() }
    }

    pub(super) fn next(&self) -> u64 {
        self.next
    }

    pub(super) fn has(&self, seq: u64) -> bool {
        seq < self.next || self.above.contains(&seq)
    }

    /// Nobody keeps what was before this one.
    pub(super) fn give_up_before(&mut self, oldest: u64) {
        self.next = self.next.max(oldest);
        self.above = self.above.split_off(&self.next);
        while self.above.remove(&self.next) {
            self.next += 1;
        }
    }

    /// Another agent has heard all before this one. They count as sent before the time of this agent, unless it has heard an earlier one.
    pub(super) fn skip_past(&mut self, next: u64) {
        self.give_up_before(self.first.map_or(next, |first| first.min(next)));
    }

    /// Is this the first time that this one is heard?
    pub(super) fn hear(&mut self, seq: u64) -> bool {
        if self.has(seq) {
            return false;
        }
        self.first.get_or_insert(seq);
        self.above.insert(seq);
        let oldest = if self.above.len() > ABOVE_MAX { self.above.first().copied().unwrap_or(0) } else { 0 };
        self.give_up_before(oldest);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_is_heard_once_in_whatever_order_they_come() {
        let mut heard = Heard::default();
        let all = [0, 3, 1, 1, 3, 2, 0, 4];
        let first: Vec<bool> = all.iter().map(|seq| heard.hear(*seq)).collect();
        assert_eq!(first, [true, true, true, false, false, true, false, true]);
        assert_eq!((heard.next(), heard.above.len()), (5, 0));
    }

    #[test]
    fn what_nobody_keeps_is_not_waited_for() {
        let mut heard = Heard::default();
        assert!(heard.hear(7) && heard.hear(9));
        heard.give_up_before(6);
        assert_eq!(heard.next(), 6);
        assert!(heard.hear(6), "it may still come");
        assert_eq!(heard.next(), 8);
        heard.give_up_before(2);
        assert_eq!(heard.next(), 8, "never backwards");
    }

    #[test]
    fn memory_is_bounded_whatever_an_origin_says() {
        let mut heard = Heard::default();
        for n in 0..2 * ABOVE_MAX as u64 {
            heard.hear(2 * n + 1);
        }
        assert!(heard.above.len() <= ABOVE_MAX);
        assert!(heard.has(1), "what was given up is not told twice");
    }
}
