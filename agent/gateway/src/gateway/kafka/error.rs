//! The error codes of the Kafka protocol, and the errors that several requests share.

use crate::gateway::problem::{ROLE_HINT, is_about_role};
use quorate_client::client::{Class, ClientError, Code};
use quorate_protocol::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX};
use std::sync::Arc;

/// The maximum length of a message, in characters.
const MESSAGE_CHARS_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(i16)]
pub(crate) enum ErrorCode {
    UnknownServerError = -1,
    OffsetOutOfRange = 1,
    CorruptMessage = 2,
    UnknownTopicOrPartition = 3,
    LeaderNotAvailable = 5,
    NotLeaderOrFollower = 6,
    RequestTimedOut = 7,
    MessageTooLarge = 10,
    OffsetMetadataTooLarge = 12,
    CoordinatorLoadInProgress = 14,
    CoordinatorNotAvailable = 15,
    NotCoordinator = 16,
    InvalidTopic = 17,
    NotEnoughReplicas = 19,
    InvalidRequiredAcks = 21,
    IllegalGeneration = 22,
    InconsistentGroupProtocol = 23,
    InvalidGroupId = 24,
    UnknownMemberId = 25,
    InvalidSessionTimeout = 26,
    RebalanceInProgress = 27,
    TopicAuthorizationFailed = 29,
    GroupAuthorizationFailed = 30,
    InvalidTimestamp = 32,
    UnsupportedSaslMechanism = 33,
    IllegalSaslState = 34,
    UnsupportedVersion = 35,
    TopicAlreadyExists = 36,
    InvalidPartitions = 37,
    InvalidReplicationFactor = 38,
    InvalidReplicaAssignment = 39,
    InvalidConfig = 40,
    InvalidRequest = 42,
    UnsupportedForMessageFormat = 43,
    PolicyViolation = 44,
    OutOfOrderSequenceNumber = 45,
    DuplicateSequenceNumber = 46,
    InvalidProducerEpoch = 47,
    TransactionalIdAuthorizationFailed = 53,
    SaslAuthenticationFailed = 58,
    UnknownProducerId = 59,
    NonEmptyGroup = 68,
    GroupIdNotFound = 69,
    MemberIdRequired = 79,
    GroupMaxSizeReached = 81,
    FencedInstanceId = 82,
    GroupSubscribedToTopic = 86,
    InvalidRecord = 87,
    StaleMemberEpoch = 113,
}

/// The error of a request, or of one of its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Error {
    pub(crate) code: ErrorCode,
    /// The cause and the next step. Most responses have no field for it, so the agent also logs it. Errors that are
    /// part of normal operation have none.
    message: Option<Arc<str>>,
}

impl From<ErrorCode> for Error {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

impl Error {
    pub(crate) fn new(code: ErrorCode, message: impl std::fmt::Display) -> Self {
        Self { code, message: Some(message.to_string().chars().take(MESSAGE_CHARS_MAX).collect::<String>().into()) }
    }

    pub(crate) fn message(&self) -> Option<&str> {
        self.message.as_deref()
    }

    /// Converts an error of the client library. A lack of rights becomes `refused`, and everything else `retriable`.
    pub(crate) fn of_client(error: &ClientError, refused: ErrorCode, retriable: ErrorCode) -> Self {
        match error.class() {
            _ if is_about_role(error) => Self::new(refused, format!("{}; {ROLE_HINT}", error.what())),
            Class::Code(Code::NotAuthorised) => Self::new(refused, error),
            _ => Self::new(retriable, error),
        }
    }

    /// Converts the error of a read. Consumers retry only a few codes, and `NOT_LEADER_OR_FOLLOWER` also makes them
    /// refresh their metadata.
    pub(crate) fn of_read(error: ClientError) -> Self {
        Self::of_client(&error, ErrorCode::TopicAuthorizationFailed, ErrorCode::NotLeaderOrFollower)
    }

    /// Replaces the code of a failed lookup with `retriable`, for a request in which clients would not retry it.
    pub(crate) fn retriable_as(self, retriable: ErrorCode) -> Self {
        let lacks_leader = matches!(self.code, ErrorCode::LeaderNotAvailable | ErrorCode::NotLeaderOrFollower);
        if lacks_leader { Self { code: retriable, ..self } } else { self }
    }

    pub(crate) fn no_transactions(code: ErrorCode) -> Self {
        let why = "transactions are not supported; remove transactional.id, and use enable.idempotence=true \
            (in Kafka Streams, set processing.guarantee=at_least_once)";
        Self::new(code, why)
    }

    pub(crate) fn old_format() -> Self {
        let why =
            "the message formats 0 and 1 are not supported; set the client's protocol version to one from 1.0 to 2.3";
        Self::new(ErrorCode::UnsupportedForMessageFormat, why)
    }

    pub(crate) fn batch_too_large() -> Self {
        let limits = format!("{BATCH_RECORDS_MAX} records and {} MiB when decompressed", BATCH_BYTES_MAX >> 20);
        Self::new(
            ErrorCode::MessageTooLarge,
            format!("a batch may have {limits}; send smaller ones (sarama: set Producer.Flush.MaxMessages)"),
        )
    }
}
