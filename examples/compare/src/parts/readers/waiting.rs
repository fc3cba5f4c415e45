//! Measures readers that wait for quiet streams: the loads `quiet`, `idle` and `memory`.

use crate::arguments::Arguments;
use crate::readers::figures::{Idle, Quiet, ReaderResults, Window};
use crate::readers::fixture::{Fixture, Plan};
use crate::readers::options::{ReaderKind, ReaderLoad};
use anyhow::Result;
use std::collections::BTreeSet;

/// Each SSE reader needs a connection, and so an open file in the agent and in this process.
const SSE_READERS_MAX: u32 = 8000;
/// The higher rate of appends, as a multiple of the lower.
const RATE_FACTOR: u32 = 5;

/// `idle_baseline` is the system's window without readers and appends. It is measured once, because it is long.
pub(super) async fn measure(
    args: &Arguments,
    plan: Plan<'_>,
    idle_baseline: &mut Option<Window>,
    results: &mut ReaderResults,
) -> Result<()> {
    let options = &args.readers;
    let counts = |load, counts: &[u32]| -> BTreeSet<u32> {
        let limit = if plan.kind == ReaderKind::Sse { SSE_READERS_MAX } else { u32::MAX };
        counts.iter().map(|count| limit.min(*count)).filter(|_| options.reader_loads.contains(&load)).collect()
    };
    let quiet = counts(ReaderLoad::Quiet, &options.quiet_readers);
    let memory = counts(ReaderLoad::Memory, &options.quiet_readers);
    let idle = counts(ReaderLoad::Idle, &[options.idle_readers]);
    let pause = args.reader_duration / 4;

    let mut fixture = Fixture::start(plan, &args.dir).await?;
    // The first appends create the stream and the members' buffers.
    fixture.window(options.quiet_rate * RATE_FACTOR, pause).await?;
    let mut quiet_baseline = None;
    if !quiet.is_empty() {
        let windows = at_both_rates(args, &mut fixture).await?;
        results.quiet.push(Quiet::new(fixture.population(), windows, &windows));
        quiet_baseline = Some(windows);
    }
    if !idle.is_empty() && idle_baseline.is_none() {
        tokio::time::sleep(2 * pause).await;
        *idle_baseline = Some(fixture.window(0, args.idle_duration).await?);
    }

    for count in &(&quiet | &memory) | &idle {
        let added = fixture.grow(count, pause).await?;
        let mut idle_row = None;
        if let Some(baseline) = idle_baseline.filter(|_| idle.contains(&count)) {
            idle_row = Some(Idle::new(fixture.population(), fixture.window(0, args.idle_duration).await?, baseline));
        }
        let mut quiet_row = None;
        if let Some(baseline) = quiet_baseline.filter(|_| quiet.contains(&count)) {
            quiet_row = Some(Quiet::new(fixture.population(), at_both_rates(args, &mut fixture).await?, &baseline));
        }
        // The figures count only if the readers were served.
        fixture.probe(added).await?;
        results.idle.extend(idle_row);
        results.quiet.extend(quiet_row);
        results.memory.extend(memory.contains(&count).then(|| fixture.memory()));
    }
    fixture.finish().await
}

async fn at_both_rates(args: &Arguments, fixture: &mut Fixture<'_>) -> Result<[Window; 2]> {
    let low = fixture.measure(args.readers.quiet_rate, args.reader_duration).await?;
    let high = fixture.window(args.readers.quiet_rate * RATE_FACTOR, args.reader_duration).await?;
    Ok([low, high])
}
