//! Renders the `quorate top` screen. It is readable at 80×24 and without colour, because every state is shown as a
//! word.

use super::view::View;
use crate::cli::output::{bytes, thousands, time};
use quorate_protocol::api::{Latency, Member};
use quorate_protocol::cluster_size::MESH_MAX;
use quorate_protocol::limits::printable;
use quorate_protocol::services::{Service, ServiceState};
use quorate_protocol::units::format_latency;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Row, Table};
use std::collections::BTreeMap;

/// Maximum number of cluster problems shown above the line that counts the others.
const PROBLEMS_MAX: usize = 3;
/// Minimum number of lines reserved for events, including their title.
const EVENTS_MIN: u16 = 4;
/// The screen width at which the table of agents has space for the column of shards.
const WIDE: u16 = 89;

pub(super) fn draw(frame: &mut Frame<'_>, view: &View) {
    let head = head(view);
    let services = services(&view.cluster.services);
    let all = frame.area().height;
    let head_lines = lines(head.len());
    let left = all.saturating_sub(head_lines + EVENTS_MIN);
    let service_lines = if services.is_empty() { 0 } else { lines(services.len()) + 2 };
    // The agent table has priority, but the service table may take up to a third of the remaining lines.
    let agent_lines = (lines(view.cluster.members.len()) + 2).min(left.saturating_sub(service_lines.min(left / 3)));
    let service_lines = service_lines.min(left.saturating_sub(agent_lines));
    // The moves come and go quickly, so they are below the tables, which they would otherwise shift.
    let moves: Vec<Line<'_>> = view.moves().into_iter().map(|moving| format!("moving: {moving}").into()).collect();
    let move_lines = if moves.is_empty() { 0 } else { lines(moves.len()) + 1 };
    let move_lines = move_lines.min(left.saturating_sub(agent_lines + service_lines));
    let heights = [head_lines, agent_lines, service_lines, move_lines].map(Constraint::Length);
    let [top, agents, below, moving, events] =
        Layout::vertical(heights.into_iter().chain([Constraint::Fill(1)])).areas(frame.area());
    frame.render_widget(Paragraph::new(head), top);
    draw_agents(frame, agents, view);
    draw_services(frame, below, services);
    frame.render_widget(Paragraph::new([vec![Line::default()], moves].concat()), moving);
    draw_events(frame, events, view);
}

fn lines(count: usize) -> u16 {
    u16::try_from(count).unwrap_or(u16::MAX)
}

fn title() -> Style {
    Style::new().add_modifier(Modifier::BOLD)
}

fn alarm(is_bad: bool) -> Style {
    if is_bad { Style::new().fg(Color::Red).add_modifier(Modifier::BOLD) } else { Style::new() }
}

/// Returns the header lines: leader, append rate and latency, and current problems.
fn head(view: &View) -> Vec<Line<'static>> {
    let status = &view.cluster.status;
    let leader =
        status.leader.as_deref().map_or_else(|| "no leader".into(), |name| format!("leader {}", printable(name)));
    let alive = view.cluster.members.iter().filter(|member| member.state == "alive").count();
    let (members, term) = (view.cluster.members.len(), status.term);
    let mut first = vec![
        Span::styled("quorate top", title()),
        format!("   cluster {}   ", &status.cluster[..status.cluster.len().min(8)]).into(),
    ];
    if view.is_fresh {
        first.push(Span::styled(leader, alarm(status.leader.is_none())));
        first.push(format!(" in term {term}   {alive} of {members} agents alive").into());
    } else {
        first.push(Span::styled("the agent does not answer; this is old data", alarm(true)));
    }
    let leader_view = status.leader.as_ref().and_then(|leader| view.agents.get(leader));
    let total = leader_view.map_or(&status.append.total, |leader| &leader.overview.status.append.total);
    let latency_text = if total.count == 0 {
        "no appends lately".to_owned()
    } else {
        format!("p50 {}   p99 {}", format_latency(total.p50_us), format_latency(total.p99_us))
    };
    let (records, rate, size) = (thousands(status.next), thousands(view.rate as u64), bytes(status.bytes));
    let second = format!("{records} records   {rate}/s   {latency_text}   {size} on disk");
    let mut all = vec![Line::from(first), Line::from(second)];
    all.extend(view.shard_counts(&status.name).map(|counts| Line::from(format!("shards: {counts}"))));
    if let Some(warning) = view.completeness.warning() {
        all.push(Line::styled(format!("{}: {warning}", view.completeness.word()), alarm(true)));
    }
    if status.problems.is_empty() && view.is_fresh {
        all.push(Line::from(format!("no problem; {} more voters may fail", status.tolerates)));
    }
    let problems = status.problems.iter().map(|problem| format!("problem: {problem}"));
    let problems: Vec<String> = problems.chain(view.notices().map(|notice| format!("notice: {notice}"))).collect();
    // One more problem takes no more space than the line that would count it.
    let shown = if problems.len() > PROBLEMS_MAX + 1 { PROBLEMS_MAX } else { problems.len() };
    all.extend(problems[..shown].iter().map(|line| Line::styled(printable(line), alarm(true))));
    if shown < problems.len() {
        all.push(Line::from(format!("and {} more: see `quorate status`", problems.len() - shown)));
    }
    all
}

