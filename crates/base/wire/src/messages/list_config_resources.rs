//! ListConfigResources (74), versions 0 to 1: lists the resources that have a configuration
//! (KIP-1142). Always flexible.
//!
//! | version | changes |
//! |---|---|
//! | 0 | lists only client metrics (KIP-1000) |
//! | 1 | lists all types, with a filter (KIP-1142) |

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ListConfigResources, versions = "0-1", flexible = "0+")]
pub struct ListConfigResourcesRequest {
    /// 2 topic, 4 broker, 8 broker logger, 16 client metrics, 32 group. An empty list selects all.
    #[field(versions = "1+")]
    pub resource_types: Vec<i8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ListConfigResources, versions = "0-1", flexible = "0+")]
pub struct ListConfigResourcesResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub config_resources: Vec<ConfigResource>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ConfigResource {
    pub resource_name: Str,
    /// 2 topic, 4 broker, 8 broker logger, 16 client metrics, 32 group.
    #[field(versions = "1+", default = 16, ignorable)]
    pub resource_type: i8,
}
