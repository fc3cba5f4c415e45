//! The requests of Kafka's administration tools.

pub(super) mod delete_topics;
pub(super) mod settings;
