//! ListGroups (16), versions 0 to 5: the groups that this broker coordinates.
//!
//! | version | changes |
//! |---|---|
//! | 1 | throttle time |
//! | 3 | flexible |
//! | 4 | group states and a filter for them (KIP-518) |
//! | 5 | group types and a filter for them (KIP-848) |

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ListGroups, versions = "0-5", flexible = "3+")]
pub struct ListGroupsRequest {
    /// An empty list selects all.
    #[field(versions = "4+")]
    pub states_filter: Vec<Str>,
    /// An empty list selects all.
    #[field(versions = "5+")]
    pub types_filter: Vec<Str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ListGroups, versions = "0-5", flexible = "3+")]
pub struct ListGroupsResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    #[field(versions = "1+", ignorable)]
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub groups: Vec<ListedGroup>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ListedGroup {
    pub group_id: Str,
    pub protocol_type: Str,
    #[field(versions = "4+", ignorable)]
    pub group_state: Str,
    #[field(versions = "5+", ignorable)]
    pub group_type: Str,
}
