//! Maps the broker's errors to Kafka's error codes. Every match is exhaustive, without a wildcard.

use broker::TokenRefusal;
use broker::access::Invalid;
use broker::admin::AdminError;
use broker::append::{AckTimeoutCause, Unacknowledged};
use broker::config::ConfigError;
use broker::error::{PartitionError, QuorumUnavailable, ReadRefusal};
use broker::groups::GroupError;
use broker::transactions::{MarkerFault, TransactionError};
use broker::{
    AlterRefusal, AppendError, AppendRefusal, LogError, OffsetRefusal, RecordFault, Refusal,
    TopicRefusal,
};
use wire::{ErrorCode, Str};

/// An error with an error code.
pub(crate) trait HasErrorCode {
    /// Kafka's code for it.
    fn error_code(&self) -> ErrorCode;
}

impl HasErrorCode for PartitionError {
    fn error_code(&self) -> ErrorCode {
        match self {
            PartitionError::UnknownTopic | PartitionError::UnknownPartition => {
                ErrorCode::UnknownTopicOrPartition
            }
            PartitionError::UnknownTopicId => ErrorCode::UnknownTopicId,
            PartitionError::NotLeader => ErrorCode::NotLeaderOrFollower,
            PartitionError::EndUnknown => ErrorCode::OffsetNotAvailable,
            PartitionError::Offline => ErrorCode::KafkaStorageError,
            PartitionError::Internal => ErrorCode::InvalidTopicException,
            PartitionError::FencedEpoch => ErrorCode::FencedLeaderEpoch,
            PartitionError::UnknownEpoch => ErrorCode::UnknownLeaderEpoch,
        }
    }
}

impl HasErrorCode for LogError {
    fn error_code(&self) -> ErrorCode {
        match self {
            LogError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            LogError::Io { .. }
            | LogError::Full { .. }
            | LogError::Fenced { .. }
            | LogError::Damaged { .. }
            | LogError::TailMissing { .. }
            | LogError::TopicIdMismatch { .. }
            | LogError::Closed
            | LogError::NotInMemory => ErrorCode::KafkaStorageError,
        }
    }
}

impl HasErrorCode for AppendError {
    fn error_code(&self) -> ErrorCode {
        match self {
            AppendError::Corrupt(_) => ErrorCode::CorruptMessage,
            AppendError::UnsupportedMagic { .. } => ErrorCode::UnsupportedForMessageFormat,
            AppendError::UnsupportedCodec { .. } => ErrorCode::UnsupportedCompressionType,
            AppendError::InvalidRecord { .. } => ErrorCode::InvalidRecord,
            AppendError::InvalidTimestamp { .. } => ErrorCode::InvalidTimestamp,
            AppendError::BatchTooLarge { .. } | AppendError::DecompressedTooLarge { .. } => {
                broker::refusals::note(
                    "kafka",
                    &"a batch is larger than max.message.bytes, or too large once it is unpacked",
                );
                ErrorCode::MessageTooLarge
            }
            AppendError::LargerThanSegment { .. } => ErrorCode::RecordListTooLarge,
            AppendError::OutOfOrderSequence { .. } => ErrorCode::OutOfOrderSequenceNumber,
            AppendError::ProducerFenced { .. } => ErrorCode::InvalidProducerEpoch,
            AppendError::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
            AppendError::InvalidTransactionState { .. } => ErrorCode::InvalidTxnState,
            AppendError::ConcurrentTransactions { .. } => ErrorCode::ConcurrentTransactions,
            AppendError::StaleLeaderEpoch { .. } => ErrorCode::NotLeaderOrFollower,
            // Kafka's producers name no offset.
            AppendError::OutOfOrder { .. } => ErrorCode::UnknownServerError,
            AppendError::Storage(error) => error.error_code(),
        }
    }
}

impl HasErrorCode for AppendRefusal {
    fn error_code(&self) -> ErrorCode {
        match self {
            AppendRefusal::Log(error) => error.error_code(),
            AppendRefusal::NotEnoughReplicas { .. } => ErrorCode::NotEnoughReplicas,
            AppendRefusal::NotLeader => ErrorCode::NotLeaderOrFollower,
            AppendRefusal::Mirrored => ErrorCode::InvalidRequest,
        }
    }
}

impl HasErrorCode for Unacknowledged {
    fn error_code(&self) -> ErrorCode {
        match self {
            Unacknowledged::Fenced => ErrorCode::KafkaStorageError,
            Unacknowledged::NotLeader => ErrorCode::NotLeaderOrFollower,
            // As in Kafka. Clients then refresh their metadata and find that the topic is deleted.
            Unacknowledged::Deleted => ErrorCode::UnknownTopicOrPartition,
        }
    }
}

