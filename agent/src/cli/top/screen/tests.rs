//! Tests that render the whole `quorate top` screen as text.

use super::*;
use quorate_protocol::api::{Counts, Overview, Status};
use quorate_protocol::events::{Event, EventMember, MemberChange, ServiceChange, UserEvent};
use quorate_protocol::services::Service;
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use std::time::{Duration, Instant};

const MICROS: i64 = 1_000_000;

fn overview(name: &str, next: u64, acked: u64) -> Overview {
    let status: Status = serde_json::from_value(serde_json::json!({
        "cluster": "5f3a9c1e7b2d4860", "log_id": "10", "name": name, "node": 1, "version": "0.1.0", "leader": "a1", "term": 3,
        "raft": if name == "a1" { "leader" } else { "voter" }, "healthy": false, "voters": ["a1", "a2", "a3"], "learners": [],
        "tolerates": 0, "first": 0, "next": next, "committed_index": 9, "applied_index": 9, "bytes": 1_288_490_188_u64,
        "record_bytes_max": 1, "problems": ["voter a3 is failed"], "codes": ["E0131"],
        "append": {
            "queue": latency(20, 90), "replicate": latency(400, 2_100), "total": latency(450, 2_300),
            "fsync": if name == "a1" { latency(210, 900) } else { latency(250, 1_400) },
        },
        "space": { "free": 38_654_705_664_u64, "total": 100_000_000_000_u64, "reserve": 268_435_456, "full": false },
    }))
    .unwrap();
    let member = |name: &str, state: &str, raft: &str, lag, rtt_ms| Member {
        name: name.into(),
        id: 1,
        addr: format!("10.0.0.{}:7373", &name[1..]),
        state: state.into(),
        raft: raft.into(),
        lag,
        rtt_ms,
        version: "0.1.0".into(),
        tags: BTreeMap::new(),
        draining: false,
        pinned: None,
    };
    let members = vec![
        member("a1", "alive", "leader", Some(0), None),
        member("a2", "alive", "voter", Some(2), Some(0.21)),
        member("a3", "failed", "voter", Some(14_201), None),
        member("a4", "alive", "learner", Some(0), Some(0.35)),
    ];
    let service = |name: &str, address: &str, state, reason: &str| {
        let (name, address, agent) = (name.to_owned(), address.to_owned(), "a1".to_owned());
        Service { name, address, agent, state, since: 0, reason: reason.into(), ..Default::default() }
    };
    let services = vec![
        service("db", "10.0.0.1:5432", ServiceState::Healthy, ""),
        service("db", "10.0.0.2:5432", ServiceState::Healthy, ""),
        service("web", "10.0.0.1:8080", ServiceState::Healthy, ""),
        service("web", "10.0.0.2:8080", ServiceState::Failing, "GET /health answers 503 Service Unavailable"),
        service("web", "10.0.0.3:8080", ServiceState::Lost, "agent a3 has failed"),
    ];
    let counts = Counts { appends_acked: acked, ..Default::default() };
    Overview::new(status, members, services, counts)
}

fn latency(p50: u64, p99: u64) -> serde_json::Value {
    serde_json::json!({ "count": 9, "p50_us": p50, "p90_us": p99, "p99_us": p99, "max_us": p99 })
}

fn view() -> View {
    let mut view = View::new(overview("a1", 1_204_000, 0));
    let begun = Instant::now();
    for second in 0..2 {
        let acked = 700 * second;
        let others = ["a1", "a2", "a4"].map(|name| (name.to_owned(), overview(name, 0, acked)));
        let own = overview("a1", 1_204_000 + 2_100 * second, 0);
        view.update(Some(own), others.into(), begun + Duration::from_secs(second));
    }
    let at = |seconds: i64| (1_766_577_600 + seconds) * MICROS;
    let user = UserEvent { name: "deploy".into(), payload: b"v42".to_vec(), ..Default::default() };
    view.push_event(at(1), &Event::User(user));
    let member = EventMember { name: "a3".into(), addr: "10.0.0.3:7373".into(), ..Default::default() };
    view.push_event(at(61), &Event::Member { change: MemberChange::Failed, member });
    let service = view.cluster.services[4].clone();
    view.push_event(at(61), &Event::Service { change: ServiceChange::Failed, service });
    view
}

/// Renders `view` on a terminal of the given size and returns its lines.
fn screen(view: &View, width: u16, height: u16) -> Vec<String> {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw(frame, view)).unwrap();
    let buffer = terminal.backend().buffer().clone();
    let line = |y| (0..width).map(|x| buffer[(x, y)].symbol()).collect::<String>().trim_end().to_owned();
    (0..height).map(line).collect()
}

