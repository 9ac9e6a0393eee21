//! Maps the broker's errors to Kafka's error codes. Every match is exhaustive, without a wildcard.

use broker::TokenError;
use broker::access::PolicyError;
use broker::admin::AdminError;
use broker::append::{AckError, AckTimeoutCause};
use broker::config::ConfigError;
use broker::error::{PartitionError, PartitionReadError, QuorumUnavailable};
use broker::groups::GroupError;
use broker::transactions::{MarkerError, TransactionError};
use broker::{
    AlterConfigError, AppendError, ControllerError, LogError, OffsetError, PartitionAppendError,
    RejectedRecord, TopicError,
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
            PartitionError::HighWatermarkUnknown => ErrorCode::OffsetNotAvailable,
            PartitionError::Offline => ErrorCode::KafkaStorageError,
            // Only the broker may write to an internal topic.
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
                broker::refusals::record_limit_hit(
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
            // The batch is not at the offset that its writer expected. That cannot happen to a
            // Kafka producer, which names no offset.
            AppendError::OutOfOrder { .. } => ErrorCode::UnknownServerError,
            AppendError::Storage(error) => error.error_code(),
        }
    }
}

impl HasErrorCode for PartitionAppendError {
    fn error_code(&self) -> ErrorCode {
        match self {
            PartitionAppendError::Log(error) => error.error_code(),
            PartitionAppendError::NotEnoughReplicas { .. } => ErrorCode::NotEnoughReplicas,
            PartitionAppendError::NotLeader => ErrorCode::NotLeaderOrFollower,
            // A mirrored topic is a read-only copy of another cluster's.
            PartitionAppendError::Mirrored => ErrorCode::InvalidRequest,
        }
    }
}

