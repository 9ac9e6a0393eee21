//! JoinGroup (11), versions 0 to 9: joins a classic group and waits for the rebalance.
//!
//! | version | changes |
//! |---|---|
//! | 1 | rebalance timeout |
//! | 2 | throttle time |
//! | 4 | a new member gets an id and must join again with it (KIP-394) |
//! | 5 | static members (KIP-345) |
//! | 6 | flexible |
//! | 7 | protocol type in the response (KIP-559) |
//! | 8 | reason (KIP-800) |
//! | 9 | the leader can be told to skip the assignment (KIP-814) |

use bytes::Bytes;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = JoinGroup, versions = "0-9", flexible = "6+")]
pub struct JoinGroupRequest {
    pub group_id: Str,
    pub session_timeout_ms: i32,
    /// -1 uses the session timeout.
    #[field(versions = "1+", default = -1, ignorable)]
    pub rebalance_timeout_ms: i32,
    /// Empty in a new member's first request.
    pub member_id: Str,
    /// Identifies a static member across restarts.
    #[field(versions = "5+")]
    pub group_instance_id: Option<Str>,
    /// `consumer`, `connect` or a custom type.
    pub protocol_type: Str,
    pub protocols: Vec<JoinGroupRequestProtocol>,
    #[field(versions = "8+", ignorable)]
    pub reason: Option<Str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct JoinGroupRequestProtocol {
    pub name: Str,
    /// Opaque bytes; see [`consumer_protocol`](super::consumer_protocol) for consumers.
    pub metadata: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = JoinGroup, versions = "0-9", flexible = "6+")]
pub struct JoinGroupResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    #[field(versions = "2+", ignorable)]
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    #[field(default = -1)]
    pub generation_id: i32,
    #[field(versions = "7+", ignorable)]
    pub protocol_type: Option<Str>,
    #[field(nullable = "7+", default = Str::EMPTY)]
    pub protocol_name: Option<Str>,
    pub leader: Str,
    /// Whether the leader must not compute an assignment.
    #[field(versions = "9+")]
    pub skip_assignment: bool,
    pub member_id: Str,
    /// All members if the receiver is the group leader, otherwise empty.
    pub members: Vec<JoinGroupResponseMember>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct JoinGroupResponseMember {
    pub member_id: Str,
    /// Identifies a static member across restarts.
    #[field(versions = "5+", ignorable)]
    pub group_instance_id: Option<Str>,
    pub metadata: Bytes,
}