impl HasErrorCode for AckTimeoutCause {
    fn error_code(&self) -> ErrorCode {
        match self {
            AckTimeoutCause::NotEnoughReplicas => ErrorCode::NotEnoughReplicasAfterAppend,
            AckTimeoutCause::TimedOut => ErrorCode::RequestTimedOut,
        }
    }
}

impl HasErrorCode for ReadRefusal {
    fn error_code(&self) -> ErrorCode {
        match self {
            ReadRefusal::Partition(error) => error.error_code(),
            ReadRefusal::Denied => ErrorCode::TopicAuthorizationFailed,
            ReadRefusal::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            // Not KafkaStorageError: consumers would retry that for ever without reporting it.
            ReadRefusal::Damaged(_) | ReadRefusal::LostInBucket(_) => ErrorCode::CorruptMessage,
            ReadRefusal::Storage(_)
            | ReadRefusal::NotInMemory
            | ReadRefusal::Repairing
            | ReadRefusal::Downloading(_)
            | ReadRefusal::BucketAway(_) => ErrorCode::KafkaStorageError,
        }
    }
}

impl HasErrorCode for GroupError {
    fn error_code(&self) -> ErrorCode {
        match self {
            GroupError::CoordinatorNotAvailable => ErrorCode::CoordinatorNotAvailable,
            GroupError::CoordinatorLoadInProgress => ErrorCode::CoordinatorLoadInProgress,
            GroupError::NotCoordinator => ErrorCode::NotCoordinator,
            GroupError::UnknownMemberId => ErrorCode::UnknownMemberId,
            GroupError::IllegalGeneration => ErrorCode::IllegalGeneration,
            GroupError::RebalanceInProgress => ErrorCode::RebalanceInProgress,
            GroupError::InconsistentGroupProtocol => ErrorCode::InconsistentGroupProtocol,
            GroupError::InvalidSessionTimeout => ErrorCode::InvalidSessionTimeout,
            GroupError::MemberIdRequired => ErrorCode::MemberIdRequired,
            GroupError::GroupMaxSizeReached => ErrorCode::GroupMaxSizeReached,
            GroupError::FencedInstanceId => ErrorCode::FencedInstanceId,
            GroupError::GroupIdNotFound => ErrorCode::GroupIdNotFound,
            GroupError::NonEmptyGroup => ErrorCode::NonEmptyGroup,
            GroupError::OffsetMetadataTooLarge => ErrorCode::OffsetMetadataTooLarge,
            GroupError::InvalidCommitOffsetSize => ErrorCode::InvalidCommitOffsetSize,
            GroupError::InvalidGroupId => ErrorCode::InvalidGroupId,
            GroupError::GroupSubscribedToTopic => ErrorCode::GroupSubscribedToTopic,
            GroupError::FencedMemberEpoch => ErrorCode::FencedMemberEpoch,
            GroupError::StaleMemberEpoch => ErrorCode::StaleMemberEpoch,
            GroupError::UnreleasedInstanceId => ErrorCode::UnreleasedInstanceId,
            GroupError::UnsupportedAssignor => ErrorCode::UnsupportedAssignor,
            GroupError::InvalidRegularExpression => ErrorCode::InvalidRegularExpression,
            GroupError::StreamsInvalidTopology => ErrorCode::StreamsInvalidTopology,
            GroupError::InvalidRequest => ErrorCode::InvalidRequest,
            GroupError::UnsupportedVersion => ErrorCode::UnsupportedVersion,
            GroupError::UnknownServerError => ErrorCode::UnknownServerError,
        }
    }
}

impl HasErrorCode for TransactionError {
    fn error_code(&self) -> ErrorCode {
        match self {
            TransactionError::CoordinatorNotAvailable => ErrorCode::CoordinatorNotAvailable,
            TransactionError::CoordinatorLoadInProgress => ErrorCode::CoordinatorLoadInProgress,
            TransactionError::NotCoordinator => ErrorCode::NotCoordinator,
            TransactionError::InvalidRequest => ErrorCode::InvalidRequest,
            TransactionError::InvalidTransactionTimeout => ErrorCode::InvalidTransactionTimeout,
            TransactionError::Abortable => ErrorCode::TransactionAbortable,
            TransactionError::InvalidProducerIdMapping => ErrorCode::InvalidProducerIdMapping,
            TransactionError::ProducerFenced => ErrorCode::ProducerFenced,
            TransactionError::ConcurrentTransactions => ErrorCode::ConcurrentTransactions,
            TransactionError::InvalidTxnState => ErrorCode::InvalidTxnState,
            TransactionError::TransactionalIdNotFound => ErrorCode::TransactionalIdNotFound,
            TransactionError::UnknownServerError => ErrorCode::UnknownServerError,
        }
    }
}

