//! Formats an operation history as text, for debugging a failed run.
//!
//! Operations are listed in the order in which they were invoked.

use quorate_protocol::history::{History, Level, Outcome};
use std::fmt::Write as _;
use std::time::Duration;

/// Returns one line per operation: start and end time in milliseconds, the operation, and its result.
pub(super) fn lines(history: &History<u64>) -> String {
    let mut all: Vec<(Duration, String)> = Vec::new();
    let ms = |at: Duration| at.as_secs_f64() * 1e3;
    let level = |level: Level| match level {
        Level::Committed => "committed".to_owned(),
        Level::After(offset) => format!("after={offset}"),
        Level::Linear => "linear".to_owned(),
    };
    for append in &history.appends {
        let outcome = match append.outcome {
            Outcome::Acked(first) => format!("acked {first}"),
            Outcome::NotApplied => "not-applied".to_owned(),
            Outcome::Unknown => "unknown".to_owned(),
        };
        let (started, ended) = (append.span.asked, append.span.ended);
        all.push((started, format!("{:.3} {:.3} append {:x?} {outcome}", ms(started), ms(ended), append.values)));
    }
    for read in &history.reads {
        let (started, ended) = (read.span.asked, read.span.ended);
        let line = format!("{:.3} {:.3} read {} next {}", ms(started), ms(ended), level(read.level), read.next);
        all.push((started, line));
    }
    for tail in &history.tails {
        let ended = tail.ended.map_or_else(|| "-".into(), |at| format!("{:.3}", ms(at)));
        let mut line = format!("{:.3} {ended} tail {} from {:?}", ms(tail.asked), level(tail.level), tail.from);
        for seen in &tail.seen {
            let _ = write!(line, " {}:{:x}@{:.3}", seen.offset, seen.value, ms(seen.at));
        }
        all.push((tail.asked, line));
    }
    all.sort();
    all.into_iter().fold(String::new(), |text, (_, line)| text + &line + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::history::{Append, ObservedRead, Read, Span, Tail};

    #[test]
    fn history_lines_are_sorted_by_invocation_time() {
        let at = Duration::from_millis;
        let span = |started, ended| Span { asked: at(started), ended: at(ended) };
        let seen = vec![ObservedRead { offset: 0, value: 0xa, at: at(8) }];
        let history = History {
            appends: vec![Append { values: vec![0xa, 0xb], span: span(2, 5), outcome: Outcome::Acked(0) }],
            reads: vec![Read { session: None, span: span(1, 3), level: Level::After(4), next: 9 }],
            tails: vec![Tail { asked: at(7), level: Level::Linear, from: Some(0), seen, ended: None }],
            is_closed: true,
        };
        let lines = lines(&history);
        assert_eq!(
            lines,
            "1.000 3.000 read after=4 next 9\n2.000 5.000 append [a, b] acked 0\n7.000 - tail linear from Some(0) 0:a@8.000\n"
        );
    }
}
