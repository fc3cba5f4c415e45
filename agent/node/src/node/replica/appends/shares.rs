//! Refuses the appends that would create streams beyond their team's share, or use up the reserved streams.

use super::pending::Part;
use crate::machine::log::{InFlight, LogMachine};
use crate::node::host::Host;
use crate::node::replica::shares::{
    CountCache, STREAMS_WARNING, Scope, Share, TableVersion, no_streams_left, streams_max_for,
};
use quorate_protocol::access::Resource;
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::limits::{STREAM_DEFAULT, STREAMS_MAX};
use quorate_protocol::record;
use std::collections::{BTreeMap, BTreeSet};

/// The leader's counts of each team's streams.
#[derive(Debug, Default)]
pub(super) struct StreamShares(pub(super) CountCache);

/// The streams that are not applied yet, and would exist before the next append.
struct Unapplied<'a> {
    names: BTreeSet<&'a str>,
    /// How many of them count towards each share, for the teams of this batch.
    by_share: BTreeMap<(&'a str, Scope), usize>,
}

impl StreamShares {
    /// Validates a batch that creates `created` streams. Returns the index and error of each append to refuse.
    pub(super) fn validate(
        &mut self,
        host: &Host,
        (log, in_flight): (&LogMachine, &InFlight),
        parts: &[Part],
        created: usize,
    ) -> BTreeMap<usize, Failure> {
        let (mut refused, most) = (BTreeMap::new(), log.streams() + in_flight.tracked() + created);
        let mut shares = parts.iter().filter_map(|part| Share::of(host, &part.pending.append.on_behalf_of));
        // All teams have shares of the same size. Counting starts early, so that the warning knows the team.
        let fits_share = shares.next().is_none_or(|share| (most as u64) < share.limit(STREAMS_WARNING));
        if fits_share && most <= streams_max_for(STREAM_DEFAULT) {
            return refused;
        }
        let mut unapplied = Unapplied { names: in_flight.created(log).collect(), by_share: BTreeMap::new() };
        for (index, Part { pending, .. }) in parts.iter().enumerate() {
            let streams = record::outlines(&pending.append.batch).into_iter().flatten().flatten();
            let is_new = |stream: &&str| log.next_in(stream) == 1 && !unapplied.names.contains(stream);
            let new: BTreeSet<&str> = streams.map(|record| record.stream).filter(is_new).collect();
            // If an append commits a consumer's offset, clients read `Refused` as the loss of that consumer.
            let has_commit = pending.options.as_ref().is_some_and(|on| on.options.commit.is_some());
            let code = if has_commit { Code::Invalid } else { Code::Refused };
            let total = log.streams() + unapplied.names.len() + new.len();
            let result = match new.iter().find(|stream| total > streams_max_for(stream)) {
                Some(stream) => Err(no_streams_left(code, stream, "append to an existing stream, or to a topic")),
                None => Share::of(host, &pending.append.on_behalf_of)
                    .map_or(Ok(()), |share| self.charge(&share, log, &mut unapplied, &new, code)),
            };
            match result {
                Ok(()) => unapplied.names.extend(new),
                Err(failure) => drop(refused.insert(index, failure)),
            }
        }
        refused
    }

    /// Counts the `new` streams of one append towards the team's shares, unless they exceed one.
    fn charge<'a>(
        &mut self,
        share: &Share<'a>,
        log: &LogMachine,
        unapplied: &mut Unapplied<'a>,
        new: &BTreeSet<&str>,
        code: Code,
    ) -> Result<(), Failure> {
        let count = |scope| (scope, new.iter().filter(|stream| share.scope_of(stream) == scope).count());
        let added = [Scope::Own, Scope::Granted].map(count).into_iter().filter(|(_, count)| *count > 0);
        for (scope, count) in added.clone() {
            let prefixes = || share.prefixes(scope, Resource::Stream, "");
            let before = *unapplied.by_share.entry((share.team, scope)).or_insert_with(|| {
                let prefixes = prefixes();
                unapplied.names.iter().filter(|name| prefixes.matches(name)).count()
            });
            let max = share.limit(STREAMS_MAX as u64) as i64 - (before + count) as i64;
            let table = TableVersion { added: log.streams() as u64, removals: 0 };
            if !self.0.is_at_most((share, scope), table, max, || log.count_streams(&prefixes())) {
                let remedy = "append to existing streams, with a key for each entity";
                return Err(share.used_up(code, scope, (STREAMS_MAX as u64, "streams"), remedy));
            }
        }
        added.for_each(|(scope, count)| *unapplied.by_share.entry((share.team, scope)).or_default() += count);
        Ok(())
    }
}
