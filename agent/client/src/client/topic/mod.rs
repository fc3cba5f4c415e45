//! Topics: creating, deleting and finding them, and writing to and reading from all their shards.

mod handle;
mod kafka_keys;
mod manage;
mod producer;
mod resume;
mod tail;
mod writer;

pub use handle::{ShardAppended, ShardError, Topic};
pub use manage::CreatedTopic;
pub use producer::{Produced, TopicProducer, TopicProducerError};
pub use resume::InputRoute;
pub use tail::TopicTail;
pub use writer::{ShardPending, ShardStopped, TopicStopped, TopicWriter};
