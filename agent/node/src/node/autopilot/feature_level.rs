//! The autopilot rule that raises the feature level of the main log.
//!
//! A log below [`LEVEL_MIN`] rises to it at once, because every admitted agent supports it, and one dead voter would
//! otherwise keep the log from accepting requests. A higher level locks out the agents that lack it, so it waits until
//! every member is connected and supports it.

use super::step::Step;
use crate::machine::kafka_command::KafkaCommand;
use crate::machine::registry::Command;
use crate::node::group::Group;
use quorate_protocol::kafka_settings::{KafkaSettings, KafkaTopics};
use quorate_protocol::levels::{LEVEL_BASE, LEVEL_MIN};
use quorate_raft::mutant;

/// Returns the next step towards a higher feature level, if the log can have one.
pub(super) fn raise(group: &Group<'_>) -> Option<Step> {
    let ignores_others = mutant!(LevelRaisedAlone) || mutant!(AbsentMemberLockedOut) && !group.has_min_level();
    let common = if ignores_others { Some(group.host.options.feature_level) } else { group.common_level(group.host) };
    let (level, why) = match common {
        Some(level) if level >= LEVEL_MIN => (level, format!("all members support feature level {level}")),
        _ if mutant!(RaiseWaitsForAll) => return None,
        _ => (LEVEL_MIN, format!("this version needs feature level {LEVEL_MIN}")),
    };
    if level <= group.state.registry.level() {
        return None;
    }
    // Only a new log has the base level. The setting precedes the raise, so that no change of leader loses it.
    let is_new = group.state.registry.level() == LEVEL_BASE;
    if is_new && group.host.shards.wants_own_kafka_topics && !group.state.kafka.settings().has_own_topics() {
        let command = KafkaCommand::Configure(KafkaSettings { topics: KafkaTopics::Own, ..KafkaSettings::default() });
        return Some(Step::Registry(Command::Kafka(command), "the new cluster has --kafka-topics own".into()));
    }
    Some(Step::Registry(Command::RaiseLevel { level }, why))
}
