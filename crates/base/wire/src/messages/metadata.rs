//! Metadata (3), versions 0 to 13: brokers, topics, partitions and their leaders.
//!
//! | version | changes |
//! |---|---|
//! | 1 | null selects all topics; racks, controller, internal topics |
//! | 2 | cluster id |
//! | 3 | throttle time |
//! | 4 | option to create missing topics |
//! | 5 | offline replicas |
//! | 7 | leader epochs (KIP-320) |
//! | 8 | authorized operations (KIP-430) |
//! | 9 | flexible |
//! | 10 | topic ids (KIP-516); queries by id work from version 12 |
//! | 11 | cluster operations moved to DescribeCluster (KIP-700) |
//! | 13 | error code of the whole response (KIP-1102) |

use uuid::Uuid;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = Metadata, versions = "0-13", flexible = "9+")]
pub struct MetadataRequest {
    /// `None` selects all topics. In version 0, an empty list does.
    #[field(nullable = "1+", default = Vec::new())]
    pub topics: Option<Vec<MetadataRequestTopic>>,
    #[field(versions = "4+", default = true)]
    pub allow_auto_topic_creation: bool,
    #[field(versions = "8-10")]
    pub include_cluster_authorized_operations: bool,
    #[field(versions = "8+")]
    pub include_topic_authorized_operations: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct MetadataRequestTopic {
    #[field(versions = "10+", ignorable)]
    pub topic_id: Uuid,
    /// `None` in a query by id.
    #[field(nullable = "10+", default = Str::EMPTY)]
    pub name: Option<Str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = Metadata, versions = "0-13", flexible = "9+")]
pub struct MetadataResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    #[field(versions = "3+", ignorable)]
    pub throttle_time_ms: i32,
    pub brokers: Vec<MetadataResponseBroker>,
    #[field(versions = "2+", ignorable)]
    pub cluster_id: Option<Str>,
    #[field(versions = "1+", default = -1, ignorable)]
    pub controller_id: i32,
    pub topics: Vec<MetadataResponseTopic>,
    /// Bit set of the operations the client is authorized for; `i32::MIN` if not requested.
    #[field(versions = "8-10", default = i32::MIN)]
    pub cluster_authorized_operations: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    #[field(versions = "13+", ignorable)]
    pub error_code: i16,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct MetadataResponseBroker {
    pub node_id: i32,
    pub host: Str,
    pub port: i32,
    #[field(versions = "1+", ignorable)]
    pub rack: Option<Str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct MetadataResponseTopic {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    #[field(nullable = "12+", default = Str::EMPTY)]
    pub name: Option<Str>,
    #[field(versions = "10+", ignorable)]
    pub topic_id: Uuid,
    #[field(versions = "1+", ignorable)]
    pub is_internal: bool,
    pub partitions: Vec<MetadataResponsePartition>,
    /// Bit set of the operations the client is authorized for; `i32::MIN` if not requested.
    #[field(versions = "8+", default = i32::MIN)]
    pub topic_authorized_operations: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct MetadataResponsePartition {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub partition_index: i32,
    /// -1 if there is none or it is unknown.
    pub leader_id: i32,
    #[field(versions = "7+", default = -1, ignorable)]
    pub leader_epoch: i32,
    pub replica_nodes: Vec<i32>,
    pub isr_nodes: Vec<i32>,
    #[field(versions = "5+", ignorable)]
    pub offline_replicas: Vec<i32>,
}
