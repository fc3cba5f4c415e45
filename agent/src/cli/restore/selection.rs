//! Selects the logs of a backup that one agent restores.

use crate::cli::output::{CliError, Exit, Ui};
use quorate_protocol::topics::{SHARD_REPLICAS_MAX_CEILING, SHARD_REPLICAS_MAX_DEFAULT};
use quorate_server::backup::{LogBackup, RestoreSources};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// The value of `--shards`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ShardSelection(Vec<RangeInclusive<u32>>);

impl FromStr for ShardSelection {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let range = |item: &str| {
            let (first, last) = item.split_once('-').unwrap_or((item, item));
            Some(first.trim().parse().ok()?..=last.trim().parse().ok()?).filter(|range| !range.is_empty())
        };
        let ranges = text.split(',').map(range).collect::<Option<_>>();
        ranges.map(Self).ok_or("give numbers of shards or ascending ranges, such as 0-40 or 3,7")
    }
}

impl ShardSelection {
    /// Keeps the selected logs. A range may have gaps, because topics can be deleted, but must select something.
    pub(super) fn retain(&self, logs: &mut BTreeMap<u32, LogBackup>) -> Result<(), CliError> {
        if let Some(range) = self.0.iter().find(|range| logs.range((*range).clone()).next().is_none()) {
            let (first, last) = (range.start(), range.end());
            let until = if first == last { String::new() } else { format!(" to {last}") };
            let what = format!("the backup has no shard {first}{until}");
            return Err(CliError::new(Exit::NotFound, what, "its manifest.json lists the shards"));
        }
        logs.retain(|shard, _| self.0.iter().any(|range| range.contains(shard)));
        Ok(())
    }
}

/// Refuses more shards than any agent can hold, and warns if they exceed the default limit.
pub(super) fn check_capacity(sources: &RestoreSources, ui: &Ui) -> Result<(), CliError> {
    let count = sources.shards.len();
    if count > SHARD_REPLICAS_MAX_CEILING as usize {
        let what =
            format!("an agent holds at most {SHARD_REPLICAS_MAX_CEILING} replicas, and these are {count} shards");
        let hint =
            "restore a part on each machine: --shards 0-20 on the first, --shards 21-40 on the second, and so on";
        return Err(CliError::new(Exit::Refused, what, hint));
    }
    if count > SHARD_REPLICAS_MAX_DEFAULT as usize {
        let what = format!(
            "{count} shards exceed the default shard_replicas_max of {SHARD_REPLICAS_MAX_DEFAULT}; raise it, or add enough agents for all replicas"
        );
        ui.warn("too_many_shards", &what);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_accepts_numbers_and_ascending_ranges() {
        assert_eq!("0-40,7".parse(), Ok(ShardSelection(vec![0..=40, 7..=7])));
        for text in ["", "3-1", "1-", "-1", "1,,2", "a", "1-2-3", "4294967296"] {
            assert!(text.parse::<ShardSelection>().is_err(), "{text}");
        }
    }
}
