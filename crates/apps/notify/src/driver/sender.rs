//! Makes the attempts of one channel, for the partitions that this node leads. Each channel has its own sender with its own
//! concurrency limit, so a dead one delays no other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use channels::{Channel, Kind, Notice};
use env::JoinSet;
use env::clock::{sleep, timeout};
use futures_util::FutureExt;
use gateway::limits::RETRY_PAUSE;
use ledger::{Ask, AttemptOptions, DeliveryAttempt, Reply, Report, Request, State, Verdict};

use super::client::{LedgerClient, NEWS_PAUSE, user_in};
use crate::tokens::{self, Grant};
use crate::views::version_of;

/// The time for an attempt's record to be committed, and for its report to arrive.
const REPORT_TIME: Duration = Duration::from_secs(5);
/// The shortest and the longest wait for the next attempt. There is a longest, because a ledger does not signal when it has loaded.
const WAIT_MS_MIN: i64 = 20;
const WAIT_MS_MAX: i64 = 1_000;
/// How long a node that stops waits for its attempts.
const STOP_TIME: Duration = Duration::from_secs(5);
/// How often a node checks for stranded deliveries and full ledgers.
const PATROL_PERIOD: Duration = Duration::from_secs(5);
/// After how many such checks it repeats a warning.
const PATROLS_PER_WARNING: usize = 60;

fn ms(time: Duration) -> i64 {
    time.as_millis().try_into().unwrap_or(i64::MAX)
}

/// Ends all senders once their attempts have reported.
pub(crate) async fn finish(client: &LedgerClient) {
    let closing = client.is_closed.clone();
    let (closed, is_closed) = tokio::sync::oneshot::channel();
    // A writer that waits keeps new attempts from beginning, so it must outlast this call.
    client.remote.spawn(async move {
        *closing.write().await = true;
        let _ = closed.send(());
    });
    timeout(STOP_TIME, is_closed).await;
}

/// Tells the operator of deliveries that have no sender here, and of ledgers that are full.
pub(crate) async fn patrol(client: Arc<LedgerClient>) {
    let mut quiet = 0;
    loop {
        sleep(PATROL_PERIOD).await;
        let mut stranded = BTreeMap::<String, usize>::new();
        let mut full = 0;
        client.ledgers.look(|ledger, bytes_max| {
            full += usize::from(ledger.total().bytes >= bytes_max);
            for (channel, count) in
                ledger.backlogs().filter(|it| client.channels.get(it.0).is_none())
            {
                *stranded.entry(channel.to_owned()).or_default() += count;
            }
        });
        crate::metrics::STRANDED.store(stranded.values().sum(), Relaxed);
        quiet = usize::saturating_sub(quiet, 1);

        if quiet == 0 && (full > 0 || !stranded.is_empty()) {
            quiet = PATROLS_PER_WARNING;
            for (channel, count) in stranded {
                tracing::error!(
                    channel,
                    count,
                    "deliveries wait for a channel that this node lacks: add it to notify.channels.file, and restart"
                );
            }
            if full > 0 {
                tracing::warn!(
                    partitions = full,
                    "the memory for notices is used up, so consents and messages are refused: raise notify.max.state.bytes"
                );
            }
        }
    }
}

/// The sender of one channel: begins the due attempts of this node's ledgers, up to `channel.parallel` at a time, until the node stops.
pub(crate) async fn run(client: Arc<LedgerClient>, channel: Arc<Channel>) {
    let ledgers = &client.ledgers;
    let mut news = ledgers.news();
    let mut running = JoinSet::new();
    loop {
        news.mark_unchanged();
        let now = client.remote.now_ms();
        let mut next = ledgers.next_attempts(&channel.name);
        next.sort_unstable_by_key(|it| it.1);
        for (partition, _) in next.iter().filter(|it| it.1 <= now) {
            while running.try_join_next().is_some() {}
            let open = Arc::new(client.is_closed.clone().read_owned().await);
            if **open {
                return;
            }

            let options = AttemptOptions {
                channel: channel.name.clone(),
                count: channel.parallel - running.len(),
                lease_ms: ms(channel.timeout + REPORT_TIME),
                retries: channel.retries.len(),
                is_once: channel.kind == Kind::WeChat,
                ticket: client.random() | 1,
            };
            if options.count == 0 {
                break;
            }

            let (attempts, is_recorded) =
                match ledgers.ask(*partition, Request::Take(options)).await {
                    Ok(Ok(Reply::Parcels(attempts))) => (attempts, true),
                    Ok(Ok(Reply::Unconfirmed(attempts))) => (attempts, false),
                    _ => continue,
                };

            for recorded in attempts {
                let attempt = deliver(client.clone(), channel.clone(), recorded, is_recorded);
                let open = open.clone();
                running.spawn(attempt.map(|()| drop(open)));
            }
        }

        let wait = next.first().map_or(i64::MAX, |it| it.1 - now).clamp(WAIT_MS_MIN, WAIT_MS_MAX);
        let is_full = running.len() == channel.parallel;
        tokio::select! {
            Some(_) = running.join_next() => {}
            _ = timeout(Duration::from_millis(wait.unsigned_abs()), news.changed()), if !is_full => sleep(NEWS_PAUSE).await,
        }
    }
}

