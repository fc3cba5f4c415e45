//! Tests that run handlers as real shell commands.

use super::*;
use crate::config::Handler;
use quorate_node::node::QueryResponse;
use quorate_protocol::events::{EventMember, MemberChange, PAYLOAD_BYTES_MAX, QueryEvent, ServiceChange, UserEvent};
use quorate_protocol::services::Service;
use quorate_raft::NodeId;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const TEST_TIMEOUT: Duration = Duration::from_mins(1);

/// A test fixture with a dispatcher whose commands run in its data directory.
struct Fixture<'a> {
    dir: &'a Path,
    dispatch: DispatchHandle,
    handlers: Handlers,
    _stop: watch::Sender<bool>,
}

impl<'a> Fixture<'a> {
    fn start(dir: &'a Path, handlers: Vec<Handler>) -> Self {
        let (handlers, stop) = (Handlers::new(handlers), watch::Sender::new(false));
        let (dispatch, dispatcher) = start(&handlers, "a1".into(), BTreeMap::new(), dir, stop.subscribe());
        tokio::spawn(dispatcher);
        dispatch.node_started();
        Self { dir, dispatch, handlers, _stop: stop }
    }

    fn send_query(&self, name: &str, timeout_ms: u32) -> mpsc::UnboundedReceiver<Input> {
        let (node, answers) = mpsc::unbounded_channel();
        let query = QueryEvent { name: name.into(), payload: b"?".to_vec(), timeout_ms, ..Default::default() };
        self.dispatch.handle_query(QueryId { node: NodeId::new(1).unwrap(), boot: 1, seq: 1 }, query, node);
        answers
    }

    /// Sends a query and returns the response as text, including any failure or truncation.
    async fn query_text(&self, name: &str) -> Option<String> {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let input = timeout(TEST_TIMEOUT, self.send_query(name, 60_000).recv()).await.unwrap().unwrap();
        let Input::QueryAnswered { response, .. } = input else { panic!("{input:?}") };
        match response {
            QueryResponse::Complete(output) => output.map(text),
            QueryResponse::Partial { output, error: Some(error), .. } => Some(format!("{error}: {}", text(output))),
            QueryResponse::Partial { output, is_truncated: true, .. } => Some(format!("cut at {}", output.len())),
            other => panic!("{other:?}"),
        }
    }

