//! The requests of Kafka's administration tools.
//!
//! | part | job |
//! |---|---|
//! | `rights` | who may change topics, and through which client |
//! | `create_topics`, `delete_topics`, `delete_records` | those requests, and automatic creation |
//! | `together` | serving the topics of one request at the same time |
//! | `settings`, `cleanup`, `describe_configs`, `alter_configs` | what Kafka's settings mean here, and the requests about them |

pub(super) mod alter_configs;
mod cleanup;
pub(super) mod create_topics;
pub(super) mod delete_records;
pub(super) mod delete_topics;
pub(super) mod describe_configs;
pub(super) mod rights;
mod settings;
mod together;
