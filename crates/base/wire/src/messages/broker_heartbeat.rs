//! BrokerHeartbeat (63), versions 0 to 2: a broker tells the controller that it is alive, and
//! learns whether it is fenced (KIP-631). Always flexible.
//!
//! | version | changes |
//! |---|---|
//! | 1 | failed log directories (KIP-858) |
//! | 2 | cordoned log directories, which accept no new partitions (KIP-1066) |

use uuid::Uuid;
use wire_derive::Message;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = BrokerHeartbeat, versions = "0-2", flexible = "0+")]
pub struct BrokerHeartbeatRequest {
    pub broker_id: i32,
    /// -1 if there is none.
    #[field(default = -1)]
    pub broker_epoch: i64,
    /// The metadata log offset up to which the broker has applied records.
    pub current_metadata_offset: i64,
    /// Whether the broker wants to be fenced or unfenced.
    pub want_fence: bool,
    pub want_shut_down: bool,
    #[field(versions = "1+", tag = 0)]
    pub offline_log_dirs: Vec<Uuid>,
    /// `None` while the broker is starting.
    #[field(versions = "2+", tag = 1)]
    pub cordoned_log_dirs: Option<Vec<Uuid>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = BrokerHeartbeat, versions = "0-2", flexible = "0+")]
pub struct BrokerHeartbeatResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub is_caught_up: bool,
    #[field(default = true)]
    pub is_fenced: bool,
    /// The broker may shut down because it leads no partitions.
    pub should_shut_down: bool,
}