/// The example in `docs/monitoring.md` must match the rendered screen.
#[test]
fn top_screen_matches_example_in_manual() {
    let shown = screen(&view(), 80, 24).join("\n");
    let manual = include_str!("../../../../../docs/monitoring.md");
    assert!(
        manual.contains(&format!("```text\n{}\n```", shown.trim_end())),
        "docs/monitoring.md needs this screen:\n{shown}"
    );
}

#[test]
fn top_names_no_leader_once_its_agent_does_not_answer() {
    let mut view = view();
    view.cluster.status.problems.clear();
    assert!(screen(&view, 80, 24)[0].contains("leader a"));
    view.update(None, Default::default(), Instant::now());
    let shown = screen(&view, 80, 24);
    assert!(shown[0].ends_with("   the agent does not answer; this is old data"), "{shown:#?}");
    assert!(!shown[0].contains("leader") && !shown[2].contains("no problem"), "{shown:#?}");
}

#[test]
fn top_counts_shards_and_lists_their_problems_once() {
    let shard = serde_json::json!({
        "shard": 1, "log_id": vec![0; 16], "state": "unavailable", "leader": null, "term": 0, "voters": [], "learners": [],
        "target": ["a1"], "tolerates": 0, "first": 0, "next": 0, "bytes": 0, "addrs": [], "impaired": [],
        "moving": { "from": ["a3"], "to": ["a1"], "percent": 40, "stalled_secs": 12 },
    });
    let topics = serde_json::json!([{ "name": "t", "state": "unavailable", "replicas": 3, "shards": [shard] }]);
    let topics = serde_json::from_value(topics).unwrap();
    let mut view = view();
    view.update_shards(
        Some(quorate_protocol::diagnosis::shards::ShardCase { topics, ..Default::default() }),
        Instant::now(),
    );
    view.update(None, Default::default(), Instant::now());
    view.update_shards(None, Instant::now());
    let shown = screen(&view, 80, 24);
    assert_eq!(shown[2], "shards: 1, 1 moving, 0 degraded, 1 unavailable  (here 1 held, 0 led)");
    assert_eq!(shown[4..6], ["problem: the topic t has no leader for 1 shard", ""]);
    assert!(shown[6].ends_with(" LED/HELD") && shown[7].ends_with(" 0/1"), "{shown:#?}");
    assert!(shown.contains(&"moving: shard 1 of t: a3 -> a1 40%, stalled for 12 s".to_owned()), "{shown:#?}");
}

#[test]
fn top_averages_the_rates_of_topics_and_ignores_a_returning_shard() {
    let (mut view, start) = (view(), Instant::now());
    let mut refresh = |second: u64, leader: Option<&str>, next: u64| {
        let shard = serde_json::json!({
            "shard": 1, "log_id": vec![0; 16], "state": "ready", "leader": leader, "term": 1, "voters": [], "learners": [],
            "target": [], "tolerates": 0, "first": 0, "next": next, "bytes": 0, "addrs": [], "impaired": [],
        });
        let topics = serde_json::json!([{ "name": "t", "state": "ready", "replicas": 3, "shards": [shard] }]);
        let (topics, appends) = (serde_json::from_value(topics).unwrap(), vec![("a1".to_owned(), next / 10)]);
        let (at, overview) = (start + std::time::Duration::from_secs(second), view.cluster.clone());
        view.update(Some(overview.clone()), [("a1".to_owned(), overview)].into(), at);
        let shards = quorate_protocol::diagnosis::shards::ShardCase { topics, appends, ..Default::default() };
        view.update_shards(Some(shards), at);
        (view.rate, view.agents["a1"].appends)
    };
    // The leader reports every other second.
    let rates: Vec<_> = (10..20).map(|second| refresh(second, Some("a1"), second / 2 * 200)).collect();
    assert_eq!(rates[6..], [(100.0, 10.0); 4]);
    assert_eq!([refresh(20, None, 0).0, refresh(21, Some("a1"), 2_000).0], [0.0, 0.0]);
}

#[test]
fn top_shows_problems_first_on_small_terminal() {
    let mut view = view();
    for number in 0..30 {
        let mut more = view.cluster.services[0].clone();
        more.name = format!("s{number:02}");
        view.cluster.services.push(more);
        let mut member = view.cluster.members[1].clone();
        member.name = format!("b{number}");
        view.cluster.members.push(member);
    }
    for (width, height) in [(80, 24), (40, 10), (200, 60)] {
        let shown = screen(&view, width, height);
        assert!(shown[0].starts_with("quorate top"), "{shown:#?}");
        assert!(shown[2].starts_with("problem: voter a3"), "{shown:#?}");
        assert!(
            height < 24 || shown.iter().any(|line| line.starts_with("web") && line.contains("1 of 3")),
            "{shown:#?}"
        );
        assert!(shown.iter().any(|line| line.starts_with("EVENTS")), "{shown:#?}");
    }
    // Rendering must not panic even on a 1×1 terminal.
    screen(&view, 1, 1);
}
