//! Renders throughput and failover as an SVG bar chart.
//!
//! The background is transparent, and all colours have enough contrast on both light and dark pages.

use crate::results::{Attachment, Fault, Results, Spread, rounded};
use crate::workload::RECORD;
use anyhow::{Result, ensure};

const TEXT_COLOUR: &str = "#737c87";
/// The widths of a panel, of the names left of its bars, and of its longest bar, in pixels.
const PANEL_WIDTH: f64 = 440.0;
const NAMES_WIDTH: f64 = 112.0;
const BAR_WIDTH_MAX: f64 = 250.0;
/// The vertical distance between two bars, and the additional space between two groups, in pixels.
const BAR_PITCH: f64 = 16.0;
const GROUP_GAP: f64 = 13.0;
const BARS_TOP: f64 = 56.0;
const MARGIN: f64 = 8.0;

struct Panel {
    title: &'static str,
    subtitle: &'static str,
    unit: &'static str,
    groups: Vec<Group>,
}

struct Group {
    /// The lines of the group's name.
    name: Vec<String>,
    /// One value for each program.
    values: Vec<Option<f64>>,
}

pub(crate) fn render(results: &Results) -> Result<String> {
    let mut panels = vec![throughput(results), failover(results)];
    for panel in &mut panels {
        panel.groups.retain(|group| group.values.iter().any(Option::is_some));
    }
    panels.retain(|panel| !panel.groups.is_empty());
    ensure!(!panels.is_empty(), "there is nothing to chart; include appends or failover in --parts");

    let colours: Vec<_> = results.programs.iter().map(|program| colour(&program.label)).collect();
    let groups_max = panels.iter().map(|panel| panel.groups.len()).max().unwrap_or(0);
    let bars_height = groups_max as f64 * (colours.len().max(2) as f64 * BAR_PITCH + GROUP_GAP);
    let mut body = String::new();
    for (index, panel) in panels.iter().enumerate() {
        body += &panel.draw(MARGIN + index as f64 * PANEL_WIDTH, bars_height, &colours);
    }
    let (mut x, y) = (MARGIN, BARS_TOP + bars_height + 14.0);
    for (program, colour) in results.programs.iter().zip(&colours) {
        let name = format!("{} {}", program.label, program.version);
        body += &(bar(x, y - 11.0, 13.0, 13.0, colour) + &text(x + 19.0, y, r#"font-weight="600""#, &name));
        x += 40.0 + 7.5 * name.chars().count() as f64;
    }
    let setup = format!("Three members, mutual TLS, {}-byte records, synced before acknowledgement.", RECORD.len());
    body += &text(MARGIN, y + 22.0, r#"font-size="12""#, &setup);
    body += &text(MARGIN, y + 38.0, r#"font-size="12""#, &format!("Medians on {}.", results.machine));
    let (width, height) = ((panels.len() as f64 * PANEL_WIDTH).max(x).max(1.5 * PANEL_WIDTH), y + 48.0);
    Ok(format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" viewBox=\"0 0 {width} {height}\" \
         role=\"img\" font-family=\"system-ui, Helvetica, Arial, sans-serif\" font-size=\"13\" fill=\"{TEXT_COLOUR}\">\n\
         <title>Throughput of appends, and failover time</title>\n{body}</svg>\n"
    ))
}

fn throughput(results: &Results) -> Panel {
    let group = |load| {
        let median = |system| Some(Spread::of(results.runs(system, load).map(|run| run.records_per_s))?.median);
        let values = results.programs.iter().map(|program| median(&program.label)).collect();
        Group { name: vec![format!("{load}")], values }
    };
    let groups = results.loads().into_iter().map(group).collect();
    Panel { title: "Appends per second", subtitle: "Higher is better", unit: "", groups }
}

/// A system that was measured with several attachments of its client is shown with the slowest.
fn failover(results: &Results) -> Panel {
    let group = |fault| {
        let slowest = |system| {
            let spreads = Attachment::ALL.into_iter().filter_map(|at| results.failover(system, fault, at));
            spreads.map(|spread| spread.median).reduce(f64::max)
        };
        let event = if fault == Fault::Kill { "leader crashes" } else { "leader hangs" };
        let values = results.programs.iter().map(|program| slowest(&program.label)).collect();
        Group { name: vec![event.into(), format!("({})", fault.name())], values }
    };
    let subtitle = "Until the next acknowledged append; lower is better";
    Panel { title: "Failover time", subtitle, unit: " s", groups: Fault::ALL.map(group).into() }
}

impl Panel {
    /// Draws the bars on one linear scale from zero.
    fn draw(&self, left: f64, height: f64, colours: &[&str]) -> String {
        let mut out = text(left, 20.0, r#"font-size="16" font-weight="600""#, self.title);
        out += &text(left, 38.0, r#"font-size="12""#, self.subtitle);
        let values = self.groups.iter().flat_map(|group| group.values.iter().flatten().copied());
        let (largest, axis) = (values.fold(f64::MIN_POSITIVE, f64::max), left + NAMES_WIDTH);
        // A panel with few groups has thicker bars, so that all panels are equally high.
        let (slot, count) = (height / self.groups.len() as f64, colours.len() as f64);
        let pitch = ((slot - GROUP_GAP) / count).min(2.0 * BAR_PITCH);
        for (index, group) in self.groups.iter().enumerate() {
            let middle = BARS_TOP + index as f64 * slot + (slot - GROUP_GAP) / 2.0;
            for (line, name) in group.name.iter().enumerate() {
                let y = middle + 4.5 + 16.0 * (line as f64 - (group.name.len() as f64 - 1.0) / 2.0);
                out += &text(axis - 10.0, y, r#"text-anchor="end""#, name);
            }
            for (row, (value, colour)) in group.values.iter().zip(colours).enumerate() {
                let Some(value) = *value else { continue };
                let (top, width) = (middle + (row as f64 - count / 2.0) * pitch, value / largest * BAR_WIDTH_MAX);
                out += &bar(axis, top + pitch / 16.0, width.max(1.0), pitch * 7.0 / 8.0, colour);
                let style = format!(r#"font-size="12" font-weight="600" fill="{colour}""#);
                out += &text(axis + width + 6.0, top + pitch / 2.0 + 4.0, &style, &(rounded(value) + self.unit));
            }
        }
        out
    }
}

fn colour(label: &str) -> &'static str {
    match label {
        "Quorate" => "#2f7de1",
        "NATS" => "#c96a12",
        "etcd" => "#1f9176",
        _ => "#9668d9",
    }
}

fn bar(x: f64, y: f64, width: f64, height: f64, colour: &str) -> String {
    format!(
        "<rect x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\" rx=\"1.5\" fill=\"{colour}\"/>\n"
    )
}

fn text(x: f64, y: f64, attributes: &str, content: &str) -> String {
    let escaped = content.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    format!("<text x=\"{x:.1}\" y=\"{y:.1}\" {attributes}>{escaped}</text>\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::{Failover, Program};

    #[test]
    fn bars_are_proportional_and_show_the_slowest_attachment() -> Result<()> {
        let trials =
            [("a<b", Attachment::Leader, 0.4), ("a<b", Attachment::Follower, 0.1), ("etcd", Attachment::All, 2.0)];
        let trial = |(system, client_at, seconds): (&str, _, _)| Failover {
            system: system.into(),
            fault: Fault::Kill,
            client_at,
            seconds,
        };
        let programs = ["a<b", "etcd"].map(|label| Program { label: label.into(), version: "1".into() }).into();
        let svg = render(&Results { programs, failovers: trials.map(trial).into(), ..Results::default() })?;
        for expected in [r#"width="50.0""#, r#"width="250.0""#, ">0.400 s<", ">a&lt;b 1<"] {
            assert!(svg.contains(expected), "{expected} is missing from {svg}");
        }
        assert!(!svg.contains("SIGSTOP") && !svg.contains("Appends per second"), "{svg}");
        assert!(render(&Results::default()).is_err());
        Ok(())
    }
}
