//! The autopilot rule that raises the feature level of the main log.
//!
//! A log below [`LEVEL_MIN`] rises to it at once, because every admitted agent supports it, and one dead voter would
//! otherwise keep the log from accepting requests. A higher level locks out the agents that lack it, so it waits until
//! every member is connected and supports it. Light agents come and go, so an absent one delays it only for a while.

use super::step::Step;
use crate::machine::kafka_command::KafkaCommand;
use crate::machine::registry::Command;
use crate::node::group::Group;
use crate::node::host::MemberId;
use quorate_protocol::kafka_settings::{KafkaSettings, KafkaTopics};
use quorate_protocol::levels::{LEVEL_BASE, LEVEL_MIN};
use quorate_raft::{NodeId, mutant};

/// Returns the next step towards a higher feature level, if the log can have one.
pub(super) fn raise(group: &Group<'_>) -> Option<Step> {
    if group.state.registry.level() >= group.host.options.feature_level {
        return None;
    }
    let ignores_others = mutant!(LevelRaisedAlone) || mutant!(AbsentMemberLockedOut) && !group.has_min_level();
    let common = if ignores_others { Some(group.host.options.feature_level) } else { common_level(group) };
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

/// Returns the highest level that locks out no agent which runs or may just be restarting, if that is known.
fn common_level(group: &Group<'_>) -> Option<u32> {
    let (host, registry) = (group.host, &group.state.registry);
    let stays = |node: NodeId| !registry.has_departed(node) && !registry.is_forgotten(node);
    // In a large cluster, the agents take a while to connect to a new leader.
    let is_older = |node| group.parsed_version(node).is_some_and(|it| Some(it) < group.parsed_version(host.me));
    let mut running = host.members.members().filter(|member| member.state.is_present()).map(|member| member.id());
    if running.any(|node| !host.peers.is_up(node) && stays(node) && is_older(node)) {
        return None;
    }
    let away = host.peers.away(group.settings(host).replace_after(), group.now.mono).filter(|(node, _)| stays(*node));
    Some(away.map(|(_, supports)| supports).fold(group.common_level(host)?, u32::min))
}
