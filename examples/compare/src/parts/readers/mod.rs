//! Measures what readers cost the members.

mod fan_out;
mod waiting;

use crate::arguments::{Arguments, Kind};
use crate::readers::figures::ReaderResults;
use crate::readers::fixture::{Plan, Streams};
use crate::readers::options::{ReaderKind, ReaderLoad};
use crate::systems::System;
use anyhow::{Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Measures every plan on a fresh cluster. A failure does not prevent the remaining plans.
pub(crate) async fn measure(args: &Arguments, systems: &[System], results: &mut ReaderResults) -> Result<()> {
    // The members inherit this limit.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let mut failures = Vec::new();
    for system in systems {
        let mut idle_baseline = None;
        for plan in plans(args, system) {
            let name =
                format!("{}, {} readers, {} per connection", system.label, plan.kind.name(), plan.per_connection);
            let outcome = match plan.streams {
                Streams::Quiet => {
                    eprintln!("{name}: waiting");
                    waiting::measure(args, plan, &mut idle_baseline, results).await
                }
                Streams::Busy => {
                    eprintln!("{name}: fan-out");
                    fan_out::measure(args, plan, results).await
                }
            };
            if let Err(error) = outcome {
                eprintln!("{name}: {error:#}");
                failures.push(format!("{name}: {error:#}"));
            }
        }
    }
    ensure!(failures.is_empty(), "cannot measure all readers:\n{}", failures.join("\n"));
    Ok(())
}

fn plans<'a>(args: &Arguments, system: &'a System) -> Vec<Plan<'a>> {
    let options = &args.readers;
    let mut plans = Vec::new();
    for &kind in &options.reader_kinds {
        // A native client opens another connection for its 49th tail.
        let (server, waiting_sharing, fan_out_sharing) = match kind {
            ReaderKind::Native => (Kind::Quorate, 48, &options.fan_out_sharing[..]),
            ReaderKind::Sse => (Kind::Quorate, 1, &[1][..]),
            ReaderKind::Kafka => (Kind::Quorate, 100, &[1][..]),
            ReaderKind::Nats => (Kind::Nats, 48, &options.fan_out_sharing[..]),
        };
        if server != system.kind {
            continue;
        }
        if options.reader_loads.iter().any(|load| *load != ReaderLoad::FanOut) {
            plans.push(Plan { system, kind, streams: Streams::Quiet, per_connection: waiting_sharing });
        }
        if options.reader_loads.contains(&ReaderLoad::FanOut) {
            let plan = |&per_connection| Plan { system, kind, streams: Streams::Busy, per_connection };
            plans.extend(fan_out_sharing.iter().map(plan));
        }
    }
    plans
}
