//! EndTransaction and RecallMessage: a producer decides about a message that consumers cannot see
//! yet.

use broker::access::Action;
use gateway::ProducerDecision;

use crate::call::Call;
use crate::driver::trace::TraceEvent;
use crate::handles::PendingMessageHandle;
use crate::proto::{EndTransactionRequest, RecallRequest, RecallResponse};
use crate::status::{Code, Result};

const COMMIT: i32 = 1;
const ROLLBACK: i32 = 2;

/// Handles EndTransaction: commits or rolls back the half (uncommitted) message that a transaction
/// id names. Any other resolution leaves it pending.
pub(crate) async fn end_transaction(call: &Call, request: EndTransactionRequest) -> Result<()> {
    let topic = call
        .authorized_topic(&request.topic, Action::Write)?
        .name
        .clone();
    let handle = PendingMessageHandle::parse(&request.transaction_id)
        .filter(|handle| handle.message_id == request.message_id);
    let PendingMessageHandle {
        partition,
        offset,
        message_id,
        ..
    } = handle.ok_or_else(|| {
        Code::BadTransaction.with_message("this is not the transaction id of the message")
    })?;
    let (decision, event) = match request.resolution {
        COMMIT => (ProducerDecision::Commit, "committed"),
        ROLLBACK => (ProducerDecision::Rollback, "rolled back"),
        // The producer does not know yet, and is asked again.
        _ => return Ok(()),
    };

    let topic_partition = (topic.clone(), partition);
    call.agent
        .resolve_pending_message(
            topic_partition,
            offset,
            message_id,
            decision,
            call.time_left(),
        )
        .await?;
    call.agent.record_trace(&TraceEvent::new(
        event, message_id, &topic, partition, offset,
    ));
    Ok(())
}

/// Handles RecallMessage: cancels a delayed message that has not been delivered yet.
pub(crate) async fn recall(call: &Call, request: RecallRequest) -> Result<RecallResponse> {
    let topic = call
        .authorized_topic(&request.topic, Action::Write)?
        .name
        .clone();
    let handle = PendingMessageHandle::parse(&request.recall_handle);
    let PendingMessageHandle {
        partition,
        offset,
        deliver_at_ms,
        message_id,
    } = handle.ok_or_else(|| Code::BadRequest.with_message("the recall handle is malformed"))?;
    let topic_partition = (topic.clone(), partition);
    call.agent
        .resolve_pending_message(
            topic_partition,
            offset,
            message_id,
            ProducerDecision::Recall(deliver_at_ms),
            call.time_left(),
        )
        .await?;
    call.agent.record_trace(&TraceEvent::new(
        "recalled", message_id, &topic, partition, offset,
    ));
    Ok(RecallResponse {
        message_id: message_id.to_owned(),
    })
}
