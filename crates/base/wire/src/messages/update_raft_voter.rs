//! UpdateRaftVoter (82), version 0: a voter sends its addresses and supported versions to the
//! leader of the metadata log (KIP-853). Always flexible.

use uuid::Uuid;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = UpdateRaftVoter, versions = "0", flexible = "0+")]
pub struct UpdateRaftVoterRequest {
    pub cluster_id: Option<Str>,
    /// The leader epoch known to the voter; -1 if unknown.
    pub current_leader_epoch: i32,
    pub voter_id: i32,
    /// Id of the directory with the voter's metadata log.
    pub voter_directory_id: Uuid,
    /// The voter's addresses.
    pub listeners: Vec<Listener>,
    pub k_raft_version_feature: KRaftVersionFeature,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct Listener {
    pub name: Str,
    pub host: Str,
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct KRaftVersionFeature {
    pub min_supported_version: i16,
    pub max_supported_version: i16,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = UpdateRaftVoter, versions = "0", flexible = "0+")]
pub struct UpdateRaftVoterResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    #[field(tag = 0)]
    pub current_leader: CurrentLeader,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct CurrentLeader {
    /// -1 if there is none or it is unknown.
    #[field(default = -1)]
    pub leader_id: i32,
    #[field(default = -1)]
    pub leader_epoch: i32,
    pub host: Str,
    pub port: i32,
}
