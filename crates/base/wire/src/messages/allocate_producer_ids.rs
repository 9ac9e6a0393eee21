//! AllocateProducerIds (67), version 0: gives a broker a range of producer ids to hand out
//! (KIP-730). Always flexible.

use wire_derive::Message;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = AllocateProducerIds, versions = "0", flexible = "0+")]
pub struct AllocateProducerIdsRequest {
    pub broker_id: i32,
    /// -1 if there is none.
    #[field(default = -1)]
    pub broker_epoch: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = AllocateProducerIds, versions = "0", flexible = "0+")]
pub struct AllocateProducerIdsResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub producer_id_start: i64,
    pub producer_id_len: i32,
}
