//! CreateTopics (19), versions 2 to 7: creates topics.
//!
//! | version | changes |
//! |---|---|
//! | 2 | throttle time |
//! | 4 | -1 selects the broker's default partition and replica counts (KIP-464) |
//! | 5 | flexible; the response contains the new topic's counts and configuration (KIP-525) |
//! | 6 | `ThrottlingQuotaExceeded` (KIP-599) |
//! | 7 | the response contains the topic id (KIP-516) |

use uuid::Uuid;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = CreateTopics, versions = "2-7", flexible = "5+")]
pub struct CreateTopicsRequest {
    pub topics: Vec<CreatableTopic>,
    #[field(default = 60_000)]
    pub timeout_ms: i32,
    /// Validate without changing anything.
    pub validate_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct CreatableTopic {
    pub name: Str,
    /// -1 uses the broker's default, and is required with `assignments`.
    pub num_partitions: i32,
    /// -1 uses the broker's default, and is required with `assignments`.
    pub replication_factor: i16,
    /// Manual replica assignment; empty leaves the placement to the broker.
    pub assignments: Vec<CreatableReplicaAssignment>,
    pub configs: Vec<CreatableTopicConfig>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct CreatableReplicaAssignment {
    pub partition_index: i32,
    pub broker_ids: Vec<i32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct CreatableTopicConfig {
    pub name: Str,
    pub value: Option<Str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = CreateTopics, versions = "2-7", flexible = "5+")]
pub struct CreateTopicsResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    pub topics: Vec<CreatableTopicResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct CreatableTopicResult {
    pub name: Str,
    #[field(versions = "7+", ignorable)]
    pub topic_id: Uuid,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
    /// The reason why `configs` is missing.
    #[field(versions = "5+", ignorable, tag = 0)]
    pub topic_config_error_code: i16,
    #[field(versions = "5+", default = -1, ignorable)]
    pub num_partitions: i32,
    #[field(versions = "5+", default = -1, ignorable)]
    pub replication_factor: i16,
    /// `None` if the client is not authorized to see them.
    #[field(versions = "5+", ignorable)]
    pub configs: Option<Vec<CreatableTopicConfigs>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct CreatableTopicConfigs {
    pub name: Str,
    pub value: Option<Str>,
    pub read_only: bool,
    /// 1 topic, 2 broker (dynamic), 3 cluster default (dynamic), 4 file, 5 built-in default, 6
    /// broker logger, 7 client metrics, 8 group.
    #[field(default = -1, ignorable)]
    pub config_source: i8,
    pub is_sensitive: bool,
}
