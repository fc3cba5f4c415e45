//! The requests of Kafka's administration tools.
