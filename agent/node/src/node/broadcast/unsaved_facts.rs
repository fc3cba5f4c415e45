//! Tracks the facts that must be saved, and decides whether they are appended to the file or replace it.

use quorate_protocol::codec::encode;
use quorate_protocol::shared_facts::Facts;
use std::collections::BTreeSet;

/// A smaller file is always replaced.
const APPENDABLE_BYTES_MIN: usize = 4 << 10;

/// The changes since the last save began.
#[derive(Debug, Default)]
pub(super) struct UnsavedFacts {
    keys: BTreeSet<String>,
    is_replacement_due: bool,
    /// How many encoded bytes can still be appended. A file may double, so that replacing it adds a constant cost to each
    /// change. It is zero after a start and after a failure, because the end of the file may then be incomplete.
    appendable_bytes: usize,
}

impl UnsavedFacts {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.is_replacement_due
    }

    pub(super) fn insert(&mut self, key: String) {
        self.keys.insert(key);
    }

    /// Requests a save of all facts.
    pub(super) fn replace_file(&mut self) {
        self.is_replacement_due = true;
    }

    pub(super) fn on_failure(&mut self) {
        self.appendable_bytes = 0;
    }

    /// Returns the part of `all` to save, and whether it must be appended.
    pub(super) fn take(&mut self, all: &Facts) -> (Facts, bool) {
        let Self { keys, is_replacement_due, appendable_bytes } = std::mem::take(self);
        if !is_replacement_due {
            let changes = all.select(keys);
            if let Some(rest) = appendable_bytes.checked_sub(encode(&changes).len()) {
                self.appendable_bytes = rest;
                return (changes, true);
            }
        }
        self.appendable_bytes = Some(encode(all).len()).filter(|it| *it >= APPENDABLE_BYTES_MIN).unwrap_or(0);
        (all.clone(), false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::shared_facts::FactValue;

    #[test]
    fn changes_are_appended_until_the_file_has_doubled_or_cannot_be_continued() {
        let mut all = Facts::default();
        let value = |bytes| FactValue { value: Some("x".repeat(bytes)), ..FactValue::default() };
        all.write("large", value(10_000));
        all.write("small", value(1));
        let mut unsaved = UnsavedFacts::default();
        let appends = |unsaved: &mut UnsavedFacts, key: &str| {
            unsaved.insert(key.into());
            let (facts, is_partial) = unsaved.take(&all);
            assert_eq!(facts, if is_partial { all.select([key.into()]) } else { all.clone() });
            assert!(unsaved.is_empty());
            is_partial
        };
        let keys = ["small", "large", "large", "small"];
        assert_eq!(keys.map(|key| appends(&mut unsaved, key)), [false, true, false, true]);
        for event in [UnsavedFacts::on_failure, UnsavedFacts::replace_file] {
            event(&mut unsaved);
            assert_eq!([(); 2].map(|()| appends(&mut unsaved, "small")), [false, true]);
        }
    }
}
