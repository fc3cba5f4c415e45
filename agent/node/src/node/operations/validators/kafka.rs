//! Validates the creation, change and deletion of Kafka names, and changes of the Kafka ports' settings.

use super::topic_holders::Away;
use super::topics;
use crate::machine::catalog::Phase;
use crate::machine::kafka_command::KafkaCommand;
use crate::machine::kafka_names::{CREATED_MAX, KafkaNames};
use crate::machine::registry::Command;
use crate::node::failures::not_applied;
use crate::node::group::Group;
use crate::node::queue::Verdict;
use quorate_protocol::api::kafka_lookup::{LOOKUP_TTL, Meaning};
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::capacity::Table;
use quorate_protocol::kafka_config::ConfigChanges;
use quorate_protocol::kafka_names;
use quorate_protocol::limits::shown;
use quorate_protocol::topics::{KafkaCreation, KafkaRequest, TopicOptions, TopicResponse};
use quorate_raft::Mono;
use std::collections::BTreeMap;

/// Checks what does not depend on the state.
pub(in super::super) fn precheck(request: &KafkaRequest) -> Result<(), Failure> {
    match request {
        KafkaRequest::Create(KafkaCreation { name, .. })
        | KafkaRequest::Delete { name, .. }
        | KafkaRequest::AlterStream { name, .. }
            if !kafka_names::is_valid(name) =>
        {
            Err(not_applied(Code::Invalid, format!("{} is not a valid Kafka name", shown(name)), "correct it"))
        }
        KafkaRequest::Create(KafkaCreation { name, options: Some(options), .. }) => {
            options.check(&kafka_names::native(name))
        }
        _ => Ok(()),
    }
}

/// Validates a request that arrived at `since`, and tracks its progress.
pub(in super::super) fn validate(group: &Group<'_>, request: &KafkaRequest, since: Mono) -> Verdict {
    match request {
        KafkaRequest::Create(creation) => create(group, creation, since),
        KafkaRequest::Delete { name, incarnation } => delete(group, name, *incarnation),
        KafkaRequest::AlterStream { name, changes } => alter_stream(group, name, changes),
        KafkaRequest::Configure(changes) => match group.state.kafka.settings().with(changes) {
            Ok(settings) if settings == group.state.kafka.settings() => done(false),
            Ok(settings) => write(KafkaCommand::Configure(settings), "changing the Kafka settings".into()),
            Err(failure) => Verdict::Refused(failure),
        },
    }
}

fn done(is_created: bool) -> Verdict {
    Verdict::Done(TopicResponse { is_created, ..TopicResponse::default() }.into())
}

fn write(command: KafkaCommand, why: String) -> Verdict {
    Verdict::Write(Command::Kafka(command), why)
}

fn create(group: &Group<'_>, creation: &KafkaCreation, since: Mono) -> Verdict {
    let &KafkaCreation { ref name, options, keeps_timestamps, nonce, validate_after } = creation;
    let names = &group.state.kafka;
    let meaning = names.meaning(group.state.name_sources(), name);
    if meaning == Meaning::Deleting {
        return await_deletion(group, name);
    }
    // Either this request has created the topic, or a topic with another Kafka name has its native name.
    let native = group.state.catalog.content().topics.get(&*kafka_names::native(name));
    if let Some(options) = options.filter(|_| native.is_some_and(|topic| topic.nonce == nonce || meaning.is_free())) {
        return topics::create(group, (name, options, nonce), since);
    }
    if !meaning.is_free() {
        return done(names.is_created_by(name, nonce));
    }
    if names.is_created_by(name, nonce) {
        return Verdict::refused(format!("{name} was deleted during its creation"), "create it again if it is needed");
    }
    let Some(options) = options else { return create_stream(names, creation) };
    let shards = options.shards.saturating_add(validate_after.unwrap_or(0));
    let placement =
        match topics::find_room(group, TopicOptions::new(shards).replicas(options.replicas), since, Away::Wait) {
            Ok(placement) => placement,
            Err(verdict) => return verdict,
        };
    // This comes last, because a team may begin to write while the creation waits.
    let mut streams = group.state.log.all().map(|(stream, _)| stream);
    if let Some(stream) =
        streams.find(|stream| stream.ends_with(name) && kafka_names::of_team(stream).is_some_and(|it| it.1 == name))
    {
        return Verdict::Refused(kafka_names::would_hide(stream));
    }
    if validate_after.is_some() {
        return done(true);
    }
    topics::creation(group, (name, options, nonce), placement, keeps_timestamps)
}

