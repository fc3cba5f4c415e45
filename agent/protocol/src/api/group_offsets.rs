//! The queries for the consumers that a Kafka commit has marked.

use super::{CONSUMERS_PAGE_MAX, MACHINE_BODY_BYTES_MAX};
use crate::consumers::CommitNote;
use crate::limits::LABEL_BYTES_MAX;

/// An upper bound for the encoded size of a name without its bytes, and likewise of an empty page.
const HEADER_BYTES: usize = 3;
/// A page with fewer names is the last one.
pub const FULL_PAGE_NAMES_MIN: usize = (MACHINE_BODY_BYTES_MAX - HEADER_BYTES) / (HEADER_BYTES + LABEL_BYTES_MAX);

/// Returns a [`page`] of their names, in order.
#[derive(Debug)]
pub struct GroupOffsetProtocol;

impl super::Protocol for GroupOffsetProtocol {
    const ID: u16 = 9;
}

impl super::QueryProtocol for GroupOffsetProtocol {
    /// The prefix of the names, and the name after which the page starts.
    type Query = (String, String);
    type Response = Vec<String>;
}

/// Reads the note of a consumer's last commit.
#[derive(Debug)]
pub struct CommitNoteProtocol;

impl super::Protocol for CommitNoteProtocol {
    const ID: u16 = 17;
}

impl super::QueryProtocol for CommitNoteProtocol {
    /// The consumer's name.
    type Query = String;
    /// The consumer's position and its note, if the consumer exists.
    type Response = Option<(u64, Option<Box<CommitNote>>)>;

    fn response_bytes_max(_: &String) -> usize {
        2 * CommitNote::METADATA_BYTES_MAX
    }
}

/// Returns the first of `names` that fit into `stated_bytes`, the size that the request states for its response.
pub fn page<'a>(names: impl Iterator<Item = &'a str>, stated_bytes: usize) -> Vec<String> {
    let mut bytes = HEADER_BYTES;
    let fits = |name: &&str| {
        bytes += HEADER_BYTES + name.len();
        bytes <= stated_bytes
    };
    names.take(CONSUMERS_PAGE_MAX).take_while(fits).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_fits_into_a_response_but_is_never_shortened_for_release_0_1_3() {
        let name = "n".repeat(LABEL_BYTES_MAX);
        let names = || std::iter::repeat(name.as_str());
        let bounded = page(names(), MACHINE_BODY_BYTES_MAX);
        assert_eq!(bounded.len(), FULL_PAGE_NAMES_MIN);
        assert!(crate::codec::encode_named(&bounded).len() <= MACHINE_BODY_BYTES_MAX);
        let stated_by_release = 130_000;
        assert_eq!(page(names(), stated_by_release).len(), CONSUMERS_PAGE_MAX);
    }
}
