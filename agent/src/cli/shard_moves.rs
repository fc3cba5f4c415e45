//! Describes the moves of shards, for `quorate status`, `top` and `topic show`.

use quorate_protocol::diagnosis::shards::ShardCase;
use quorate_protocol::limits::printable;
use quorate_protocol::topics::MoveInfo;

/// A move is described as stalled after this many seconds without progress.
const STALLED_SECS_MIN: u32 = 10;
/// The maximum number of moves that `status` and `top` list.
const LISTED_MOVES_MAX: usize = 3;

/// Describes a move in a few words, such as `n1 -> n4 40%`.
pub(super) fn describe_move(moving: &MoveInfo) -> String {
    let (from, to, percent) = (printable(&moving.from.join(",")), printable(&moving.to.join(",")), moving.percent);
    let what = match (from.is_empty(), to.is_empty()) {
        (true, true) => "finishing".to_owned(),
        (false, true) => format!("dropping {from}"),
        (true, false) => format!("adding {to} {percent}%"),
        (false, false) => format!("{from} -> {to} {percent}%"),
    };
    if moving.stalled_secs < STALLED_SECS_MIN { what } else { format!("{what}, stalled for {} s", moving.stalled_secs) }
}

/// Describes the moves that have stalled longest, one in each line.
pub(super) fn list_moves(shards: &ShardCase) -> Vec<String> {
    let all = shards.topics.iter().flat_map(|topic| topic.shards.iter().map(move |shard| (&topic.name, shard)));
    let mut moves: Vec<_> =
        all.filter_map(|(topic, shard)| Some((topic, shard.shard, shard.moving.as_ref()?))).collect();
    moves.sort_by_key(|(.., moving)| std::cmp::Reverse(moving.stalled_secs.max(STALLED_SECS_MIN)));
    let listed = moves.into_iter().take(LISTED_MOVES_MAX);
    listed
        .map(|(topic, shard, moving)| format!("shard {shard} of {}: {}", printable(topic), describe_move(moving)))
        .collect()
}
