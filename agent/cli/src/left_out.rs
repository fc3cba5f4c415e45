//! Warns when a command leaves out topics that the user may expect it to cover.

use super::output::{CliError, Ui};
use super::target::Target;
use quorate_client::client::Client;
use quorate_protocol::topics::{TopicInfo, TopicState, check_topic_name};
use std::time::Duration;
use tokio::time::timeout;

/// The longest time by which the check of a stream's name delays a command.
const NAME_TIMEOUT: Duration = Duration::from_secs(2);

fn names(topics: Vec<TopicInfo>) -> Vec<String> {
    topics.into_iter().filter(|topic| topic.state != TopicState::Deleting).map(|topic| topic.name).collect()
}

/// Warns if there are topics. `what` is the start of a sentence that "these topics" completes.
pub async fn warn_of_topics(client: &Client, what: &str, next: &str, ui: &Ui) {
    match client.topics().await.map(names) {
        Ok(names) if names.is_empty() => {}
        Ok(names) => ui.warn("topics_left_out", &format!("{what} these topics: {}; {next}", names.join(", "))),
        Err(error) => {
            ui.warn("topics_left_out", &format!("{what} topics, if there are any ({}); {next}", error.what()));
        }
    }
}

/// Runs `command`, which uses `stream`, and meanwhile warns if a topic has that name and `target` selects no log.
pub async fn checking_stream<T>(
    client: &Client,
    (target, stream): (&Target, Option<&str>),
    ui: &Ui,
    command: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    let check = async {
        if let Some(name) = stream.filter(|name| target.is_default() && check_topic_name(name).is_ok())
            && let Ok(Ok(topics)) = timeout(NAME_TIMEOUT, client.topics()).await
            && names(topics).iter().any(|topic| topic == name)
        {
            let what = format!("this uses the stream {name} of the main log, not the topic {name}");
            ui.warn(
                "stream_not_topic",
                &format!("{what}; --topic {name} selects the topic, and --shard 0 the main log"),
            );
        }
        Ok(())
    };
    let ((), result) = tokio::try_join!(biased; check, command)?;
    Ok(result)
}
