//! SendMessage. The broker chooses the partition, because clients hash message groups in different ways.
//!
//! The messages of a request are stored one after the other. Official clients send only one.

use broker::TopicImage;
use broker::access::Action;
use gateway::Deferral;

use crate::call::Call;
use crate::driver::trace::Event;
use crate::handles::HiddenHandle;
use crate::limits::{BATCH_MAX, FIRST_CHECK_MS, FIRST_CHECK_MS_MAX, HEADERS_MAX};
use crate::message::{Kind, to_batch};
use crate::proto::{Message, SendRequest, SendResponse, SendResultEntry, Time, count_messages};
use crate::status::{Code, Result, Status};

/// Stores the messages of a request one after another. Returns the overall status, and a result for each message.
pub(crate) async fn handle(call: &Call, request: SendRequest) -> Result<(Status, SendResponse)> {
    Code::BadRequest.unless(!request.messages.is_empty(), "the request has no message")?;
    let mut entries = Vec::new();
    let mut failure = None;
    for message in &request.messages {
        // No message is stored after one that failed, so a repetition keeps their order.
        let sent = match failure.clone() {
            None => send(call, message).await.inspect_err(|status| failure = Some(status.clone())),
            Some(status) => Err(status),
        };
        let message_id = message.system.message_id.clone();
        entries.push(SendResultEntry {
            message_id,
            ..sent.unwrap_or_else(|status| SendResultEntry { status, ..SendResultEntry::default() })
        });
    }
    Ok((Status::of_all(entries.iter().map(|entry| &entry.status)), SendResponse { entries }))
}

/// Stores one message. Returns its offset, and the handle for ending its transaction or recalling it.
async fn send(call: &Call, message: &Message) -> Result<SendResultEntry> {
    let topic = call.topic(&message.topic, Action::Write)?;
    let now_ms = call.shared.gateway.env().clock.latest_ms();
    let (batch, kind) = to_batch(message, call.agent.sender(), now_ms)?;
    let partition = choose(&topic, kind, now_ms);
    let message_id = &*message.system.message_id;
    let hiding = match kind {
        Kind::Half => {
            call.note_published_topic(topic.name.clone(), &message.topic, true)?;
            let default_ms =
                FIRST_CHECK_MS.min(call.shared.gateway.config().rocketmq.check_interval_ms);
            let requested_ms =
                message.system.first_check_after.as_ref().map(Time::ms).filter(|ms| *ms > 0);
            Deferral::Half {
                check_after_ms: requested_ms.unwrap_or(default_ms).min(FIRST_CHECK_MS_MAX),
            }
        }
        Kind::Delayed(_) => Deferral::Delayed,
        Kind::Normal | Kind::Ordered(_) | Kind::Lite(_) | Kind::Priority(_) => Deferral::None,
    };

    let offset = call.agent.send(&topic, partition, batch, hiding, call.time_left()).await?;
    call.agent.record(&Event::new("stored", message_id, &topic.name, partition, offset));
    let handle = |due| HiddenHandle { partition, offset, due, message_id }.to_string();
    Ok(SendResultEntry {
        status: Status::ok(),
        offset,
        transaction_id: if kind == Kind::Half { handle(0) } else { message_id.to_owned() },
        recall_handle: if let Kind::Delayed(due) = kind { handle(due) } else { String::new() },
        ..SendResultEntry::default()
    })
}

/// Chooses the partition for a message: by its key or priority, or else one with a leader by the current time.
fn choose(topic: &TopicImage, kind: Kind<'_>, now_ms: i64) -> i32 {
    let count = topic.partitions.len().max(1);
    let number = |index| i32::try_from(index).unwrap_or(0);
    match kind {
        // Kafka's Java producer sends a key to the same partition.
        Kind::Ordered(key) | Kind::Lite(key) => client::partition_for_key(key.as_bytes(), count),
        Kind::Priority(priority) => number(priority.min(count - 1)),
        Kind::Normal | Kind::Delayed(_) | Kind::Half => {
            // The messages of one millisecond can share a batch.
            let first = client::partition_for_key(&now_ms.to_le_bytes(), count);
            let has_leader = |it: &i32| topic.partition(*it).is_some_and(|it| it.leader.is_some());
            (first..number(count)).chain(0..first).find(has_leader).unwrap_or(0)
        }
    }
}

/// Refuses a request that would take too much memory once it is decoded.
pub(crate) fn check_shape(request: &[u8]) -> Result<()> {
    let is_modest = count_messages(request, BATCH_MAX * HEADERS_MAX / 8)
        .is_some_and(|count| count <= BATCH_MAX);
    Code::BadRequest
        .unless(
            is_modest,
            format_args!(
                "the request is malformed, or has over {BATCH_MAX} messages or too many properties"
            ),
        )
        .inspect_err(|it| broker::refusals::note("rocketmq", &it.message))
}