    /// Waits until the file `runs` has `count` lines, and returns all of them.
    async fn runs(&self, count: usize) -> Vec<String> {
        let polling = async {
            loop {
                let text = std::fs::read_to_string(self.dir.join("runs")).unwrap_or_default();
                if text.lines().count() >= count {
                    return text.lines().map(str::to_owned).collect();
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TEST_TIMEOUT, polling).await.expect("the handlers run in time")
    }

    fn release(&self) {
        std::fs::write(self.dir.join("go"), "").unwrap();
    }
}

/// A shell snippet that blocks until [`Fixture::release`] is called.
const BLOCK: &str = "until [ -e go ]; do sleep 0.01; done";

fn handler(dir: &Path, on: &str, command: &str) -> Handler {
    Handler::new(on, &format!("cd {}; {command}", dir.display())).unwrap()
}

fn user(name: &str, payload: &str) -> UserEvent {
    UserEvent { name: name.into(), payload: payload.into(), ..Default::default() }
}

fn joined(id: u64) -> Event {
    joined_at(id, id)
}

fn joined_at(id: u64, host: u64) -> Event {
    let (name, addr) = (format!("a{id}"), format!("10.0.0.{host}:7373"));
    let member = EventMember { id, name, addr, ..Default::default() };
    Event::Member { change: MemberChange::Joined, member }
}

fn service_back(name: &str) -> Event {
    service_back_at(name, "a1")
}

fn service_back_at(name: &str, agent: &str) -> Event {
    let (name, address, agent) = (name.into(), format!("{name}:80"), agent.into());
    let service = Service { name, address, agent, ..Default::default() };
    Event::Service { change: ServiceChange::Back, service }
}

#[tokio::test]
async fn query_response_contains_handler_output_or_failure() {
    let dir = tempfile::tempdir().unwrap();
    let mut handlers = [
        ("query:hang", "echo begun; sleep 1000 | cat"),
        ("query:echo", "read it; echo \"$SERF_QUERY_NAME $it\""),
        ("query:large", "head -c 200000 /dev/zero | tr '\\0' x"),
        ("query:mute,query:broken,query:two", "true"),
        ("query:broken,query:two", "echo half; exit 3"),
        ("query:daemon", "sleep 5 & echo left one behind"),
        ("query:two", "echo second"),
        ("*", "cat > /dev/null"),
    ]
    .map(|(on, command)| handler(dir.path(), on, command));
    handlers[0].timeout = Duration::from_millis(100);
    let fixture = Fixture::start(dir.path(), handlers.into());
    for (name, expected) in [
        ("echo", "echo ?\n"),
        ("large", &format!("cut at {PAYLOAD_BYTES_MAX}")),
        ("mute", ""),
        ("broken", "exit status: 3: half\n"),
        ("daemon", "left one behind\n"),
        ("two", "second\n"),
    ] {
        assert_eq!(fixture.query_text(name).await.as_deref(), Some(expected), "{name}");
    }
    assert!(fixture.query_text("hang").await.unwrap().starts_with("stopped after 100ms"));
    assert_eq!(fixture.query_text("unknown").await, None);
}

#[tokio::test]
async fn handler_is_not_run_for_expired_query() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = Fixture::start(
        dir.path(),
        vec![handler(dir.path(), "query", &format!("echo $SERF_QUERY_NAME >> runs; {BLOCK}"))],
    );
    fixture.send_query("slow", 60_000);
    fixture.send_query("expires", 1);
    fixture.runs(1).await;
    sleep(Duration::from_millis(2)).await;
    fixture.release();
    fixture.query_text("last").await;
    assert_eq!(fixture.runs(2).await, ["slow", "last"]);
}

#[tokio::test]
async fn serial_handlers_stay_ordered_across_config_reload() {
    let dir = tempfile::tempdir().unwrap();
    let slow = handler(dir.path(), "user:slow", &format!("echo begin >> runs; {BLOCK}; echo end >> runs"));
    let mut own = handler(dir.path(), "user:own", "echo own >> runs");
    own.parallel = true;
    let fixture = Fixture::start(dir.path(), vec![slow]);
    fixture.dispatch.handle_event(Event::User(user("slow", "")));
    fixture.runs(1).await;
    fixture.handlers.set(vec![handler(dir.path(), "user:next", "cat >> runs"), own]);
    for (name, payload) in [("next", "1"), ("slow", ""), ("next", "2"), ("own", "")] {
        fixture.dispatch.handle_event(Event::User(user(name, payload)));
    }
    assert_eq!(fixture.runs(2).await, ["begin", "own"]);
    fixture.release();
    assert_eq!(fixture.runs(5).await[2..], ["end", "1", "2"]);
}

#[tokio::test]
async fn handler_interrupted_by_shutdown_leaves_event_unhandled_even_with_exit_code_0() {
    let dir = tempfile::tempdir().unwrap();
    let command = format!("trap 'echo trap >> runs; exit 0' TERM; echo begin >> runs; {BLOCK}");
    let fixture = Fixture::start(dir.path(), vec![handler(dir.path(), "user", &command)]);
    let handled = fixture.dispatch.handle_durable(Event::User(UserEvent { offset: Some(1), ..user("bill", "") }));
    let stopped = async {
        fixture.runs(1).await;
        fixture.dispatch.stop().await;
    };
    assert!(!tokio::join!(handled, stopped).0);
    assert_eq!(fixture.runs(0).await, ["begin", "trap"]);
}

#[tokio::test]
async fn oversized_environment_variable_is_omitted() {
    let dir = tempfile::tempdir().unwrap();
    let command = "echo $QUORATE_EVENT ${QUORATE_USER_EVENT-unset} >> runs";
    let fixture = Fixture::start(dir.path(), vec![handler(dir.path(), "user", command)]);
    fixture.dispatch.handle_event(Event::User(user(&"n".repeat(128 << 10), "")));
    fixture.dispatch.leave().await;
    assert_eq!(fixture.runs(1).await, ["user unset"]);
}

#[tokio::test]
async fn handler_gets_all_names_of_many_services_in_several_runs() {
    let dir = tempfile::tempdir().unwrap();
    let command = "echo $(wc -l) $(echo $QUORATE_SERVICE_NAMES | tr , ' ' | wc -w) >> runs";
    let fixture = Fixture::start(dir.path(), vec![handler(dir.path(), "service-back", command)]);
    (0..2100).for_each(|n| fixture.dispatch.handle_event(service_back(&format!("s{n:062}"))));
    fixture.dispatch.leave().await;
    assert_eq!(fixture.runs(3).await, ["1023 1023", "1023 1023", "54 54"]);
}

#[tokio::test]
async fn departures_during_agent_downtime_are_reported_once() {
    let dir = tempfile::tempdir().unwrap();
    let on = "member-leave,member-failed,service-failed";
    let handlers = || vec![handler(dir.path(), on, "echo $SERF_EVENT $(cut -f1) >> runs")];
    let fixture = Fixture::start(dir.path(), handlers());
    [joined(1), joined(2), service_back("web"), service_back("db")]
        .into_iter()
        .for_each(|event| fixture.dispatch.handle_event(event));
    fixture.dispatch.stop().await;

    let fixture = Fixture::start(dir.path(), handlers());
    [joined(1), service_back("db")].into_iter().for_each(|event| fixture.dispatch.handle_event(event));
    fixture.dispatch.node_settled(Vec::new());
    fixture.runs(2).await;
    // This event acts as a barrier. Its handler runs serially, so it waits until all earlier invocations have finished.
    fixture.handlers.set([handlers(), vec![handler(dir.path(), "user", "true")]].concat());
    assert!(fixture.dispatch.handle_durable(Event::User(user("barrier", ""))).await);
    fixture.dispatch.stop().await;

    let fixture = Fixture::start(dir.path(), handlers());
    [joined(1), service_back("db")].into_iter().for_each(|event| fixture.dispatch.handle_event(event));
    fixture.dispatch.node_settled(Vec::new());
    fixture.dispatch.leave().await;
    assert_eq!(fixture.runs(0).await, ["member-failed a2", "service-failed web", "member-leave a1"]);
}

/// While the agent is stopped, one member moves, and the address and service of another pass to a third.
#[tokio::test]
async fn after_a_restart_previous_holders_of_an_address_fail_before_their_successors_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let record = r#"cut -f1-3 | sed "s/^/$SERF_EVENT /" | xargs -L1 >> runs"#;
    let fixture = Fixture::start(dir.path(), vec![handler(dir.path(), "member-failed", "true")]);
    [joined(2), joined(3), service_back_at("web", "a3")].into_iter().for_each(|it| fixture.dispatch.handle_event(it));
    fixture.dispatch.stop().await;

