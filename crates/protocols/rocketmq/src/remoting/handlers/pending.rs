//! Messages that consumers cannot see yet: half messages, the end of their transactions, and the
//! recall of delayed ones.

use base64::prelude::{BASE64_URL_SAFE, Engine as _};
use broker::access::Action;
use gateway::{Deferral, ProducerDecision};

use crate::driver::trace::TraceEvent;
use crate::handles::PendingMessageHandle;
use crate::remoting::call::Call;
use crate::remoting::error::{Code, Result};
use crate::remoting::frame::Frame;
use crate::remoting::incoming::{IncomingSend, SendField, find_property};
use crate::remoting::outgoing::{send_response, transaction_id};

const COMMIT: i32 = 8;
const ROLLBACK: i32 = 12;

/// Stores a half message, which stays invisible until its producer commits the transaction, and
/// responds with the transaction id. After `check_after_ms`, the broker asks the producer for the
/// outcome.
pub(crate) async fn store_half_message(
    call: &Call,
    message: &IncomingSend,
    check_after_ms: i64,
) -> Result<Frame> {
    let (topic, partition) = message.resolve_partition(call).await?;
    let deferral = Deferral::Half { check_after_ms };
    let offset = call
        .agent
        .send(
            &topic,
            partition,
            message.batch.clone(),
            deferral,
            call.time_left(),
        )
        .await?;
    let message_id =
        find_property(SendField::PROPERTIES.value(call), "UNIQ_KEY").unwrap_or_default();
    Ok(send_response(call, message, partition, offset).with(
        "transactionId",
        transaction_id(&topic.name, partition, offset, message_id),
    ))
}

/// Commits or rolls back the half (uncommitted) message that a transaction id names. The request is
/// one-way: if it is lost, the broker's next transaction check asks the producer again.
pub(crate) async fn end_transaction(call: &Call) -> Result<Frame> {
    let parsed_id = call
        .required_field("transactionId")?
        .split_once(':')
        .and_then(|(topic, rest)| Some((topic, PendingMessageHandle::parse(rest)?)));
    let (topic, handle) =
        parsed_id.ok_or_else(|| Code::Illegal.with_message("the transaction id is malformed"))?;
    match call.parse_field("commitOrRollback")? {
        COMMIT => {
            resolve_pending_message(call, topic, &handle, ProducerDecision::Commit, "committed")
                .await
        }
        ROLLBACK => {
            resolve_pending_message(
                call,
                topic,
                &handle,
                ProducerDecision::Rollback,
                "rolled back",
            )
            .await
        }
        // The producer does not know yet, and is asked again.
        _ => Ok(Frame::default()),
    }
}

/// Handles RECALL_MESSAGE: cancels a delayed message that has not been delivered yet.
pub(crate) async fn recall(call: &Call) -> Result<Frame> {
    let handle = BASE64_URL_SAFE
        .decode(call.required_field("recallHandle")?)
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    // The handle is `v1 <topic> <broker> <delivery time> <the message's position and id>`.
    let pending = handle
        .as_ref()
        .and_then(|handle| PendingMessageHandle::parse(handle.splitn(5, ' ').nth(4)?));
    let pending =
        pending.ok_or_else(|| Code::Illegal.with_message("the recall handle is malformed"))?;
    let response = resolve_pending_message(
        call,
        call.required_field("topic")?,
        &pending,
        ProducerDecision::Recall(pending.deliver_at_ms),
        "recalled",
    )
    .await?;
    Ok(response.with("msgId", pending.message_id))
}

/// Applies a producer's decision to a message that consumers cannot see yet: commits or rolls back
/// a transactional one, or cancels (recalls) a delayed one. `handle` names the message, and `event`
/// names the decision in the message trace.
async fn resolve_pending_message(
    call: &Call,
    topic: &str,
    handle: &PendingMessageHandle<'_>,
    decision: ProducerDecision,
    event: &'static str,
) -> Result<Frame> {
    let PendingMessageHandle {
        partition,
        offset,
        message_id,
        ..
    } = *handle;
    let topic_partition = call
        .authorized_topic(topic, Action::Write)?
        .partition(partition)?;
    call.agent
        .resolve_pending_message(
            topic_partition.clone(),
            offset,
            message_id,
            decision,
            call.time_left(),
        )
        .await?;
    call.agent.record_trace(&TraceEvent::new(
        event,
        message_id,
        &topic_partition.0,
        partition,
        offset,
    ));
    Ok(Frame::default())
}
