//! The query whether a team may have another Kafka group.

/// Returns the error if the team's shares have no capacity for the group's key or lock.
#[derive(Debug)]
pub struct GroupAdmissionProtocol;

impl super::Protocol for GroupAdmissionProtocol {
    const ID: u16 = 13;
}

impl super::QueryProtocol for GroupAdmissionProtocol {
    /// The native name of the group, `TEAM/GROUP`.
    type Query = String;
    type Response = Option<super::Failure>;
}
