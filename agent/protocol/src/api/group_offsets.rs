//! The query for the consumers that a Kafka commit has marked.

/// Returns a page of their names, in order. The last page is not full.
#[derive(Debug)]
pub struct GroupOffsetProtocol;

impl super::Protocol for GroupOffsetProtocol {
    const ID: u16 = 9;
    const LEVEL: u32 = super::LEVEL_FENCING;
}

impl super::QueryProtocol for GroupOffsetProtocol {
    /// The prefix of the names, and the name after which the page starts.
    type Query = (String, String);
    type Response = Vec<String>;

    fn response_bytes_max(_: &Self::Query) -> usize {
        super::CONSUMERS_PAGE_MAX * (crate::limits::LABEL_BYTES_MAX + 4)
    }
}