fn create_stream(names: &KafkaNames, KafkaCreation { name, nonce, validate_after, .. }: &KafkaCreation) -> Verdict {
    if names.created_count() >= CREATED_MAX {
        return too_many_streams();
    }
    if validate_after.is_some() {
        return done(true);
    }
    let why = format!("creating the Kafka topic {name} as a stream");
    write(KafkaCommand::CreateStream { name: name.clone(), nonce: *nonce }, why)
}

fn too_many_streams() -> Verdict {
    let Table { rows, remedy, .. } = Table::KAFKA_STREAMS;
    Verdict::refused(format!("the cluster has the maximum of {CREATED_MAX} {rows}"), remedy)
}

fn alter_stream(group: &Group<'_>, name: &str, changes: &ConfigChanges) -> Verdict {
    let names = &group.state.kafka;
    if !matches!(names.meaning(group.state.name_sources(), name), Meaning::Stream(_)) {
        return Verdict::refused(format!("{name} was deleted or replaced during the change"), "describe it again");
    }
    let current = names.config(name).cloned().unwrap_or_default();
    match current.with(changes) {
        Err(failure) => Verdict::Refused(failure),
        Ok(config) if config == current => done(false),
        Ok(_) if names.config(name).is_none() && names.created_count() >= CREATED_MAX => too_many_streams(),
        Ok(config) => {
            let why = format!("changing the settings of the Kafka topic {name}");
            write(KafkaCommand::AlterStream { name: name.into(), config }, why)
        }
    }
}

fn delete(group: &Group<'_>, name: &str, incarnation: u64) -> Verdict {
    let names = &group.state.kafka;
    match names.meaning(group.state.name_sources(), name) {
        Meaning::Deleting => await_deletion(group, name),
        meaning if meaning.is_free() || names.incarnation(name) != incarnation => done(false),
        _ => {
            let first_shard = group.state.name_sources().topic(name).map(|topic| topic.first_shard);
            let why = format!("deleting the Kafka topic {name}");
            write(KafkaCommand::BeginDeletion { name: name.into(), first_shard }, why)
        }
    }
}

fn await_deletion(group: &Group<'_>, name: &str) -> Verdict {
    let topic = group.state.catalog.content().topics.get(&*kafka_names::native(name));
    Verdict::Wait(match topic.filter(|topic| topic.phase == Phase::Deleting) {
        Some(topic) => format!("{} to delete their replicas of {name}", topics::unconfirmed(group, topic)),
        None => format!("the agents to learn that {name} is deleted"),
    })
}

/// Ends deletions, also if their requesters have gone or another leader has begun them.
#[derive(Debug, Default)]
pub(in super::super) struct Deletions {
    /// When this agent first saw each unfinished deletion, by its incarnation.
    seen_at: BTreeMap<u64, Mono>,
}

impl Deletions {
    /// Returns the command that ends the deletions which all agents know of, with a description for operators.
    pub(in super::super) fn next_command(&mut self, names: &KafkaNames, now: Mono) -> Option<(Command, String)> {
        let mut earlier = std::mem::take(&mut self.seen_at);
        let mut due = Vec::new();
        for (name, incarnation) in names.deleting() {
            let seen_at = earlier.remove(&incarnation).unwrap_or(now);
            self.seen_at.insert(incarnation, seen_at);
            // The margin is for appends that were sent just before their lookups expired.
            if now.since(seen_at) >= LOOKUP_TTL * 3 / 2 {
                due.push(name.to_owned());
            }
        }
        let why = format!("ending the deletion of Kafka topics such as {}", due.first()?);
        Some((Command::Kafka(KafkaCommand::EndDeletions(due)), why))
    }
}