impl HasErrorCode for AckError {
    fn error_code(&self) -> ErrorCode {
        match self {
            // The partition's log has failed before the records were on stable storage.
            AckError::Fenced => ErrorCode::KafkaStorageError,
            AckError::NotLeader => ErrorCode::NotLeaderOrFollower,
            // As in Kafka. Clients then refresh their metadata and find that the topic is deleted.
            AckError::Deleted => ErrorCode::UnknownTopicOrPartition,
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

impl HasErrorCode for PartitionReadError {
    fn error_code(&self) -> ErrorCode {
        match self {
            PartitionReadError::Partition(error) => error.error_code(),
            PartitionReadError::Denied => ErrorCode::TopicAuthorizationFailed,
            PartitionReadError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            // The records are corrupt on disk, or lost in tiered storage. Not KafkaStorageError:
            // consumers would retry that for ever without reporting it.
            PartitionReadError::Damaged(_) | PartitionReadError::LostInBucket(_) => {
                ErrorCode::CorruptMessage
            }
            // These may pass, so consumers should retry.
            PartitionReadError::Storage(_)
            | PartitionReadError::NotInMemory
            | PartitionReadError::Repairing
            | PartitionReadError::Downloading(_)
            | PartitionReadError::BucketUnavailable(_) => ErrorCode::KafkaStorageError,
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

impl HasErrorCode for MarkerError {
    fn error_code(&self) -> ErrorCode {
        match self {
            MarkerError::Partition(error) => error.error_code(),
            MarkerError::Append(error) => error.error_code(),
            MarkerError::Unacknowledged(error) => error.error_code(),
            MarkerError::Loading => ErrorCode::CoordinatorLoadInProgress,
        }
    }
}

impl HasErrorCode for OffsetError {
    fn error_code(&self) -> ErrorCode {
        match self {
            OffsetError::Partition(error) => error.error_code(),
            OffsetError::Log(error) => error.error_code(),
            OffsetError::Unavailable(_) => ErrorCode::KafkaStorageError,
            OffsetError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            // The records must stay: `cleanup.policy` lacks `delete`, the topic is a protected stream or a
            // read-only mirror, or delayed records still await delivery.
            OffsetError::NotDeletable
            | OffsetError::Protected
            | OffsetError::Mirrored
            | OffsetError::Undelivered { .. } => ErrorCode::PolicyViolation,
        }
    }
}

impl HasErrorCode for ControllerError {
    fn error_code(&self) -> ErrorCode {
        match self {
            ControllerError::TopicExists { .. } => ErrorCode::TopicAlreadyExists,
            ControllerError::InvalidTopicName { .. } => ErrorCode::InvalidTopicException,
            ControllerError::UnknownTopic { .. } | ControllerError::UnknownPartition { .. } => {
                ErrorCode::UnknownTopicOrPartition
            }
            ControllerError::UnknownTopicId { .. } => ErrorCode::UnknownTopicId,
            ControllerError::InvalidPartitions { .. } => ErrorCode::InvalidPartitions,
            ControllerError::InvalidReplicationFactor { .. } => ErrorCode::InvalidReplicationFactor,
            ControllerError::InvalidReplicaAssignment { .. } => ErrorCode::InvalidReplicaAssignment,
            ControllerError::InvalidConfig { .. } => ErrorCode::InvalidConfig,
            ControllerError::InvalidRequest { .. } => ErrorCode::InvalidRequest,
            ControllerError::PolicyViolation { .. } => ErrorCode::PolicyViolation,
            ControllerError::UnknownBroker { .. } => ErrorCode::BrokerIdNotRegistered,
            ControllerError::StaleBrokerEpoch { .. } => ErrorCode::StaleBrokerEpoch,
            ControllerError::DuplicateBroker { .. } => ErrorCode::DuplicateBrokerRegistration,
            ControllerError::NotLeader { .. } => ErrorCode::NotLeaderOrFollower,
            ControllerError::FencedLeaderEpoch { .. } => ErrorCode::FencedLeaderEpoch,
            ControllerError::UnknownLeaderEpoch { .. } => ErrorCode::UnknownLeaderEpoch,
            ControllerError::InvalidUpdateVersion { .. } => ErrorCode::InvalidUpdateVersion,
            ControllerError::IneligibleReplica { .. } => ErrorCode::IneligibleReplica,
            ControllerError::NotMoving => ErrorCode::NoReassignmentInProgress,
            ControllerError::ElectionNotNeeded => ErrorCode::ElectionNotNeeded,
            ControllerError::PreferredLeaderNotAvailable => ErrorCode::PreferredLeaderNotAvailable,
            ControllerError::EligibleLeadersNotAvailable => ErrorCode::EligibleLeadersNotAvailable,
            ControllerError::FeatureUpdateFailed { .. } => ErrorCode::FeatureUpdateFailed,
            ControllerError::ProducerIdsExhausted => ErrorCode::UnknownServerError,
        }
    }
}

impl HasErrorCode for ConfigError {
    fn error_code(&self) -> ErrorCode {
        match self {
            ConfigError::Unknown { .. }
            | ConfigError::Unsupported { .. }
            | ConfigError::Value { .. }
            | ConfigError::Conflict { .. }
            | ConfigError::Syntax { .. } => ErrorCode::InvalidConfig,
            // As in Kafka, for a config that cannot be changed at run time.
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

impl HasErrorCode for PolicyError {
    fn error_code(&self) -> ErrorCode {
        match self {
            PolicyError::Value(_) => ErrorCode::InvalidRequest,
            PolicyError::NotFound => ErrorCode::ResourceNotFound,
            PolicyError::Full(_) => ErrorCode::PolicyViolation,
        }
    }
}

impl HasErrorCode for TokenError {
    fn error_code(&self) -> ErrorCode {
        match self {
            TokenError::NotAllowed => ErrorCode::DelegationTokenRequestNotAllowed,
            TokenError::Disabled => ErrorCode::DelegationTokenAuthDisabled,
            TokenError::NotUser => ErrorCode::InvalidPrincipalType,
            TokenError::NotOwner => ErrorCode::DelegationTokenOwnerMismatch,
            TokenError::Expired => ErrorCode::DelegationTokenExpired,
            TokenError::Invalid(PolicyError::NotFound) => ErrorCode::DelegationTokenNotFound,
            TokenError::Invalid(invalid) => invalid.error_code(),
            TokenError::Quorum(error) => error.error_code(),
        }
    }
}

impl HasErrorCode for TopicError {
    fn error_code(&self) -> ErrorCode {
        match self {
            TopicError::Rejected(error) => error.error_code(),
            TopicError::Config(error) => error.error_code(),
            TopicError::DeletionDisabled => ErrorCode::TopicDeletionDisabled,
            TopicError::Unavailable(error) => error.error_code(),
        }
    }
}

impl<R: HasErrorCode> HasErrorCode for AdminError<R> {
    fn error_code(&self) -> ErrorCode {
        match self {
            AdminError::Denied { kind, .. } => crate::authorizer::authorization_error_code(*kind),
            AdminError::Throttled => ErrorCode::ThrottlingQuotaExceeded,
            AdminError::Rejected(error) => error.error_code(),
        }
    }
}

impl HasErrorCode for broker::admin::ClusterOperationError {
    fn error_code(&self) -> ErrorCode {
        match self {
            Self::Rejected(error) => error.error_code(),
            Self::Unavailable(error) => error.error_code(),
        }
    }
}

impl HasErrorCode for broker::admin::PolicyChangeError {
    fn error_code(&self) -> ErrorCode {
        match self {
            Self::Rejected(error) => error.error_code(),
            Self::Unavailable(error) => error.error_code(),
        }
    }
}

impl HasErrorCode for AlterConfigError {
    fn error_code(&self) -> ErrorCode {
        match self {
            AlterConfigError::Config(error) => error.error_code(),
            AlterConfigError::NotAList { .. } | AlterConfigError::DeadLetterTopic(_) => {
                ErrorCode::InvalidConfig
            }
            AlterConfigError::UnknownResource | AlterConfigError::RejectedByNode(_) => {
                ErrorCode::InvalidRequest
            }
            AlterConfigError::Rejected(error) => error.error_code(),
            AlterConfigError::Unavailable(error) => error.error_code(),
        }
    }
}

impl<E: HasErrorCode> HasErrorCode for Option<E> {
    fn error_code(&self) -> ErrorCode {
        self.as_ref()
            .map_or(ErrorCode::None, HasErrorCode::error_code)
    }
}

impl<T, E: HasErrorCode> HasErrorCode for Result<T, E> {
    fn error_code(&self) -> ErrorCode {
        self.as_ref()
            .err()
            .map_or(ErrorCode::None, HasErrorCode::error_code)
    }
}

/// The records that made an append fail validation. Empty for errors that concern no particular
/// record.
pub(crate) fn invalid_records(error: &PartitionAppendError) -> &[RejectedRecord] {
    match error {
        PartitionAppendError::Log(
            AppendError::InvalidRecord { records, .. }
            | AppendError::InvalidTimestamp { records, .. },
        ) => records,
        PartitionAppendError::Log(_)
        | PartitionAppendError::NotLeader
        | PartitionAppendError::Mirrored
        | PartitionAppendError::NotEnoughReplicas { .. } => &[],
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
        ApiError {
            code,
            message: message.into(),
        }
    }

    /// Code and message of an error.
    pub(crate) fn from_error(error: &(impl HasErrorCode + std::fmt::Display)) -> ApiError {
        ApiError::new(error.error_code(), error.to_string())
    }

    /// The request is invalid.
    pub(crate) fn invalid_request(message: impl Into<String>) -> ApiError {
        ApiError::new(ErrorCode::InvalidRequest, message)
    }

    /// The `error_code` and `error_message` fields of a response with this outcome.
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
