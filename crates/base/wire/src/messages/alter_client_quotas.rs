//! AlterClientQuotas (49), versions 0 to 1: sets and deletes quotas (KIP-546).
//!
//! | version | changes |
//! |---|---|
//! | 1 | flexible |

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Message)]
#[message(api = AlterClientQuotas, versions = "0-1", flexible = "1+")]
pub struct AlterClientQuotasRequest {
    pub entries: Vec<RequestEntryData>,
    /// Validate without changing anything.
    pub validate_only: bool,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct RequestEntryData {
    pub entity: Vec<EntityData>,
    pub ops: Vec<OpData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct EntityData {
    /// `user`, `client-id` or `ip`.
    pub entity_type: Str,
    /// `None` is the default entity.
    pub entity_name: Option<Str>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct OpData {
    /// The name of the quota, such as `producer_byte_rate`.
    pub key: Str,
    /// Ignored if `remove` is set.
    pub value: f64,
    /// Remove the quota instead of setting it.
    pub remove: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = AlterClientQuotas, versions = "0-1", flexible = "1+")]
pub struct AlterClientQuotasResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    pub entries: Vec<ResponseEntryData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ResponseEntryData {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
    pub entity: Vec<EntityData>,
}
