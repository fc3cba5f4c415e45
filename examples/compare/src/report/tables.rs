//! Renders the results as Markdown tables.

use super::markdown::table;
use super::readers;
use crate::results::{Attachment, Fault, Figures, Results, Spread, rounded};
use crate::workload::RECORD;

pub(crate) fn render(results: &Results) -> String {
    let programs: Vec<_> = results.programs.iter().map(|one| format!("{} {}", one.label, one.version)).collect();
    let mut out = format!(
        "{}, on {}.\nThree members with mutual TLS; records of {} bytes, synced before they are acknowledged. \
         Figures of several runs are medians.\n",
        programs.join(", "),
        results.machine,
        RECORD.len(),
    );
    let title = format!("Appends at the leader, {} s per run", results.seconds_per_run);
    out += &table(&title, "load | system | records/s | range | p50, ms | p99, ms | failed | runs", &appends(results));
    let title = "From the loss of the leader to the next acknowledged append";
    out += &table(title, "signal | system | client at | seconds | range | trials", &failovers(results));
    let title = "From starting three members to the first acknowledged append";
    out += &table(title, "system | seconds | range | runs", &starts(results));
    let header = "load | figure | system | median | range | relative to NATS | runs";
    out += &table("Hard loads", header, &hard_loads(results));
    out + &readers::render(&results.readers)
}

/// Returns two cells: the median and the range.
fn cells(spread: &Spread) -> String {
    format!("{} | {} to {}", rounded(spread.median), rounded(spread.min), rounded(spread.max))
}

fn appends(results: &Results) -> Vec<String> {
    let row = |load, system: &str| {
        let spread = |figure: fn(&Figures) -> f64| Spread::of(results.runs(system, load).map(figure));
        let (rate, p50, p99) = (spread(|run| run.records_per_s)?, spread(|run| run.p50_ms)?, spread(|run| run.p99_ms)?);
        let (p50, p99) = (rounded(p50.median), rounded(p99.median));
        let failed: u64 = results.runs(system, load).map(|run| run.failed).sum();
        Some(format!("{load} | {system} | {} | {p50} | {p99} | {failed} | {}", cells(&rate), rate.count))
    };
    let rows = |load| results.programs.iter().filter_map(move |program| row(load, &program.label));
    results.loads().into_iter().flat_map(rows).collect()
}

fn failovers(results: &Results) -> Vec<String> {
    let mut rows = Vec::new();
    for fault in Fault::ALL {
        for system in results.programs.iter().map(|program| &program.label) {
            rows.extend(Attachment::ALL.into_iter().filter_map(|client_at| {
                let spread = results.failover(system, fault, client_at)?;
                Some(format!(
                    "{} | {system} | {} | {} | {}",
                    fault.name(),
                    client_at.name(),
                    cells(&spread),
                    spread.count
                ))
            }));
        }
    }
    rows
}

fn starts(results: &Results) -> Vec<String> {
    let row = |system: &String| {
        let spread = Spread::of(results.starts.iter().filter(|run| run.system == *system).map(|run| run.seconds))?;
        Some(format!("{system} | {} | {}", cells(&spread), spread.count))
    };
    results.programs.iter().filter_map(|program| row(&program.label)).collect()
}

fn hard_loads(results: &Results) -> Vec<String> {
    let mut measured = Vec::new();
    for figure in &results.hard_loads {
        if !measured.contains(&(&figure.load, &figure.unit)) {
            measured.push((&figure.load, &figure.unit));
        }
    }
    let mut rows = Vec::new();
    for (load, unit) in measured {
        let spread = |system: &str| {
            let runs =
                results.hard_loads.iter().filter(|it| (&it.load, &it.unit) == (load, unit) && it.system == system);
            Spread::of(runs.map(|it| it.value))
        };
        let peer = spread("NATS").map(|nats| nats.median).filter(|median| *median > 0.0);
        rows.extend(results.programs.iter().filter_map(|program| {
            let own = spread(&program.label)?;
            let ratio = peer.map_or_else(String::new, |peer| rounded(own.median / peer));
            Some(format!("{load} | {unit} | {} | {} | {ratio} | {}", program.label, cells(&own), own.count))
        }));
    }
    rows
}
