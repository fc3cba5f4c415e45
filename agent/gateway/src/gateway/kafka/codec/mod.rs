//! The wire format of the Kafka protocol. Only some requests of administration tools use versions with tagged fields.
//!
//! The decoders check every length and count against the remaining input before they allocate.

pub(super) mod admin;
pub(super) mod batch;
mod compression;
mod frame;
pub(crate) mod key;
pub(super) mod primitives;
pub(super) mod request;
pub(super) mod response;
#[cfg(test)]
mod tests;
mod unsupported;