impl HasErrorCode for MarkerFault {
    fn error_code(&self) -> ErrorCode {
        match self {
            MarkerFault::Partition(error) => error.error_code(),
            MarkerFault::Append(error) => error.error_code(),
            MarkerFault::Unacknowledged(error) => error.error_code(),
            MarkerFault::Loading => ErrorCode::CoordinatorLoadInProgress,
        }
    }
}

impl HasErrorCode for OffsetRefusal {
    fn error_code(&self) -> ErrorCode {
        match self {
            OffsetRefusal::Partition(error) => error.error_code(),
            OffsetRefusal::Log(error) => error.error_code(),
            OffsetRefusal::Unavailable(_) => ErrorCode::KafkaStorageError,
            OffsetRefusal::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            OffsetRefusal::NotDeletable
            | OffsetRefusal::Mirrored
            | OffsetRefusal::Undelivered { .. } => ErrorCode::PolicyViolation,
        }
    }
}

impl HasErrorCode for Refusal {
    fn error_code(&self) -> ErrorCode {
        match self {
            Refusal::TopicExists { .. } => ErrorCode::TopicAlreadyExists,
            Refusal::InvalidTopicName { .. } => ErrorCode::InvalidTopicException,
            Refusal::UnknownTopic { .. } | Refusal::UnknownPartition { .. } => {
                ErrorCode::UnknownTopicOrPartition
            }
            Refusal::UnknownTopicId { .. } => ErrorCode::UnknownTopicId,
            Refusal::InvalidPartitions { .. } => ErrorCode::InvalidPartitions,
            Refusal::InvalidReplicationFactor { .. } => ErrorCode::InvalidReplicationFactor,
            Refusal::InvalidReplicaAssignment { .. } => ErrorCode::InvalidReplicaAssignment,
            Refusal::InvalidConfig { .. } => ErrorCode::InvalidConfig,
            Refusal::InvalidRequest { .. } => ErrorCode::InvalidRequest,
            Refusal::PolicyViolation { .. } => ErrorCode::PolicyViolation,
            Refusal::UnknownBroker { .. } => ErrorCode::BrokerIdNotRegistered,
            Refusal::StaleBrokerEpoch { .. } => ErrorCode::StaleBrokerEpoch,
            Refusal::DuplicateBroker { .. } => ErrorCode::DuplicateBrokerRegistration,
            Refusal::NotLeader { .. } => ErrorCode::NotLeaderOrFollower,
            Refusal::FencedLeaderEpoch { .. } => ErrorCode::FencedLeaderEpoch,
            Refusal::UnknownLeaderEpoch { .. } => ErrorCode::UnknownLeaderEpoch,
            Refusal::InvalidUpdateVersion { .. } => ErrorCode::InvalidUpdateVersion,
            Refusal::IneligibleReplica { .. } => ErrorCode::IneligibleReplica,
            Refusal::NotMoving => ErrorCode::NoReassignmentInProgress,
            Refusal::ElectionNotNeeded => ErrorCode::ElectionNotNeeded,
            Refusal::PreferredLeaderNotAvailable => ErrorCode::PreferredLeaderNotAvailable,
            Refusal::EligibleLeadersNotAvailable => ErrorCode::EligibleLeadersNotAvailable,
            Refusal::FeatureUpdateFailed { .. } => ErrorCode::FeatureUpdateFailed,
            Refusal::ProducerIdsExhausted => ErrorCode::UnknownServerError,
        }
    }
}

impl HasErrorCode for ConfigError {
    fn error_code(&self) -> ErrorCode {
        match self {
            ConfigError::Unknown { .. }
            | ConfigError::NotServed { .. }
            | ConfigError::Value { .. }
            | ConfigError::Conflict { .. }
            | ConfigError::Syntax { .. } => ErrorCode::InvalidConfig,
            ConfigError::NeedsRestart { .. } => ErrorCode::InvalidRequest,
        }
    }
}

/// Maps to a timeout, which tells admin clients that the request may have taken effect.
impl HasErrorCode for QuorumUnavailable {
    fn error_code(&self) -> ErrorCode {
        ErrorCode::RequestTimedOut
    }
}

impl HasErrorCode for Invalid {
    fn error_code(&self) -> ErrorCode {
        match self {
            Invalid::Value(_) => ErrorCode::InvalidRequest,
            Invalid::NotFound => ErrorCode::ResourceNotFound,
            Invalid::Full(_) => ErrorCode::PolicyViolation,
        }
    }
}

