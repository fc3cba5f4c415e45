//! Tests consumers, the named readers whose positions are stored in the log.

mod consuming;
pub(crate) mod dead_letters;
mod library;
mod supervision;
