//! `quorate top`: a live view of the cluster in the terminal.

mod screen;
mod terminal;
mod view;

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{CliError, Exit, Ui};
use super::renewal;
use clap::Args;
use quorate_client::client::{Client, ClientError, ConnectOptions, Watch};
use quorate_gateway::json::shard_health;
use quorate_protocol::api::Overview;
use quorate_protocol::duration;
use ratatui::crossterm::event::{Event, KeyCode, KeyModifiers};
use ratatui::crossterm::style::force_color_output;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use terminal::{Canvas, Terminal};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use view::View;

/// Maximum number of agents queried per refresh. In a larger cluster, agents that replicate the log are preferred.
const QUERIED_AGENTS_MAX: usize = 16;
/// Timeout for querying one agent.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which the keyboard is polled.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum refresh interval. A shorter one would only add load to the cluster.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Arguments of `quorate top`.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// How often to refresh the screen
    #[arg(long, env = "QUORATE_INTERVAL", value_name = "SPAN", default_value = "1s", value_parser = parse_interval)]
    interval: Duration,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    match duration::parse(text) {
        Ok(interval) if interval < INTERVAL_MIN => Err("at least 100ms is needed".into()),
        read => read.map_err(|error| error.to_string()),
    }
}

/// Shows the cluster until the user presses q, Esc or Ctrl-C.
pub(crate) async fn run(global: &Global, args: &TopArgs, ui: &Ui) -> Result<(), CliError> {
    let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    if ui.is_json() || is_dumb || !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        let what = "top needs a terminal (it shows a live screen)";
        return Err(CliError::new(Exit::Usage, what, "use `quorate status` or `quorate members` in scripts"));
    }
    let route = find::route(global, AgentTarget::Any)?;
    let client = find::client(global, AgentTarget::Any)?;
    let first = overview_with_services(&client).await.map_err(|error| find::error(error, false))?;
    let mut view = View::new(first);
    view.completeness = client.member_listing().await.map_err(|error| find::error(error, false))?.completeness;
    let events = client.watch(&[]).await.ok();
    if std::env::var_os("NO_COLOR").is_some_and(|set| !set.is_empty()) {
        force_color_output(false);
    }
    let canvas =
        Canvas::open().map_err(|error| CliError::system("cannot use the terminal", &error, "try another one"))?;
    let shown = show(
        canvas,
        args.interval,
        ClusterPoller { client, certs: route.certs, others: BTreeMap::new() },
        view,
        events,
    )
    .await;
    shown.map_err(|error| CliError::system("cannot draw on the terminal", &error, "try another one"))
}

async fn show(
    mut canvas: Canvas,
    refresh_interval: Duration,
    mut cluster: ClusterPoller,
    mut view: View,
    mut events: Option<Watch>,
) -> io::Result<()> {
    let mut keys = keyboard(canvas.terminal());
    let mut ticks = interval(refresh_interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        canvas.draw(|frame| screen::draw(frame, &view))?;
        tokio::select! {
            key = keys.recv() => match key.transpose()? {
                Some(Key::Quit) | None => return Ok(()),
                Some(Key::Redraw) => {}
            },
            _ = ticks.tick() => {
                let begun = Instant::now();
                let (client, agents) = (cluster.client.clone(), view.agents_to_query());
                let ((own, others), shards, members) = tokio::join!(
                    cluster.poll(&agents),
                    shard_health::fetch(&client, QUERY_TIMEOUT),
                    timeout(QUERY_TIMEOUT, client.member_listing()),
                );
                if let Ok(Ok(members)) = members {
                    view.completeness = members.completeness;
                }
                view.update(own, others, begun.into_std());
                view.update_shards(shards.ok(), begun.into_std());
            }
            event = next(&mut events) => match event {
                Some(event) => view.push_event(super::output::now(), &event),
                None => events = None,
            }
        }
    }
}

