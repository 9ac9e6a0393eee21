//! AckMessage, ChangeInvisibleDuration and ForwardMessageToDeadLetterQueue. Each answers once its effect is stored.

use std::sync::Arc;
use std::time::Duration;

use broker::access::Action;
use broker::config::QueueSettings;
use futures_util::future::join_all;
use gateway::Disposition;

use crate::call::Call;
use crate::driver::trace::Event;
use crate::handles::Receipt;
use crate::limits::{BATCH_MAX, INVISIBLE_MAX};
use crate::proto::{
    AckEntry, AckRequest, AckResponse, AckTarget, DeadLetterRequest, InvisibilityRequest,
    InvisibilityResponse, Name,
};
use crate::status::{Code, Result, Status};

struct SettleScope<'a> {
    call: &'a Call,
    group: Arc<str>,
    topic: Arc<str>,
}

/// Acknowledges the messages of a request concurrently. Returns the overall status, and a result for each message.
pub(crate) async fn acknowledge(call: &Call, request: AckRequest) -> Result<(Status, AckResponse)> {
    Code::BadRequest.unless(
        request.entries.len() <= BATCH_MAX,
        format_args!("a request can acknowledge {BATCH_MAX} messages"),
    )?;

    let scope = &SettleScope::new(call, &request.group, &request.topic)?;
    let acknowledge_one = |AckTarget { message_id, receipt_handle }| async move {
        let outcome = scope.apply(&receipt_handle, &message_id, Disposition::Accept).await;
        AckEntry { message_id, receipt_handle, status: outcome.err().unwrap_or_else(Status::ok) }
    };
    let entries = join_all(request.entries.into_iter().map(acknowledge_one)).await;
    Ok((Status::of_all(entries.iter().map(|entry| &entry.status)), AckResponse { entries }))
}

pub(crate) async fn reject(call: &Call, request: DeadLetterRequest) -> Result<()> {
    let scope = SettleScope::new(call, &request.group, &request.topic)?;
    scope.apply(&request.receipt_handle, &request.message_id, Disposition::Reject).await
}

/// Changes how long a message stays invisible. Clients take the answer's handle even after a failure, so a failure
/// returns the old handle.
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

/// Extends the lease of a message, and returns its new receipt. A push consumer's message waits at least its retry delay.
async fn extend_lease(call: &Call, request: &InvisibilityRequest) -> Result<Receipt> {
    let scope = SettleScope::new(call, &request.group, &request.topic)?;
    let old = Receipt::parse(&request.receipt_handle)?;
    let asked = request.invisible_for.duration();
    let settings = call.shared.gateway.group_settings(&scope.group);
    Code::BadInvisibleTime
        .unless(asked <= INVISIBLE_MAX, "the longest invisible duration is 12 hours")?;

    // A push consumer makes this call only after a failure. Some misread the policy, and ask for no delay.
    let disposition = match old.pushes {
        _ if request.suspends => Disposition::Suspend(asked),
        ..=0 => Disposition::Postpone(asked),
        failed
            if failed >= settings.leases.delivery_count_limit
                && call.agent.may_dead_letter(&scope.group) =>
        {
            Disposition::Postpone(Duration::ZERO)
        }
        failed => Disposition::Postpone(asked.max(retry_delay(&settings.leases, failed))),
    };
    scope.apply(&request.receipt_handle, &request.message_id, disposition).await?;
    Ok(Receipt { token: old.token.saturating_add(1), ..old })
}

/// The wait of a push consumer's message after so many failed deliveries.
pub(super) fn retry_delay(settings: &QueueSettings, failed: i16) -> Duration {
    let factor = 2_u32.saturating_pow(failed.unsigned_abs().saturating_sub(1).into());
    settings.retry_backoff.saturating_mul(factor).min(settings.retry_backoff_max).min(INVISIBLE_MAX)
}

impl<'a> SettleScope<'a> {
    fn new(call: &'a Call, group: &Name, topic: &Name) -> Result<SettleScope<'a>> {
        Ok(SettleScope {
            call,
            group: call.group(group)?,
            topic: call.topic(topic, Action::Read)?.name.clone(),
        })
    }

    /// Settles the message with a receipt handle, stops renewing its lease, and records a trace event.
    async fn apply(&self, handle: &str, message_id: &str, disposition: Disposition) -> Result<()> {
        let SettleScope { call, group, topic } = self;
        let receipt = Receipt::parse(handle)?;
        let Receipt { partition, offset, token, pushes, .. } = receipt;

        // The renewals end even if the request fails, because the client may not try again.
        if pushes > 0
            && let Ok(session) = call.session()
        {
            session.lock().renewed.remove(&receipt);
        }

        let place = (topic.clone(), partition);
        call.agent
            .settle(receipt.queue(group), place, offset, token, disposition, call.time_left())
            .await?;

        let event = match disposition {
            Disposition::Accept => "acknowledged",
            Disposition::Reject => "rejected",
            Disposition::Renew(_) | Disposition::Postpone(_) | Disposition::Suspend(_) => {
                "postponed"
            }
        };

        call.agent.record(&Event {
            group: Some(group),
            ..Event::new(event, message_id, topic, partition, offset)
        });
        Ok(())
    }
}
