//! Makes the attempts of one channel, for the partitions that this node leads. Each channel has its
//! own sender with its own concurrency limit, so a dead one delays no other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use channels::{Channel, ChannelKind, Notice};
use env::JoinSet;
use env::clock::{sleep, timeout};
use futures_util::FutureExt;
use gateway::limits::RETRY_BACKOFF;
use ledger::{
    AttemptOptions, AttemptReport, DeliveryAttempt, Reply, Request, State, UserOperation, Verdict,
};

use super::client::{CHANGE_BATCH_PAUSE, LedgerClient, user_id_of};
use crate::tokens::{self, Grant};
use crate::views::template_of;

/// The time for an attempt's record to be committed, and for its report to arrive.
const REPORT_TIME: Duration = Duration::from_secs(5);
/// The shortest and the longest wait for the next attempt. There is a longest, because a ledger
/// does not signal when it has loaded.
const WAIT_MS_MIN: i64 = 20;
const WAIT_MS_MAX: i64 = 1_000;
/// How long a node that stops waits for its attempts.
const STOP_TIME: Duration = Duration::from_secs(5);
/// How often a node checks for stranded deliveries and full ledgers.
const CHECK_PERIOD: Duration = Duration::from_secs(5);
/// After how many such checks it repeats a warning.
const CHECKS_PER_WARNING: usize = 60;

/// Whether the record of an attempt's start is known to be committed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Commit {
    Confirmed,
    Unconfirmed,
}

fn to_millis(time: Duration) -> i64 {
    time.as_millis().try_into().unwrap_or(i64::MAX)
}

/// Stops the delivery of notifications on this node, and waits up to `STOP_TIME` for running
/// attempts to finish. Each attempt holds the lock `is_closed` for reading, so getting it for
/// writing means that all have finished.
pub(crate) async fn stop_senders(client: &LedgerClient) {
    let closing = client.is_closed.clone();
    let (closed, is_closed) = tokio::sync::oneshot::channel();
    // A waiting writer blocks new readers, and so new attempts. It runs in its own task, so that it
    // keeps waiting after the timeout.
    client.remote.spawn(async move {
        *closing.write().await = true;
        let _ = closed.send(());
    });
    timeout(STOP_TIME, is_closed).await;
}

/// Periodically logs two problems of notifications: deliveries that wait for a channel, such as a
/// webhook, which is not configured on this node, and partitions whose memory limit is reached. It
/// also keeps the metric of those deliveries current.
pub(crate) async fn warn_about_stuck_deliveries(client: Arc<LedgerClient>) {
    let mut checks_until_warning = 0;
    loop {
        sleep(CHECK_PERIOD).await;
        let mut stranded = BTreeMap::<String, usize>::new();
        let mut full_partitions = 0;
        client.ledgers.for_each_ledger(|ledger, bytes_max| {
            full_partitions += usize::from(ledger.total_stats().bytes >= bytes_max);
            for (channel, count) in ledger
                .backlogs()
                .filter(|(channel, _)| client.channels.get(channel).is_none())
            {
                *stranded.entry(channel.to_owned()).or_default() += count;
            }
        });
        crate::metrics::STRANDED.store(stranded.values().sum(), Relaxed);
        checks_until_warning = usize::saturating_sub(checks_until_warning, 1);

        if checks_until_warning == 0 && (full_partitions > 0 || !stranded.is_empty()) {
            checks_until_warning = CHECKS_PER_WARNING;
            for (channel, count) in stranded {
                tracing::error!(
                    channel,
                    count,
                    "deliveries wait for a channel that this node lacks: add it to notify.channels.file, and restart"
                );
            }
            if full_partitions > 0 {
                tracing::warn!(
                    partitions = full_partitions,
                    "the memory for notices is used up, so consents and messages are refused: raise notify.max.state.bytes"
                );
            }
        }
    }
}

/// Delivers notices through one channel, such as a webhook, until the node stops. It takes the due
/// attempts from the partitions that this node leads, up to the channel's concurrency at a time.
pub(crate) async fn run_sender(client: Arc<LedgerClient>, channel: Arc<Channel>) {
    let ledgers = &client.ledgers;
    let mut change_signal = ledgers.subscribe();
    let mut running = JoinSet::new();
    loop {
        change_signal.mark_unchanged();
        let now = client.remote.now_ms();
        let mut due_partitions = ledgers.next_attempts(&channel.name);
        due_partitions.sort_unstable_by_key(|&(_, due_ms)| due_ms);
        for (partition, _) in due_partitions.iter().filter(|&&(_, due_ms)| due_ms <= now) {
            while running.try_join_next().is_some() {}
            // Each attempt holds this guard until it has reported, so that a stopping node waits
            // for it.
            let is_closed = Arc::new(client.is_closed.clone().read_owned().await);
            if **is_closed {
                return;
            }

            let options = AttemptOptions {
                channel: channel.name.clone(),
                count: channel.concurrency - running.len(),
                lease_ms: to_millis(channel.timeout + REPORT_TIME),
                retries: channel.retry_delays.len(),
                is_at_most_once: channel.kind == ChannelKind::WeChat,
                // A ticket must not be 0.
                ticket: client.random() | 1,
            };
            if options.count == 0 {
                break;
            }

            let (attempts, commit) = match ledgers
                .handle(*partition, Request::BeginAttempts(options))
                .await
            {
                Ok(Ok(Reply::Attempts(attempts))) => (attempts, Commit::Confirmed),
                Ok(Ok(Reply::UncommittedAttempts(attempts))) => (attempts, Commit::Unconfirmed),
                _ => continue,
            };

            for recorded in attempts {
                let attempt = deliver(client.clone(), channel.clone(), recorded, commit);
                let is_closed = is_closed.clone();
                running.spawn(attempt.map(|()| drop(is_closed)));
            }
        }

        let wait_ms = due_partitions
            .first()
            .map_or(i64::MAX, |&(_, due_ms)| due_ms - now)
            .clamp(WAIT_MS_MIN, WAIT_MS_MAX);
        let is_full = running.len() == channel.concurrency;
        tokio::select! {
            Some(_) = running.join_next() => {}
            _ = timeout(Duration::from_millis(wait_ms.unsigned_abs()), change_signal.changed()), if !is_full => sleep(CHANGE_BATCH_PAUSE).await,
        }
    }
}

