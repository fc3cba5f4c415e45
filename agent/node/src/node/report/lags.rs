//! Reports by how many records the consumers of a log lag.

use crate::node::context::Context;
use std::cmp::Reverse;

/// The maximum number of consumers for each log. Every one is a series in Prometheus.
const CONSUMERS_MAX: usize = 100;

/// On the leader, returns the names and lags of the consumers that lag most.
pub(crate) fn largest_lags(cx: &Context) -> Vec<(String, u64)> {
    if !cx.is_ready_leader() {
        return Vec::new();
    }
    let consumers = cx.state.consumers.iter();
    let mut lags: Vec<_> = consumers.filter_map(|it| Some((Reverse(it.lag(&cx.state.log)?), &*it.name))).collect();
    if lags.len() > CONSUMERS_MAX {
        lags.select_nth_unstable(CONSUMERS_MAX);
        lags.truncate(CONSUMERS_MAX);
    }
    lags.into_iter().map(|(Reverse(lag), name)| (name.to_owned(), lag)).collect()
}