fn draw_agents(frame: &mut Frame<'_>, area: Rect, view: &View) {
    let row = |member: &Member| {
        let agent = view.agents.get(&member.name);
        let dash = || "-".to_owned();
        let of_disk = |latency: &Latency| (latency.count > 0).then(|| format_latency(latency.p99_us));
        let role = crate::cli::members::role(member);
        let raft = if member.draining { format!("{role},drained") } else { role.into() };
        let cells = [
            printable(&member.name),
            printable(&member.state),
            printable(&raft),
            member.lag.map_or_else(dash, thousands),
            member.rtt_ms.map_or_else(dash, |ms| format_latency((ms * 1e3) as u64)),
            agent.map_or_else(dash, |agent| thousands(agent.appends as u64)),
            agent.and_then(|agent| of_disk(&agent.overview.status.append.fsync)).unwrap_or_else(dash),
            agent.and_then(|agent| agent.overview.status.space.free).map_or_else(dash, bytes),
        ];
        let share = view.shard_counts(&member.name).map(|counts| format!("{}/{}", counts.led, counts.held));
        Row::new(cells.into_iter().chain(share)).style(alarm(member.state != "alive" && !member.is_light()))
    };
    let has_shards = view.shard_counts("").is_some();
    // On a narrow screen, the column for shards takes what the names and roles do not need.
    let (members, is_narrow) = (&view.cluster.members, has_shards && area.width < WIDE);
    let name = if is_narrow { members.iter().map(|it| lines(it.name.len())).fold(5, u16::max).min(12) } else { 12 };
    let raft = if is_narrow && members.iter().all(|member| !member.draining) { 7 } else { 14 };
    let widths = [name, 7, raft, 7, 7, 9, 8].into_iter().chain(has_shards.then_some(9));
    let widths = widths.map(Constraint::Length).chain([Constraint::Fill(1)]);
    let titles = ["AGENT", "STATE", "RAFT", "LAG", "RTT", "APPENDS/s", "SYNC p99", "FREE"];
    let header = Row::new(titles.into_iter().chain(has_shards.then_some("LED/HELD"))).style(title());
    let mut listed: Vec<&Member> = members.iter().collect();
    if listed.len() > MESH_MAX {
        // Few rows fit on the screen. The first line counts all members.
        listed.sort_by_key(|member| (member.raft == "none", member.state == "left", member.state == "alive"));
    }
    let table =
        Table::new(listed.into_iter().take(usize::from(area.height)).map(row), widths).header(header.top_margin(1));
    frame.render_widget(table, area);
}

/// Returns one row per service: name, healthy instances, total instances, and the reason why the first unhealthy
/// instance fails, or else the first warning.
fn services(all: &[Service]) -> Vec<(String, usize, usize, String)> {
    let mut by_name: BTreeMap<&str, (usize, usize, String)> = BTreeMap::new();
    for service in all {
        let (healthy, count, why) = by_name.entry(&service.name).or_default();
        let has_failure = *healthy < *count;
        *count += 1;
        *healthy += usize::from(service.state == ServiceState::Healthy);
        let reason = match service.state {
            ServiceState::Healthy => {
                service.warning().filter(|_| why.is_empty()).map(|text| format!("warning: {text}"))
            }
            _ if has_failure => None,
            state => Some(if service.reason.is_empty() { state.word().into() } else { service.reason.clone() }),
        };
        if let Some(reason) = reason {
            *why = format!("{}: {}", printable(&service.address), printable(&reason));
        }
    }
    let mut all: Vec<_> =
        by_name.into_iter().map(|(name, (healthy, total, why))| (printable(name), healthy, total, why)).collect();
    // List unhealthy services first, so that they stay visible on a small screen.
    all.sort_by_key(|(_, healthy, total, why)| (healthy == total, why.is_empty()));
    all
}

fn draw_services(frame: &mut Frame<'_>, area: Rect, services: Vec<(String, usize, usize, String)>) {
    if area.height == 0 {
        return;
    }
    let rows = services.into_iter().map(|(name, healthy, total, why)| {
        let why = if why.is_empty() { "-".to_owned() } else { why };
        Row::new([name, format!("{healthy} of {total}"), why]).style(alarm(healthy < total))
    });
    let widths = [Constraint::Length(23), Constraint::Length(10), Constraint::Fill(1)];
    let header = Row::new(["SERVICE", "WORKS", "TROUBLE"]).style(title()).top_margin(1);
    frame.render_widget(Table::new(rows, widths).header(header), area);
}

fn draw_events(frame: &mut Frame<'_>, area: Rect, view: &View) {
    let clock = |at: i64| time(at, 0).split('T').nth(1).unwrap_or_default().trim_end_matches('Z').to_owned();
    let mut all = vec![Line::default(), Line::styled("EVENTS   (q ends)", title())];
    all.extend(view.events.iter().map(|(at, what)| Line::from(format!("{}  {what}", clock(*at)))));
    frame.render_widget(Paragraph::new(all), area);
}

#[cfg(test)]
mod tests;
