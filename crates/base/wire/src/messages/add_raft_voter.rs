//! AddRaftVoter (80), versions 0 to 1: adds a controller to the voters of the metadata log
//! (KIP-853). Always flexible.
//!
//! | version | changes |
//! |---|---|
//! | 1 | option to respond before the commit (KIP-1186) |

use uuid::Uuid;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = AddRaftVoter, versions = "0-1", flexible = "0+")]
pub struct AddRaftVoterRequest {
    pub cluster_id: Option<Str>,
    pub timeout_ms: i32,
    pub voter_id: i32,
    /// Id of the directory with the voter's metadata log.
    pub voter_directory_id: Uuid,
    /// The voter's addresses.
    pub listeners: Vec<Listener>,
    /// Respond when the new voter set is committed, rather than when the leader has written it.
    #[field(versions = "1+", default = true)]
    pub ack_when_committed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct Listener {
    pub name: Str,
    pub host: Str,
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = AddRaftVoter, versions = "0-1", flexible = "0+")]
pub struct AddRaftVoterResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
}
