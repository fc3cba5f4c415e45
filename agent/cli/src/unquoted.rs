//! Strips quotes and surrounding whitespace from option values, because `docker run --env-file` passes both on
//! literally.

use clap::builder::{PossibleValue, TypedValueParser};
use quorate_protocol::quotes;
use std::ffi::OsStr;

/// A value parser that strips quotes and surrounding whitespace, then delegates to `P`.
#[derive(Clone)]
pub struct Unquoted<P>(P);

pub fn unquoted<P: TypedValueParser>(parser: P) -> Unquoted<P> {
    Unquoted(parser)
}

impl<P: TypedValueParser> TypedValueParser for Unquoted<P> {
    type Value = P::Value;

    fn parse_ref(
        &self,
        command: &clap::Command,
        arg: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<Self::Value, clap::Error> {
        let stripped = value.to_str().map_or(value, |text| OsStr::new(quotes::unquoted(text.trim()).trim()));
        self.0.parse_ref(command, arg, stripped)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.possible_values()
    }
}
