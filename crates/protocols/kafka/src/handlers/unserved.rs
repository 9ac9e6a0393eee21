//! Answers clients that ask for an API which is not served, or whose feature is switched off.
//!
//! They get UNSUPPORTED_VERSION, which is not retriable. Clients that ignore ApiVersions would take
//! a closed connection for a network fault, and try again. Only APIs between Kafka's own nodes end
//! the connection.

use broker::{Broker, Feature};
use bytes::Bytes;
use wire::{ApiKey, ErrorCode, Request, messages};

use crate::reply::Reply;
use crate::request_context::RequestContext;

/// Whether the API belongs to a feature whose finalized level is 0 (KIP-584).
pub(crate) fn is_feature_disabled(broker: &Broker, key: ApiKey) -> bool {
    let feature = match key {
        ApiKey::ConsumerGroupHeartbeat => Feature::Group,
        ApiKey::ShareGroupHeartbeat | ApiKey::ShareFetch | ApiKey::ShareAcknowledge => {
            Feature::Share
        }
        ApiKey::StreamsGroupHeartbeat => Feature::Streams,
        _ => return false,
    };
    broker.local_node().feature_level(feature) == 0
}

/// Responds with `UnsupportedVersion` to a request for an API that is not implemented or is
/// disabled. `Err` says why the connection has to close instead: for a malformed request, or for an
/// API that only Kafka's own nodes use.
pub(crate) fn reject_unsupported(
    key: ApiKey,
    context: &RequestContext,
    body: Bytes,
) -> Result<Reply, String> {
    let error_code = ErrorCode::UnsupportedVersion.number();
    macro_rules! unsupported {
        ($request:ident) => {
            respond_with_default(context, body, |_: messages::$request, response| {
                response.error_code = error_code
            })
        };
    }
    match key {
        ApiKey::GetTelemetrySubscriptions => unsupported!(GetTelemetrySubscriptionsRequest),
        ApiKey::PushTelemetry => unsupported!(PushTelemetryRequest),
        ApiKey::UnregisterController => unsupported!(UnregisterControllerRequest),
        ApiKey::AddRaftVoter => unsupported!(AddRaftVoterRequest),
        ApiKey::RemoveRaftVoter => unsupported!(RemoveRaftVoterRequest),
        ApiKey::ConsumerGroupHeartbeat => unsupported!(ConsumerGroupHeartbeatRequest),
        ApiKey::ShareGroupHeartbeat => unsupported!(ShareGroupHeartbeatRequest),
        ApiKey::ShareFetch => unsupported!(ShareFetchRequest),
        ApiKey::ShareAcknowledge => unsupported!(ShareAcknowledgeRequest),
        ApiKey::StreamsGroupHeartbeat => unsupported!(StreamsGroupHeartbeatRequest),
        other => Err(format!("{other:?} is not served")),
    }
}

/// Decodes a request, and responds with a default response that `fill` has changed.
fn respond_with_default<R: Request>(
    context: &RequestContext,
    body: Bytes,
    fill: impl FnOnce(R, &mut R::Response),
) -> Result<Reply, String> {
    let mut response = R::Response::default();
    fill(context.decode_request(body)?, &mut response);
    Ok(Reply::Now(context.encode_response(&response)))
}
