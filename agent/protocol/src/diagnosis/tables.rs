//! Turns the tables that are nearly full into findings.

use super::humanize::first_few;
use super::reported::{topics_by_shard, with_steps};
use super::{Cause, Finding};
use crate::capacity::{Table, TableUsage};
use crate::hints::for_shard;
use crate::topics::TopicInfo;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Returns one finding for each table of the main log and of each of `topics`. Tables of other shards are ignored.
pub(super) fn findings<'a>(
    topics: impl Iterator<Item = &'a TopicInfo>,
    nearly_full: impl Iterator<Item = &'a TableUsage>,
) -> Vec<Finding> {
    let topic_of = topics_by_shard(topics);
    let mut groups: BTreeMap<_, Vec<&TableUsage>> = BTreeMap::new();
    // Stream names have a notice of their own.
    for usage in nearly_full.filter(|usage| usage.table != Table::STREAMS.name) {
        if let Some(topic) = topic_of.get(&usage.shard) {
            groups.entry((*topic, &usage.table)).or_default().push(usage);
        }
    }
    groups.into_iter().map(|((topic, _), usages)| finding(topic, usages)).collect()
}

/// Describes the `usages` of one table, of which there is at least one.
fn finding(topic: Option<&str>, mut usages: Vec<&TableUsage>) -> Finding {
    usages.sort_by_key(|usage| (Reverse(percent(usage)), usage.shard));
    let fullest = usages[0];
    let table = Table::named(&fullest.table);
    let rows = table.map_or(&*fullest.table, |table| table.rows);
    let describe = |usage: &&TableUsage| {
        let TableUsage { shard, team, used, limit, .. } = usage;
        let log = topic.map(|topic| format!("shard {shard} of the topic {topic}: ")).unwrap_or_default();
        let share = team.as_ref().map(|team| format!(" in the share of the team {team}")).unwrap_or_default();
        format!("{log}{used} of {limit} {rows}{share} are in use ({}%)", percent(usage))
    };
    let consequence = if fullest.used >= fullest.limit { "more are refused" } else { "at the limit, more are refused" };
    let mut finding = Finding::new(Cause::TableNearlyFull, &fullest.table, describe(&fullest)).evidence(consequence);
    finding.evidence.extend(first_few(usages[1..].iter().map(describe)));
    finding.next.extend(table.map(|table| for_shard(table.remedy, fullest.shard)));
    // The limit on a team's stores does not depend on its share.
    if table != Some(Table::STORE_STREAMS) && usages.iter().any(|usage| usage.team.is_some()) {
        finding = finding.next("or raise the share of every team: `quorate access share PERCENT`");
    }
    with_steps(finding)
}

fn percent(usage: &TableUsage) -> u64 {
    usage.used.saturating_mul(100) / usage.limit.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finding_names_the_fullest_shard_in_its_title_and_remedy() {
        let [low, high] = [(1, 80), (2, 95)].map(|(shard, used)| TableUsage { shard, ..Table::PINS.usage(used, 100) });
        let found = finding(Some("orders"), vec![&low, &high]);
        assert_eq!(found.title, "shard 2 of the topic orders: 95 of 100 named pins are in use (95%)");
        assert!(found.evidence[1].starts_with("shard 1 of"), "{found:?}");
        assert!(found.next[0].ends_with("`quorate log unpin NAME --shard 2`"), "{found:?}");
    }

    #[test]
    fn table_of_a_later_version_is_reported_by_its_name() {
        let usage = TableUsage { table: "widgets".into(), ..Table::PINS.usage(9, 10) };
        let found = findings(std::iter::empty(), [&usage].into_iter());
        assert_eq!(found[0].title, "9 of 10 widgets are in use (90%)");
    }
}