impl HasErrorCode for TokenRefusal {
    fn error_code(&self) -> ErrorCode {
        match self {
            TokenRefusal::NotAllowed => ErrorCode::DelegationTokenRequestNotAllowed,
            TokenRefusal::Disabled => ErrorCode::DelegationTokenAuthDisabled,
            TokenRefusal::NotUser => ErrorCode::InvalidPrincipalType,
            TokenRefusal::NotOwner => ErrorCode::DelegationTokenOwnerMismatch,
            TokenRefusal::Expired => ErrorCode::DelegationTokenExpired,
            TokenRefusal::Invalid(Invalid::NotFound) => ErrorCode::DelegationTokenNotFound,
            TokenRefusal::Invalid(invalid) => invalid.error_code(),
            TokenRefusal::Quorum(error) => error.error_code(),
        }
    }
}

impl HasErrorCode for TopicRefusal {
    fn error_code(&self) -> ErrorCode {
        match self {
            TopicRefusal::Declined(error) => error.error_code(),
            TopicRefusal::Config(error) => error.error_code(),
            TopicRefusal::DeletionDisabled => ErrorCode::TopicDeletionDisabled,
            TopicRefusal::Unavailable(error) => error.error_code(),
        }
    }
}

impl<R: HasErrorCode> HasErrorCode for AdminError<R> {
    fn error_code(&self) -> ErrorCode {
        match self {
            AdminError::Denied { kind, .. } => crate::authorizer::authorization_error_code(*kind),
            AdminError::Throttled => ErrorCode::ThrottlingQuotaExceeded,
            AdminError::Refused(error) => error.error_code(),
        }
    }
}

impl HasErrorCode for broker::admin::ClusterRefusal {
    fn error_code(&self) -> ErrorCode {
        match self {
            Self::Declined(error) => error.error_code(),
            Self::Unavailable(error) => error.error_code(),
        }
    }
}

impl HasErrorCode for AlterRefusal {
    fn error_code(&self) -> ErrorCode {
        match self {
            AlterRefusal::Config(error) => error.error_code(),
            AlterRefusal::NotAList { .. } | AlterRefusal::DeadLetterTopic(_) => {
                ErrorCode::InvalidConfig
            }
            AlterRefusal::UnknownResource | AlterRefusal::AtOtherNode(_) => {
                ErrorCode::InvalidRequest
            }
            AlterRefusal::Declined(error) => error.error_code(),
            AlterRefusal::Unavailable(error) => error.error_code(),
        }
    }
}

impl<E: HasErrorCode> HasErrorCode for Option<E> {
    fn error_code(&self) -> ErrorCode {
        self.as_ref().map_or(ErrorCode::None, HasErrorCode::error_code)
    }
}

impl<T, E: HasErrorCode> HasErrorCode for Result<T, E> {
    fn error_code(&self) -> ErrorCode {
        self.as_ref().err().map_or(ErrorCode::None, HasErrorCode::error_code)
    }
}

/// The records that made an append fail validation. Empty for errors that concern no particular record.
pub(crate) fn invalid_records(error: &AppendRefusal) -> &[RecordFault] {
    match error {
        AppendRefusal::Log(
            AppendError::InvalidRecord { records, .. }
            | AppendError::InvalidTimestamp { records, .. },
        ) => records,
        AppendRefusal::Log(_)
        | AppendRefusal::NotLeader
        | AppendRefusal::Mirrored
        | AppendRefusal::NotEnoughReplicas { .. } => &[],
    }
}

/// An error code with a message.
#[derive(Clone, Debug)]
pub(crate) struct ApiError {
    pub(crate) code: ErrorCode,
    pub(crate) message: String,
}

impl ApiError {
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> ApiError {
        ApiError { code, message: message.into() }
    }

    /// Code and message of an error.
    pub(crate) fn from_error(error: &(impl HasErrorCode + std::fmt::Display)) -> ApiError {
        ApiError::new(error.error_code(), error.to_string())
    }

    /// The request is invalid.
    pub(crate) fn invalid_request(message: impl Into<String>) -> ApiError {
        ApiError::new(ErrorCode::InvalidRequest, message)
    }

    /// The `to_produce_error` and `error_message` fields of a response with this outcome.
    pub(crate) fn response_fields(outcome: Result<(), ApiError>) -> (i16, Option<Str>) {
        match outcome {
            Ok(()) => (ErrorCode::None.number(), None),
            Err(api_error) => (api_error.code.number(), Some(Str::from(api_error.message))),
        }
    }
}

/// The message field of a response.
pub(crate) fn to_error_message(error: &impl std::fmt::Display) -> Option<Str> {
    Some(Str::from(error.to_string()))
}
