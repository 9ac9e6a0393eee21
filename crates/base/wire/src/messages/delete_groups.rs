//! DeleteGroups (42), versions 0 to 3: deletes empty groups.
//!
//! | version | changes |
//! |---|---|
//! | 2 | flexible |
//! | 3 | error message |

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = DeleteGroups, versions = "0-3", flexible = "2+")]
pub struct DeleteGroupsRequest {
    pub groups_names: Vec<Str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = DeleteGroups, versions = "0-3", flexible = "2+")]
pub struct DeleteGroupsResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    pub results: Vec<DeletableGroupResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct DeletableGroupResult {
    pub group_id: Str,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    #[field(versions = "3+", ignorable)]
    pub error_message: Option<Str>,
}
