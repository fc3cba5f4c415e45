//! Renders the results of the part `readers` as Markdown tables.

use super::markdown::table;
use crate::readers::figures::{Population, RATE, ReaderResults};
use crate::results::{grouped, rounded};

pub(super) fn render(results: &ReaderResults) -> String {
    [quiet(results), fan_out(results), idle(results), memory(results)].concat()
}

fn quiet(results: &ReaderResults) -> String {
    let rows = results.quiet.iter().map(|it| {
        let [low, high] = it.windows.map(|window| window.cores() * 100.0);
        row(&it.population, &[it.slope_us, it.slope_ratio, it.total_us, it.total_ratio, it.remainder_us, low, high])
    });
    let header = format!(
        "one more append, µs | ratio to none | total per append at {RATE}/s, µs | ratio to none | \
         remainder per reader and second, µs | lower rate, % of a core | higher rate, % of a core"
    );
    readers_table("The members' CPU time for an append, with readers of quiet streams", &header, rows)
}

fn fan_out(results: &ReaderResults) -> String {
    let rows = results.fan_out.iter().map(|it| {
        let window = &it.window;
        let benchmark_percent = window.benchmark_cpu_seconds / window.seconds * 100.0;
        row(&it.population, &[it.delivery_us, window.p50_ms, window.p99_ms, window.rate(), benchmark_percent])
    });
    let header = "members' CPU per delivery, µs | p50, ms | p99, ms | delivered appends/s | benchmark, % of a core";
    readers_table(&format!("Readers of one stream, at {RATE} appends a second"), header, rows)
}

fn idle(results: &ReaderResults) -> String {
    let rows = results.idle.iter().map(|it| row(&it.population, &[it.added_percent, it.baseline_percent, it.seconds]));
    let header = "added by the readers, % of a core | without readers, % of a core | seconds";
    readers_table("The members' CPU time while nothing is appended", header, rows)
}

fn memory(results: &ReaderResults) -> String {
    let rows = results.memory.iter().map(|it| row(&it.population, &[it.leader_kib, it.all_members_kib]));
    let title = "Resident memory for each waiting reader, on connections that were already open";
    readers_table(title, "the leader, KiB | all members, KiB", rows)
}

fn readers_table(title: &str, header: &str, rows: impl Iterator<Item = String>) -> String {
    table(title, &format!("system | kind | readers | connections | {header}"), &rows.collect::<Vec<_>>())
}

fn row(population: &Population, figures: &[f64]) -> String {
    let Population { system, kind, readers, connections } = population;
    let counts = [readers, connections].map(|count| grouped(f64::from(*count)));
    // Noise can make a difference negative.
    let signed = |figure: &f64| format!("{}{}", if *figure < 0.0 { "-" } else { "" }, rounded(figure.abs()));
    let figures: Vec<_> = figures.iter().map(signed).collect();
    format!("{system} | {} | {} | {}", kind.name(), counts.join(" | "), figures.join(" | "))
}
