//! UnregisterBroker (64), version 0: removes a broker that will not come back (KIP-631).

use std::sync::Arc;

use broker::NodeId;
use broker::admin::{Mode, UnregisterBroker};
use wire::messages::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::{HasErrorCode, text};
use crate::shared::Shared;

/// Asks the controller to remove a broker's registration.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: UnregisterBrokerRequest) -> Reply {
    let broker = shared.broker.clone();
    Reply::later(async move {
        let removal = UnregisterBroker(NodeId(request.broker_id));
        let outcome = call.execute_one(&broker, removal, Mode::Apply).await;
        call.answer(&UnregisterBrokerResponse {
            error_code: outcome.code().number(),
            error_message: outcome.as_ref().err().and_then(text),
            ..UnregisterBrokerResponse::default()
        })
    })
}
