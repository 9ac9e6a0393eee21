//! LeaveGroup (13), versions 0 to 5: members leave a classic group or are removed from it.
//!
//! | version | changes |
//! |---|---|
//! | 1 | throttle time |
//! | 3 | several members per request, including static ones, replacing the field for a single member (KIP-345) |
//! | 4 | flexible |
//! | 5 | reason (KIP-800) |

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = LeaveGroup, versions = "0-5", flexible = "4+")]
pub struct LeaveGroupRequest {
    pub group_id: Str,
    /// The single member, up to version 2.
    #[field(versions = "0-2")]
    pub member_id: Str,
    #[field(versions = "3+")]
    pub members: Vec<MemberIdentity>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct MemberIdentity {
    pub member_id: Str,
    /// Identifies a static member across restarts.
    pub group_instance_id: Option<Str>,
    #[field(versions = "5+", ignorable)]
    pub reason: Option<Str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = LeaveGroup, versions = "0-5", flexible = "4+")]
pub struct LeaveGroupResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    #[field(versions = "1+", ignorable)]
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    #[field(versions = "3+")]
    pub members: Vec<MemberResponse>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct MemberResponse {
    pub member_id: Str,
    /// Identifies a static member across restarts.
    pub group_instance_id: Option<Str>,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
}
