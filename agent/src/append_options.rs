//! Append options: an idempotency key and preconditions.

pub use quorate_protocol::append_options::{
    AppendOptions, Expect, Idempotency, OpenProducerRequest, OpenProducerResponse,
};

// The names of earlier releases.
#[doc(hidden)]
pub use self::{
    AppendOptions as Terms, Idempotency as Once, OpenProducerRequest as Opening, OpenProducerResponse as Opened,
};
