//! `quorate watch`: streams the events that an agent observes or receives.

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{self, CliError, Exit, Ui};
use clap::Args;
use quorate_protocol::events::{Event, EventObject, Filter};
use quorate_protocol::limits::printable;

/// Arguments of `quorate watch`.
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Only events of these comma-separated types: member, user, query, leader, service, or a handler filter such as
    /// member-failed, user:deploy, record:orders or fact
    #[arg(long, env = "QUORATE_TYPE", value_name = "TYPE", value_parser = Filter::with_groups)]
    r#type: Option<Filter>,
    /// Stop after this many events
    #[arg(short, long, env = "QUORATE_NUMBER", value_name = "N")]
    number: Option<u64>,
}

/// Prints events until `--number` is reached or stdout is closed.
pub(crate) async fn run(global: &Global, args: &WatchArgs, ui: &Ui) -> Result<(), CliError> {
    let filter = args.r#type.clone().unwrap_or_default();
    let client = find::client(global, AgentTarget::Any)?;
    let failed = |error| find::error(error, false);
    let mut watch = client.watch(&[&filter.to_string()]).await.map_err(failed)?;
    ui.note("watching; end with Ctrl-C");
    let stdout_closed = ui.stdout_closed();
    tokio::pin!(stdout_closed);
    let mut remaining = args.number.unwrap_or(u64::MAX);
    while remaining > 0 {
        let next = tokio::select! {
            next = watch.next() => next,
            () = &mut stdout_closed => break,
        };
        let Some(event) = next else {
            return Err(CliError::new(Exit::Unreachable, "the agent is gone", "watch another one with --addr"));
        };
        let event = event.map_err(failed)?;
        if let Event::Missed { count } = event {
            let how_many = if count == 0 { "some events".to_owned() } else { format!("{count} events") };
            ui.warn("missed", &format!("{how_many} may have been missed"));
            if !ui.is_json() {
                continue;
            }
        } else if !filter.wants(&event) {
            continue;
        }
        let now = output::now();
        if ui.is_json() {
            ui.json(&EventObject::new(Some(now), &event))?;
        } else {
            ui.line(&line(now, &event))?;
        }
        ui.flush()?;
        remaining -= 1;
    }
    client.close().await;
    Ok(())
}

fn line(time: i64, event: &Event) -> String {
    format!("{}  {}", output::time(time, 3), describe_event(event))
}

/// Formats an event as its type, name and details.
pub(super) fn describe_event(event: &Event) -> String {
    #[deny(clippy::wildcard_enum_match_arm)]
    let (name, detail) = match event {
        Event::Member { member, .. } => {
            let tags: Vec<String> = member.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
            (member.name.as_str(), format!("{} {}", member.addr, tags.join(",")))
        }
        Event::User(user) => (user.name.as_str(), String::from_utf8_lossy(&user.payload).into_owned()),
        Event::Query(query) => (query.name.as_str(), String::from_utf8_lossy(&query.payload).into_owned()),
        Event::LeaderChanged { leader, term } => (leader.as_str(), format!("term {term}")),
        Event::QuorumBack { leader } => (leader.as_str(), String::new()),
        Event::Record(record) => (record.stream.as_str(), String::from_utf8_lossy(&record.value).into_owned()),
        Event::Service { service, .. } => (service.name.as_str(), format!("{} {}", service.address, service.reason)),
        Event::Fact(fact) => (fact.key.as_str(), fact.value.clone().unwrap_or_else(|| "(deleted)".into())),
        Event::QuorumLost | Event::Missed { .. } => ("-", String::new()),
        _ => ("-", String::new()),
    };
    let text = format!("{}  {}  {}", event.kind(), printable(name), printable(&detail));
    text.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::events::UserEvent;

    #[test]
    fn event_type_group_expands_to_its_types() {
        assert_eq!(
            Filter::with_groups("leader, user:deploy").unwrap().kinds(),
            ["leader-changed", "quorum-lost", "quorum-back", "user"]
        );
        assert!(Filter::with_groups("user:a*").unwrap().wants_such("user", Some("a*")));
        assert!(Filter::with_groups("moon").unwrap_err().contains("no type of event"));
    }

    #[test]
    fn event_line_escapes_terminal_control_characters() {
        let user = UserEvent { name: "a\u{1b}".into(), payload: b"x\ny".to_vec(), ..Default::default() };
        assert_eq!(line(0, &Event::User(user)), "1970-01-01T00:00:00.000Z  user  a\\u{1b}  x\\ny");
    }
}
