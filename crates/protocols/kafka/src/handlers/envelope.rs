//! Envelope (58), version 0: opens a link or a replication stream between nodes.
//!
//! Kafka forwards clients' requests in it. Here it carries messages that only nodes understand, so it is served only on the
//! listener for nodes, and is not advertised to clients. The exception is the command line: on any listener, it uses this API to
//! ask about recovery ([`broker::questions`]) and to send its administrative requests.

use std::sync::Arc;

use broker::link::Hello;
use wire::ErrorCode;
use wire::messages::envelope::{EnvelopeRequest, EnvelopeResponse};

use crate::answer::{NodeProtocol, Reply, Upgrade};
use crate::call::Call;
use crate::shared::Shared;

/// Serves what an envelope carries: an administrative request or a question about recovery on any listener, and messages between nodes
/// only on the listener for nodes.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: EnvelopeRequest) -> Reply {
    if let Some(request) = request.request_data.strip_prefix(broker::ADMINISTERED)
        && let Some(answer) = shared.broker.inbox().administer(call.caller(&shared.broker), request)
    {
        return Reply::later(async move { call.answer(&response(Some(answer.await))) });
    }

    let is_question = broker::questions::is_question(&request.request_data);
    if !is_question && *shared.listener != *shared.broker.config().node_listener {
        let response = EnvelopeResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed.number(),
            ..EnvelopeResponse::default()
        };
        return Reply::Now(call.answer(&response));
    }

    if let Some(hello) = request.request_data.strip_prefix(broker::OPEN_STREAM) {
        return open_stream(shared, &call, hello);
    }

    if let Some(hello) = Hello::decode(&request.request_data) {
        return upgrade(&call, NodeProtocol::Link(hello));
    }

    let messages = broker::NodeMessages::Running(shared.broker.clone());
    Reply::later(async move {
        let answer = messages.answer(&request.request_data).await;
        call.answer(&response(answer))
    })
}

/// Turns the connection into a replication stream to the follower that sent `hello`, unless the replicator refuses it.
fn open_stream(shared: &Shared, call: &Call, hello: &[u8]) -> Reply {
    let Some(follower) = shared.broker.replicas().replicator.accept_stream(hello) else {
        let error_code = ErrorCode::StaleBrokerEpoch.number();
        return Reply::Now(call.answer(&EnvelopeResponse { error_code, ..Default::default() }));
    };
    upgrade(call, NodeProtocol::Replication(follower))
}

fn upgrade(call: &Call, protocol: NodeProtocol) -> Reply {
    let answer = call.answer(&EnvelopeResponse::default());
    Reply::Upgrade(Box::new(Upgrade { answer, protocol }))
}

/// The response with an answer, or with the refusal of a message that this node does not know.
pub(crate) fn response(answer: Option<Vec<u8>>) -> EnvelopeResponse {
    // `InvalidRequest` would make this node look like one of release 1.0.0.
    let error = if answer.is_some() { ErrorCode::None } else { ErrorCode::UnsupportedVersion };
    EnvelopeResponse { error_code: error.number(), response_data: answer.map(Into::into) }
}
