//! GetTelemetrySubscriptions (71), version 0: a client asks which metrics it should send (KIP-714).
//! Always flexible.

use uuid::Uuid;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = GetTelemetrySubscriptions, versions = "0", flexible = "0+")]
pub struct GetTelemetrySubscriptionsRequest {
    /// Zero in the first request.
    pub client_instance_id: Uuid,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = GetTelemetrySubscriptions, versions = "0", flexible = "0+")]
pub struct GetTelemetrySubscriptionsResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A new id if the request had none.
    pub client_instance_id: Uuid,
    /// Changes whenever the subscription changes.
    pub subscription_id: i32,
    /// 1 gzip, 2 snappy, 3 lz4, 4 zstd; in order of preference.
    pub accepted_compression_types: Vec<i8>,
    pub push_interval_ms: i32,
    /// The largest allowed push in bytes.
    pub telemetry_max_bytes: i32,
    /// Send counters as deltas instead of totals.
    pub delta_temporality: bool,
    /// Prefixes of metric names. An empty list selects none, an empty prefix selects all.
    pub requested_metrics: Vec<Str>,
}
