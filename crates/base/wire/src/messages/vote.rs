//! Vote (52), versions 0 to 2: a candidate asks for a vote in the election of the metadata log's
//! leader (KIP-595). Always flexible.
//!
//! | version | changes |
//! |---|---|
//! | 1 | id of the receiving voter, directory ids, leader addresses (KIP-853) |
//! | 2 | pre-vote, which does not increase the epoch (KIP-996) |

use uuid::Uuid;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = Vote, versions = "0-2", flexible = "0+")]
pub struct VoteRequest {
    pub cluster_id: Option<Str>,
    /// The id of the receiving voter; -1 if unknown.
    #[field(versions = "1+", default = -1, ignorable)]
    pub voter_id: i32,
    pub topics: Vec<RequestTopicData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct RequestTopicData {
    pub topic_name: Str,
    pub partitions: Vec<RequestPartitionData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct RequestPartitionData {
    pub partition_index: i32,
    /// The epoch of the candidate.
    pub replica_epoch: i32,
    /// The id of the candidate.
    pub replica_id: i32,
    /// Directory id of the candidate.
    #[field(versions = "1+", ignorable)]
    pub replica_directory_id: Uuid,
    /// Directory id of the receiving voter.
    #[field(versions = "1+", ignorable)]
    pub voter_directory_id: Uuid,
    /// The epoch of the last record in the candidate's log.
    pub last_offset_epoch: i32,
    /// The log end offset of the candidate.
    pub last_offset: i64,
    /// Whether this is a pre-vote, which the receiver does not record.
    #[field(versions = "2+")]
    pub pre_vote: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = Vote, versions = "0-2", flexible = "0+")]
pub struct VoteResponse {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub topics: Vec<ResponseTopicData>,
    /// The addresses of the leaders in this response.
    #[field(versions = "1+", tag = 0)]
    pub node_endpoints: Vec<NodeEndpoint>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ResponseTopicData {
    pub topic_name: Str,
    pub partitions: Vec<ResponsePartitionData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ResponsePartitionData {
    pub partition_index: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// -1 if there is none or it is unknown.
    pub leader_id: i32,
    pub leader_epoch: i32,
    pub vote_granted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct NodeEndpoint {
    pub node_id: i32,
    pub host: Str,
    pub port: u16,
}