    let fixture = Fixture::start(dir.path(), vec![handler(dir.path(), "*", record)]);
    let events = [joined_at(2, 9), joined_at(4, 3), service_back_at("web", "a4")];
    events.into_iter().for_each(|event| fixture.dispatch.handle_event(event));
    fixture.dispatch.leave().await;
    let runs = fixture.runs(0).await.join(" ");
    let members = "member-failed a2 10.0.0.2 member-failed a3 10.0.0.3 member-join a2 10.0.0.9 member-join a4 10.0.0.3";
    assert_eq!(runs, format!("{members} service-failed web web:80 a3 service-back web web:80 a4"));
}

#[tokio::test]
async fn handler_that_a_reload_adds_gets_the_present_members_and_services() {
    let dir = tempfile::tempdir().unwrap();
    let record = |name: &str| handler(dir.path(), "*", &format!("echo {name} $SERF_EVENT $(cut -f1) >> runs"));
    let fixture = Fixture::start(dir.path(), vec![record("old")]);
    [joined(2), service_back("web")].into_iter().for_each(|event| fixture.dispatch.handle_event(event));
    fixture.runs(2).await;
    fixture.handlers.set(vec![record("old"), record("new")]);
    assert_eq!(fixture.runs(4).await[2..], ["new member-join a2", "new service-back web"]);
}

#[tokio::test]
async fn full_queue_drops_user_events_but_no_changes_of_members() {
    let dir = tempfile::tempdir().unwrap();
    let command = format!("{BLOCK}; [ $SERF_EVENT = user ] || echo $SERF_EVENT $(cut -f1) >> runs");
    let fixture = Fixture::start(dir.path(), vec![handler(dir.path(), "*", &command)]);
    (0..1100).for_each(|_| fixture.dispatch.handle_event(Event::User(user("flood", ""))));
    fixture.dispatch.handle_event(joined(2));
    // A query is refused as soon as the dispatcher has reached it, and the leave then queues the open batch at once.
    assert!(fixture.query_text("full").await.unwrap().contains("events are waiting"));
    tokio::join!(fixture.dispatch.leave(), async { fixture.release() });
    assert_eq!(fixture.runs(0).await, ["member-join a2"]);
}
