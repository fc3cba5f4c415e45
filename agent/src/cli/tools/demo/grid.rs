//! Draws the replicas of a topic as a grid, with a row for each agent and a column for each shard.

use crate::cli::tools::spread::share_of;
use quorate_protocol::topics::{ShardInfo, TopicInfo};

/// Aligns the grid with the text of the timeline.
const INDENT: &str = "               ";

/// Returns the grid and its legend, as several lines.
pub(super) fn draw(topic: &TopicInfo, agents: &[String]) -> String {
    let numbers: String = topic.shards.iter().map(|shard| format!("{:>3}", shard.shard)).collect::<Vec<_>>().concat();
    let mut lines = vec![format!("{INDENT}shard{numbers}   replicas  leaders")];
    for name in agents {
        let marks: String = topic.shards.iter().flat_map(|shard| [' ', ' ', mark(shard, name)]).collect();
        let (held, led) = share_of(topic, name);
        lines.push(format!("{INDENT}{name:<5}{marks}   {held:>8}  {led:>7}"));
    }
    let is_moving = topic.shards.iter().any(|shard| shard.moving.is_some());
    lines.push(format!("{INDENT}● leader  ○ follower{}", if is_moving { "  + is being copied" } else { "" }));
    lines.join("\n")
}

fn mark(shard: &ShardInfo, name: &String) -> char {
    match &shard.moving {
        _ if shard.leader.as_ref() == Some(name) => '●',
        _ if shard.voters.contains(name) => '○',
        Some(moving) if moving.to.contains(name) => '+',
        _ => '·',
    }
}
