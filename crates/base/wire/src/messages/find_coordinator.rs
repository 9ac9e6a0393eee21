//! FindCoordinator (10), versions 0 to 6: finds the broker that coordinates a group or a
//! transactional id.
//!
//! | version | changes |
//! |---|---|
//! | 1 | key type; throttle time, error message |
//! | 3 | flexible |
//! | 4 | several keys per request, replacing the fields for a single key (KIP-699) |
//! | 5 | `TransactionAbortable` (KIP-890) |
//! | 6 | share groups, whose key is `group:topic id:partition` (KIP-932) |

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = FindCoordinator, versions = "0-6", flexible = "3+")]
pub struct FindCoordinatorRequest {
    /// The single key, up to version 3.
    #[field(versions = "0-3")]
    pub key: Str,
    /// 0 group, 1 transactional id, 2 share group partition.
    #[field(versions = "1+")]
    pub key_type: i8,
    #[field(versions = "4+")]
    pub coordinator_keys: Vec<Str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = FindCoordinator, versions = "0-6", flexible = "3+")]
pub struct FindCoordinatorResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    #[field(versions = "1+", ignorable)]
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    #[field(versions = "0-3")]
    pub error_code: i16,
    /// A message for people.
    #[field(versions = "1-3", ignorable)]
    pub error_message: Option<Str>,
    #[field(versions = "0-3")]
    pub node_id: i32,
    #[field(versions = "0-3")]
    pub host: Str,
    #[field(versions = "0-3")]
    pub port: i32,
    /// One per requested key.
    #[field(versions = "4+")]
    pub coordinators: Vec<Coordinator>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct Coordinator {
    pub key: Str,
    pub node_id: i32,
    pub host: Str,
    pub port: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    #[field(ignorable)]
    pub error_message: Option<Str>,
}
