//! ShareFetch (78), versions 1 to 2: acquires records of a share group for a limited time, and
//! acknowledges earlier ones (KIP-932). Always flexible.
//!
//! | version | changes |
//! |---|---|
//! | 1 | first stable version; 0 was a preview |
//! | 2 | strict record limit (KIP-1206); locks can be renewed (KIP-1222) |

use uuid::Uuid;
use wire_derive::Message;

use crate::payload::Records;
use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ShareFetch, versions = "1-2", flexible = "0+")]
pub struct ShareFetchRequest {
    pub group_id: Option<Str>,
    pub member_id: Option<Str>,
    /// 0 to start a session, -1 to end it, otherwise the next epoch.
    pub share_session_epoch: i32,
    pub max_wait_ms: i32,
    pub min_bytes: i32,
    /// Soft limit for the response in bytes.
    #[field(default = i32::MAX)]
    pub max_bytes: i32,
    /// Soft limit for the number of records, because batches are not split.
    pub max_records: i32,
    /// The number of records that the client would like to acknowledge together.
    pub batch_size: i32,
    /// 0 acquires whole batches, 1 acquires at most `max_records`.
    #[field(versions = "2+", ignorable)]
    pub share_acquire_mode: i8,
    /// Whether some of the acknowledgements renew a lock.
    #[field(versions = "2+")]
    pub is_renew_ack: bool,
    pub topics: Vec<FetchTopic>,
    /// Partitions to remove from the session.
    pub forgotten_topics_data: Vec<ForgottenTopic>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct FetchTopic {
    pub topic_id: Uuid,
    pub partitions: Vec<FetchPartition>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct FetchPartition {
    pub partition_index: i32,
    pub acknowledgement_batches: Vec<AcknowledgementBatch>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct AcknowledgementBatch {
    pub first_offset: i64,
    /// Inclusive.
    pub last_offset: i64,
    /// One value for all records or one per record: 0 gap, 1 accept, 2 release, 3 reject, 4 renew.
    pub acknowledge_types: Vec<i8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ForgottenTopic {
    pub topic_id: Uuid,
    pub partitions: Vec<i32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ShareFetch, versions = "1-2", flexible = "0+")]
pub struct ShareFetchResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
    /// How long the records stay locked for the member, in milliseconds.
    pub acquisition_lock_timeout_ms: i32,
    pub responses: Vec<ShareFetchableTopicResponse>,
    /// The addresses of the leaders in this response.
    pub node_endpoints: Vec<NodeEndpoint>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ShareFetchableTopicResponse {
    pub topic_id: Uuid,
    pub partitions: Vec<PartitionData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct PartitionData {
    pub partition_index: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
    /// An [`ErrorCode`](crate::ErrorCode) for the acknowledgements.
    pub acknowledge_error_code: i16,
    /// A message for people about the acknowledgements.
    pub acknowledge_error_message: Option<Str>,
    pub current_leader: LeaderIdAndEpoch,
    pub records: Records,
    /// The records that are now locked for the member.
    pub acquired_records: Vec<AcquiredRecords>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct LeaderIdAndEpoch {
    /// -1 if there is none or it is unknown.
    pub leader_id: i32,
    pub leader_epoch: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct AcquiredRecords {
    pub first_offset: i64,
    /// Inclusive.
    pub last_offset: i64,
    /// How many times the records have been delivered, including this time.
    pub delivery_count: i16,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct NodeEndpoint {
    pub node_id: i32,
    pub host: Str,
    pub port: i32,
    pub rack: Option<Str>,
}