/// Returns the overview with all instances. Its own list, like events, lacks warnings and the instances without a port.
async fn overview_with_services(client: &Client) -> Result<Overview, ClientError> {
    // An agent that has just started answers the first request, but holds the second.
    let services = timeout(QUERY_TIMEOUT / 2, client.services(None));
    let (overview, services) = tokio::join!(client.overview(), services);
    let mut overview = overview?;
    if let Ok(Ok(services)) = services {
        overview.services = services;
    }
    Ok(overview)
}

async fn next(events: &mut Option<Watch>) -> Option<quorate_protocol::events::Event> {
    match events {
        Some(watch) => watch.next().await?.ok(),
        None => std::future::pending().await,
    }
}

enum Key {
    Quit,
    Redraw,
}

/// Reads the keyboard on a dedicated thread, because any call on the terminal may block.
fn keyboard(terminal: Arc<Terminal>) -> mpsc::Receiver<io::Result<Key>> {
    let (keys, pressed) = mpsc::channel(8);
    std::thread::spawn(move || {
        while !keys.is_closed() {
            if let Some(key) = poll_key(&terminal).transpose() {
                let _ = keys.blocking_send(key);
            }
        }
    });
    pressed
}

/// Waits up to [`KEY_POLL_INTERVAL`] for a key. Also takes over the terminal again if the process has returned to the
/// foreground. The foreground state must be polled, because `fg` sends no signal to a job that is already running.
fn poll_key(terminal: &Arc<Terminal>) -> io::Result<Option<Key>> {
    if terminal.acquire()? {
        return Ok(Some(Key::Redraw));
    }
    let Some(event) = terminal.try_read()? else {
        std::thread::sleep(KEY_POLL_INTERVAL);
        return Ok(None);
    };
    Ok(match event {
        Event::Key(key) => match (key.code, key.modifiers.contains(KeyModifiers::CONTROL)) {
            (KeyCode::Char('q') | KeyCode::Esc, _) | (KeyCode::Char('c'), true) => Some(Key::Quit),
            (KeyCode::Char('z'), true) => {
                terminal.suspend_job();
                None
            }
            _ => None,
        },
        Event::Resize(..) => Some(Key::Redraw),
        _ => None,
    })
}

/// A client for the cluster overview, plus one client per agent for that agent's own status.
struct ClusterPoller {
    client: Client,
    /// The directory of the identity.
    certs: PathBuf,
    others: BTreeMap<String, Client>,
}

impl ClusterPoller {
    /// Fetches the overview (status and counters) from the connected agent, and from each agent in `agents`. The
    /// overviews of `agents` are keyed by agent name.
    async fn poll(&mut self, agents: &[(String, String)]) -> (Option<Overview>, BTreeMap<String, Overview>) {
        self.others.retain(|addr, _| agents.iter().any(|(_, agent_addr)| agent_addr == addr));
        let mut requests = JoinSet::new();
        for (name, addr) in agents.iter().take(QUERIED_AGENTS_MAX) {
            let client = match self.others.get(addr) {
                Some(client) => client.clone(),
                None => {
                    let Some(identity) = self.client.identity() else { continue };
                    let options = ConnectOptions::new([addr.clone()], identity).timeout(QUERY_TIMEOUT).pinned();
                    let Ok(client) = Client::new(options) else { continue };
                    self.others.entry(addr.clone()).or_insert(renewal::start(client, &self.certs)).clone()
                }
            };
            let name = name.clone();
            requests.spawn(
                async move { (name, timeout(QUERY_TIMEOUT, client.overview()).await.ok().and_then(Result::ok)) },
            );
        }
        let (own, status) = tokio::join!(
            timeout(QUERY_TIMEOUT, overview_with_services(&self.client)),
            timeout(QUERY_TIMEOUT, self.client.status())
        );
        let mut own = own.ok().and_then(Result::ok);
        // Unlike the overview, the status has the problems that only the leader sees.
        if let (Some(own), Ok(Ok(status))) = (&mut own, status) {
            own.status = status;
        }
        let mut others = BTreeMap::new();
        while let Some(response) = requests.join_next().await {
            if let Ok((name, Some(overview))) = response {
                others.insert(name, overview);
            }
        }
        (own, others)
    }
}