/// Makes one attempt to deliver a notice through a channel, and reports the outcome to the leader
/// of the user's partition. If the record of the attempt's start may be lost, it makes none and
/// reports the attempt as not tried.
async fn deliver(
    client: Arc<LedgerClient>,
    channel: Arc<Channel>,
    attempt: DeliveryAttempt,
    commit: Commit,
) {
    let Some(delivery) = attempt
        .message
        .deliveries
        .iter()
        .find(|delivery| delivery.channel == channel.name)
    else {
        return;
    };

    let retry =
        |not_before: Option<Duration>| match channel.retry_delays.get(delivery.failures as usize) {
            // Up to a tenth more, so that the deliveries that failed together do not return
            // together.
            Some(pause) => Verdict::Retry(to_millis(
                not_before
                    .unwrap_or_default()
                    .max(*pause + *pause / 1000 * (client.random() % 100) as u32),
            )),
            None => Verdict::Failed,
        };

    let (verdict, result) = match render_notice(&client, &attempt) {
        _ if commit == Commit::Unconfirmed => (Verdict::Untried, String::new()),
        None => (
            retry(None),
            "This node does not know the template.".to_owned(),
        ),
        Some(notice) if !channel.allows_app(&notice.app) => (
            Verdict::Failed,
            "The channel does not serve the application.".to_owned(),
        ),
        Some(notice) => {
            let outcome = Box::pin(channel.attempt(&notice)).await;
            let verdict = match outcome.verdict {
                channels::Verdict::Delivered => Verdict::Delivered,
                channels::Verdict::Retry { not_before } => retry(not_before),
                channels::Verdict::Failed => Verdict::Failed,
                channels::Verdict::Unknown => Verdict::Unknown,
                channels::Verdict::NoConsent => Verdict::NoConsent,
            };
            (verdict, outcome.result)
        }
    };

    let report = AttemptReport {
        id: attempt.id,
        channel: channel.name.clone(),
        ticket: delivery.ticket,
        verdict,
        result,
    };

    let request_id = client.random();
    // The partition may have another leader by now. Without the report, that would repeat the
    // attempt or call it unknown.
    while let Err(failure) = client
        .call_user_with_id(
            attempt.app,
            &attempt.key,
            request_id,
            UserOperation::Report(report.clone()),
        )
        .await
        && matches!(
            failure.error.kind,
            gateway::Kind::Unavailable | gateway::Kind::TimedOut | gateway::Kind::Busy
        )
    {
        sleep(RETRY_BACKOFF).await;
    }
}

/// Renders the notification that a delivery attempt hands to its channel. `None` if this node does
/// not know its template or application, or if the message has not reached the user's inbox.
fn render_notice(
    client: &LedgerClient,
    DeliveryAttempt {
        app,
        key,
        contact,
        id,
        message,
    }: &DeliveryAttempt,
) -> Option<Notice> {
    let catalog = client.catalog();
    let user = user_id_of(key);
    let (template, definition) = template_of(&catalog, message).ok()??;
    let app = catalog
        .app(&catalog.by_id(message.template)?.app)
        .filter(|current| current.id == *app)?;
    let (State::Sent { position, .. }, rendered) =
        (message.state, definition.render(&message.values))
    else {
        return None;
    };

    // Take the WeChat id from the latest version if that has the same fields, so that an operator
    // can correct a wrong id for messages that exist.
    let latest = &*catalog.by_id(message.template)?.latest;
    let has_same_fields = latest
        .fields
        .iter()
        .map(|field| &field.name)
        .eq(definition.fields.iter().map(|field| &field.name));
    Some(Notice {
        id: id.to_string(),
        app: app.name.clone(),
        user: user.to_owned(),
        template: template.to_owned(),
        version: message.version,
        item: message.item.clone(),
        title: rendered.title,
        text: rendered.text,
        data: rendered
            .fields
            .into_iter()
            .map(|field| (field.name, field.value))
            .collect(),
        page: message.page.clone(),
        // A message's position in the inbox is the time at which it was sent.
        sent_ms: position,
        email: contact.0.clone(),
        openid: contact.1.clone(),
        wechat_id: if has_same_fields { latest } else { definition }
            .wechat_id
            .clone(),
        unsubscribe_token: tokens::sign(app, user, Grant::Unsubscribe(message.template)),
    })
}
