//! UnregisterController (94), version 0: removes a controller permanently. Always flexible.

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = UnregisterController, versions = "0", flexible = "0+")]
pub struct UnregisterControllerRequest {
    pub controller_id: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = UnregisterController, versions = "0", flexible = "0+")]
pub struct UnregisterControllerResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
}
