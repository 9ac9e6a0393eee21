//! Answers clients that ask for an API which is not served, or whose feature is switched off.
//!
//! They get UNSUPPORTED_VERSION, which is not retriable. Clients that ignore ApiVersions would take a closed
//! connection for a network fault, and try again. Only APIs between Kafka's own nodes end the connection.

use broker::{Broker, Feature};
use bytes::Bytes;
use wire::{ApiKey, ErrorCode, Request, messages};

use crate::answer::Reply;
use crate::call::Call;
use crate::dispatch::decode;

/// Whether the API belongs to a feature at level 0.
pub(crate) fn is_switched_off(broker: &Broker, key: ApiKey) -> bool {
    let feature = match key {
        ApiKey::ConsumerGroupHeartbeat => Feature::Group,
        ApiKey::ShareGroupHeartbeat | ApiKey::ShareFetch | ApiKey::ShareAcknowledge => {
            Feature::Share
        }
        ApiKey::StreamsGroupHeartbeat => Feature::Streams,
        _ => return false,
    };
    broker.member().feature(feature) == 0
}

/// The refusal of a request. `Err` says why the connection has to end instead.
pub(crate) fn refuse(key: ApiKey, call: &Call, body: Bytes) -> Result<Reply, String> {
    let error_code = ErrorCode::UnsupportedVersion.number();
    macro_rules! whole {
        ($request:ident) => {
            answer(call, body, |_: messages::$request, response| response.error_code = error_code)
        };
    }
    match key {
        ApiKey::GetTelemetrySubscriptions => whole!(GetTelemetrySubscriptionsRequest),
        ApiKey::PushTelemetry => whole!(PushTelemetryRequest),
        ApiKey::UnregisterController => whole!(UnregisterControllerRequest),
        ApiKey::AddRaftVoter => whole!(AddRaftVoterRequest),
        ApiKey::RemoveRaftVoter => whole!(RemoveRaftVoterRequest),
        ApiKey::ConsumerGroupHeartbeat => whole!(ConsumerGroupHeartbeatRequest),
        ApiKey::ShareGroupHeartbeat => whole!(ShareGroupHeartbeatRequest),
        ApiKey::ShareFetch => whole!(ShareFetchRequest),
        ApiKey::ShareAcknowledge => whole!(ShareAcknowledgeRequest),
        ApiKey::StreamsGroupHeartbeat => whole!(StreamsGroupHeartbeatRequest),
        other => Err(format!("{other:?} is not served")),
    }
}

fn answer<R: Request>(
    call: &Call,
    body: Bytes,
    fill: impl FnOnce(R, &mut R::Response),
) -> Result<Reply, String> {
    let mut response = R::Response::default();
    fill(decode(call, body)?, &mut response);
    Ok(Reply::Now(call.answer(&response)))
}
