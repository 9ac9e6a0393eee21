//! AckMessage, ChangeInvisibleDuration and ForwardMessageToDeadLetterQueue. Each responds once its
//! effect is stored.

use std::sync::Arc;
use std::time::Duration;

use broker::access::Action;
use broker::config::QueueSettings;
use futures_util::future::join_all;
use gateway::Disposition;

use crate::call::Call;
use crate::driver::trace::TraceEvent;
use crate::handles::Receipt;
use crate::limits::{BATCH_MAX, INVISIBLE_MAX};
use crate::proto::{
    AckEntry, AckRequest, AckResponse, AckTarget, DeadLetterRequest, InvisibilityRequest,
    InvisibilityResponse, Name,
};
use crate::status::{Code, Result, Status};

/// The group and the topic of a request that settles messages, with permissions checked.
struct AckContext<'a> {
    call: &'a Call,
    group: Arc<str>,
    topic: Arc<str>,
}

/// Acknowledges the messages of a request concurrently. Returns the overall status, and a result
/// for each message.
pub(crate) async fn acknowledge(call: &Call, request: AckRequest) -> Result<(Status, AckResponse)> {
    Code::BadRequest.ensure(
        request.entries.len() <= BATCH_MAX,
        format_args!("a request can acknowledge {BATCH_MAX} messages"),
    )?;

    let context = &AckContext::new(call, &request.group, &request.topic)?;
    let acknowledge_one = |AckTarget {
                               message_id,
                               receipt_handle,
                           }| async move {
        let outcome = context
            .settle(&receipt_handle, &message_id, Disposition::Accept)
            .await;
        AckEntry {
            message_id,
            receipt_handle,
            status: outcome.err().unwrap_or_else(Status::ok),
        }
    };
    let entries = join_all(request.entries.into_iter().map(acknowledge_one)).await;
    Ok((
        Status::combine(entries.iter().map(|entry| &entry.status)),
        AckResponse { entries },
    ))
}

pub(crate) async fn forward_to_dead_letter_queue(
    call: &Call,
    request: DeadLetterRequest,
) -> Result<()> {
    let context = AckContext::new(call, &request.group, &request.topic)?;
    context
        .settle(
            &request.receipt_handle,
            &request.message_id,
            Disposition::Reject,
        )
        .await
}

/// Changes how long a received message stays invisible to other consumers. Clients adopt the
/// response's receipt handle even after a failure, so a failure returns the old handle.
pub(crate) async fn change_invisibility(
    call: &Call,
    request: InvisibilityRequest,
) -> Result<(Status, InvisibilityResponse)> {
    let (status, receipt_handle) = match extend_lease(call, &request).await {
        Ok(receipt) => (Status::ok(), receipt.to_string()),
        Err(status) => (status, request.receipt_handle),
    };
    Ok((status, InvisibilityResponse { receipt_handle }))
}

/// Changes how long a received message stays invisible to other consumers (its lease), and returns
/// its new receipt.
///
/// A push consumer uses this to ask for a later retry of a failed message, which then waits at
/// least the group's retry delay.
async fn extend_lease(call: &Call, request: &InvisibilityRequest) -> Result<Receipt> {
    let context = AckContext::new(call, &request.group, &request.topic)?;
    let receipt = Receipt::parse(&request.receipt_handle)?;
    let requested_duration = request.invisible_for.duration();
    let settings = call.server.gateway.group_settings(&context.group);
    Code::BadInvisibleTime.ensure(
        requested_duration <= INVISIBLE_MAX,
        "the longest invisible duration is 12 hours",
    )?;

    // A push consumer makes this call only after a failure. Some misread the policy, and ask for no
    // delay.
    let disposition = match receipt.push_deliveries {
        // A suspension does not use up a delivery attempt.
        _ if request.suspends => Disposition::Suspend(requested_duration),
        // The receipt has a delivery count only for a push consumer. Any other consumer gets what
        // it asks for.
        ..=0 => Disposition::Postpone(requested_duration),
        // The attempts are used up, so release the message at once for the dead-letter topic.
        failed_deliveries
            if failed_deliveries >= settings.leases.delivery_count_limit
                && call.agent.may_dead_letter(&context.group) =>
        {
            Disposition::Postpone(Duration::ZERO)
        }
        failed_deliveries => Disposition::Postpone(
            requested_duration.max(retry_delay(&settings.leases, failed_deliveries)),
        ),
    };
    context
        .settle(&request.receipt_handle, &request.message_id, disposition)
        .await?;
    // Each extension increments the lease's token.
    Ok(Receipt {
        token: receipt.token.saturating_add(1),
        ..receipt
    })
}

/// The exponential backoff of a push consumer's message after so many failed deliveries.
pub(super) fn retry_delay(settings: &QueueSettings, failed_deliveries: i16) -> Duration {
    let factor = 2_u32.saturating_pow(failed_deliveries.unsigned_abs().saturating_sub(1).into());
    settings
        .retry_backoff
        .saturating_mul(factor)
        .min(settings.retry_backoff_max)
        .min(INVISIBLE_MAX)
}

impl<'a> AckContext<'a> {
    fn new(call: &'a Call, group: &Name, topic: &Name) -> Result<AckContext<'a>> {
        Ok(AckContext {
            call,
            group: call.authorized_group(group)?,
            topic: call.authorized_topic(topic, Action::Read)?.name.clone(),
        })
    }

    /// Acknowledges, rejects or postpones the message with a receipt handle. Also stops renewing
    /// its lease, and records a trace event.
    async fn settle(&self, handle: &str, message_id: &str, disposition: Disposition) -> Result<()> {
        let AckContext { call, group, topic } = self;
        let receipt = Receipt::parse(handle)?;
        let Receipt {
            partition,
            offset,
            token,
            push_deliveries,
            ..
        } = receipt;

        // The renewals end even if the request fails, because the client may not try again.
        if push_deliveries > 0
            && let Ok(session) = call.touch_session()
        {
            session.lock().auto_renewed_leases.remove(&receipt);
        }

        let topic_partition = (topic.clone(), partition);
        call.agent
            .settle_lease(
                receipt.queue_name(group),
                topic_partition,
                offset,
                token,
                disposition,
                call.time_left(),
            )
            .await?;

        let event = match disposition {
            Disposition::Accept => "acknowledged",
            Disposition::Reject => "rejected",
            Disposition::Renew(_) | Disposition::Postpone(_) | Disposition::Suspend(_) => {
                "postponed"
            }
        };

        call.agent.record_trace(&TraceEvent {
            group: Some(group),
            ..TraceEvent::new(event, message_id, topic, partition, offset)
        });
        Ok(())
    }
}
