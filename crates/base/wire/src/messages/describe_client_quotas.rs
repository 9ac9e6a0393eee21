//! DescribeClientQuotas (48), versions 0 to 1: lists the quotas of users, client ids and IP
//! addresses (KIP-546).
//!
//! | version | changes |
//! |---|---|
//! | 1 | flexible |

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = DescribeClientQuotas, versions = "0-1", flexible = "1+")]
pub struct DescribeClientQuotasRequest {
    pub components: Vec<ComponentData>,
    /// Exclude entities that also have other types.
    pub strict: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ComponentData {
    /// `user`, `client-id` or `ip`.
    pub entity_type: Str,
    /// 0 the name in `match`, 1 the default entity, 2 any named entity.
    pub match_type: i8,
    /// `None` unless `match_type` is 0.
    pub r#match: Option<Str>,
}

#[derive(Debug, Clone, PartialEq, Message)]
#[message(api = DescribeClientQuotas, versions = "0-1", flexible = "1+")]
pub struct DescribeClientQuotasResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
    /// `None` if there is an error.
    pub entries: Option<Vec<EntryData>>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct EntryData {
    pub entity: Vec<EntityData>,
    pub values: Vec<ValueData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct EntityData {
    /// `user`, `client-id` or `ip`.
    pub entity_type: Str,
    /// `None` is the default entity.
    pub entity_name: Option<Str>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct ValueData {
    /// The name of the quota, such as `producer_byte_rate`.
    pub key: Str,
    pub value: f64,
}
