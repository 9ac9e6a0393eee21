//! SendMessage. The broker chooses the partition, because clients hash message groups in different
//! ways.
//!
//! The messages of a request are stored one after the other. Official clients send only one.

use broker::TopicImage;
use broker::access::Action;
use gateway::Deferral;

use crate::call::Call;
use crate::driver::rpc::CheckerSupport;
use crate::driver::trace::TraceEvent;
use crate::handles::PendingMessageHandle;
use crate::limits::{BATCH_MAX, FIRST_CHECK_MS, FIRST_CHECK_MS_MAX, HEADERS_MAX};
use crate::message::{MessageKind, to_batch};
use crate::proto::{Message, SendRequest, SendResponse, SendResultEntry, Time, count_messages};
use crate::status::{Code, Result, Status};

/// Handles SendMessage: stores the messages one after another. Returns the overall status, and a
/// result for each message.
pub(crate) async fn handle(call: &Call, request: SendRequest) -> Result<(Status, SendResponse)> {
    Code::BadRequest.ensure(!request.messages.is_empty(), "the request has no message")?;
    let mut entries = Vec::new();
    let mut failure = None;
    for message in &request.messages {
        // No message is stored after one that failed, so a retry keeps their order.
        let result = match failure.clone() {
            None => store_message(call, message)
                .await
                .inspect_err(|status| failure = Some(status.clone())),
            Some(status) => Err(status),
        };
        let message_id = message.system.message_id.clone();
        entries.push(SendResultEntry {
            message_id,
            ..result.unwrap_or_else(|status| SendResultEntry {
                status,
                ..SendResultEntry::default()
            })
        });
    }
    Ok((
        Status::combine(entries.iter().map(|entry| &entry.status)),
        SendResponse { entries },
    ))
}

/// Appends one message to its topic. A transactional (half) or delayed message stays invisible to
/// consumers for now. Returns the offset, and the handle with which the producer ends the
/// transaction or recalls the message.
async fn store_message(call: &Call, message: &Message) -> Result<SendResultEntry> {
    let topic = call.authorized_topic(&message.topic, Action::Write)?;
    let now_ms = call.server.gateway.env().clock.latest_ms();
    let (batch, kind) = to_batch(message, call.agent.authenticated_caller(), now_ms)?;
    let partition = choose_partition(&topic, kind, now_ms);
    let message_id = &*message.system.message_id;
    let deferral = match kind {
        MessageKind::Transactional => {
            // The broker may have to ask this producer for the transaction's outcome.
            call.register_producer_topic(
                topic.name.clone(),
                &message.topic,
                CheckerSupport::Confirmed,
            )?;
            let default_ms =
                FIRST_CHECK_MS.min(call.server.gateway.config().rocketmq.check_interval_ms);
            let requested_ms = message
                .system
                .first_check_after
                .as_ref()
                .map(Time::ms)
                .filter(|ms| *ms > 0);
            Deferral::Half {
                check_after_ms: requested_ms.unwrap_or(default_ms).min(FIRST_CHECK_MS_MAX),
            }
        }
        MessageKind::Delayed(_) => Deferral::Delayed,
        MessageKind::Normal
        | MessageKind::Ordered(_)
        | MessageKind::Lite(_)
        | MessageKind::Priority(_) => Deferral::None,
    };

    let offset = call
        .agent
        .send(&topic, partition, batch, deferral, call.time_left())
        .await?;
    call.agent.record_trace(&TraceEvent::new(
        "stored",
        message_id,
        &topic.name,
        partition,
        offset,
    ));
    let handle = |deliver_at_ms| {
        PendingMessageHandle {
            partition,
            offset,
            deliver_at_ms,
            message_id,
        }
        .to_string()
    };
    Ok(SendResultEntry {
        status: Status::ok(),
        offset,
        transaction_id: if kind == MessageKind::Transactional {
            handle(0)
        } else {
            message_id.to_owned()
        },
        recall_handle: if let MessageKind::Delayed(deliver_at_ms) = kind {
            handle(deliver_at_ms)
        } else {
            String::new()
        },
        ..SendResultEntry::default()
    })
}

/// Chooses the partition for a message: by its key, by its priority, or else by a hash of the
/// current time, skipping partitions without a leader.
fn choose_partition(topic: &TopicImage, kind: MessageKind<'_>, now_ms: i64) -> i32 {
    let partition_count = topic.partitions.len().max(1);
    let to_i32 = |index| i32::try_from(index).unwrap_or(0);
    match kind {
        // Kafka's Java producer sends a key to the same partition.
        MessageKind::Ordered(key) | MessageKind::Lite(key) => {
            client::partition_for_key(key.as_bytes(), partition_count)
        }
        // Each priority has its own partition, and the last one takes all higher priorities.
        MessageKind::Priority(priority) => to_i32(priority.min(partition_count - 1)),
        MessageKind::Normal | MessageKind::Delayed(_) | MessageKind::Transactional => {
            // Hashing the time sends the messages of one millisecond to the same partition, where
            // they can share a batch.
            let first = client::partition_for_key(&now_ms.to_le_bytes(), partition_count);
            let has_leader = |index: &i32| {
                topic
                    .partition(*index)
                    .is_some_and(|partition| partition.leader.is_some())
            };
            (first..to_i32(partition_count))
                .chain(0..first)
                .find(has_leader)
                .unwrap_or(0)
        }
    }
}

/// Rejects an encoded SendMessage request with so many messages or properties that decoding it
/// would take too much memory.
pub(crate) fn check_decoded_size(request: &[u8]) -> Result<()> {
    // On average, a message of a full batch may have an eighth of the most headers that a record
    // can have.
    const FIELDS_MAX: usize = BATCH_MAX * HEADERS_MAX / 8;
    let is_within_limits =
        count_messages(request, FIELDS_MAX).is_some_and(|count| count <= BATCH_MAX);
    Code::BadRequest
        .ensure(
            is_within_limits,
            format_args!(
                "the request is malformed, or has over {BATCH_MAX} messages or too many properties"
            ),
        )
        .inspect_err(|status| broker::refusals::record_limit_hit("rocketmq", &status.message))
}