/// Makes one attempt, and reports its outcome to the ledger. Unless `is_recorded`, it only reports the attempt as not tried.
async fn deliver(
    client: Arc<LedgerClient>,
    channel: Arc<Channel>,
    attempt: DeliveryAttempt,
    is_recorded: bool,
) {
    let Some(delivery) = attempt.message.deliveries.iter().find(|it| it.channel == channel.name)
    else {
        return;
    };

    let retry = |not_before: Option<Duration>| match channel.retries.get(delivery.failures as usize)
    {
        // Up to a tenth more, so that the deliveries that failed together do not return together.
        Some(pause) => Verdict::Retry(ms(not_before
            .unwrap_or_default()
            .max(*pause + *pause / 1000 * (client.random() % 100) as u32))),
        None => Verdict::Failed,
    };

    let (verdict, result) = match notice_of(&client, &attempt) {
        _ if !is_recorded => (Verdict::Untried, String::new()),
        None => (retry(None), "This node does not know the template.".to_owned()),
        Some(notice) if !channel.serves(&notice.app) => {
            (Verdict::Failed, "The channel does not serve the application.".to_owned())
        }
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

    let report = Report {
        id: attempt.id,
        channel: channel.name.clone(),
        ticket: delivery.ticket,
        verdict,
        result,
    };

    let number = client.random();
    // The partition may have another leader by now. Without the report, that would repeat the attempt or call it unknown.
    while let Err(failure) =
        client.ask_as(attempt.app, &attempt.key, number, Ask::Report(report.clone())).await
        && matches!(
            failure.error.kind,
            gateway::Kind::Unavailable | gateway::Kind::TimedOut | gateway::Kind::Busy
        )
    {
        sleep(RETRY_PAUSE).await;
    }
}

/// Renders the notice for an attempt. `None` if this node does not know its template or application, or the message is not sent.
fn notice_of(
    client: &LedgerClient,
    DeliveryAttempt { app, key, contact, id, message }: &DeliveryAttempt,
) -> Option<Notice> {
    let catalog = client.catalog();
    let user = user_in(key);
    let (template, definition) = version_of(&catalog, message).ok()??;
    let app = catalog.app(&catalog.by_id(message.template)?.app).filter(|it| it.id == *app)?;
    let (State::Sent { position, .. }, shown) = (message.state, definition.render(&message.values))
    else {
        return None;
    };

    // Take the WeChat id from the latest version if that has the same fields, so that an operator can correct a wrong id for messages
    // that exist.
    let latest = &*catalog.by_id(message.template)?.latest;
    let has_same_fields =
        latest.fields.iter().map(|it| &it.name).eq(definition.fields.iter().map(|it| &it.name));
    Some(Notice {
        id: id.to_string(),
        app: app.name.clone(),
        user: user.to_owned(),
        template: template.to_owned(),
        version: message.version,
        item: message.item.clone(),
        title: shown.title,
        text: shown.text,
        data: shown.fields.into_iter().map(|it| (it.name, it.value)).collect(),
        page: message.page.clone(),
        sent_ms: position,
        email: contact.0.clone(),
        openid: contact.1.clone(),
        wechat_id: if has_same_fields { latest } else { definition }.wechat_id.clone(),
        unsubscribe_token: tokens::sign(app, user, Grant::Unsubscribe(message.template)),
    })
}
