//! The backlogs and the health findings as metrics. A node reports the readers whose state it
//! holds, so a sum over all nodes counts each message once.

use std::collections::BTreeMap;

use gateway::{Agent, Result};
use monitor::metrics::{Metric, Samples, Scrape, ScrapeView, gauge};

use crate::backlog::merge_partial_backlogs;
use crate::health::{self, Finding, Severity};
use crate::inspector::Inspector;
use crate::protocol::Backlog;

/// The data for this crate's metrics, as far as the caller may see it.
struct InsightMetrics {
    backlogs: Vec<Backlog>,
    findings: Vec<Finding>,
    now_ms: i64,
}

/// The rows for the table of metrics.
#[rustfmt::skip]
pub static METRICS: &[Metric] = &[
    gauge("walser_problems", "The problems and warnings that 'walser cluster status' shows, without those that only another node knows.", sample_problems)
        .alert(["WalserClusterProblem", "warning", "$ > 0", "10m"],
            "The cluster has a problem. Run 'walser cluster status' to see the problem and its fix."),
    gauge("walser_backlog_waiting", "Messages that wait for a consumer of a reader.", |scrape, out| sample_backlogs(scrape, out, |backlog, _| backlog.waiting))
        .panel("Waiting messages", "kind, reader"),
    gauge("walser_backlog_in_flight", "Messages that its consumers have not settled.", |scrape, out| sample_backlogs(scrape, out, |backlog, _| backlog.in_flight))
        .panel("Unacknowledged messages", "kind, reader"),
    gauge("walser_backlog_consumers", "Its consumers.", |scrape, out| sample_backlogs(scrape, out, |backlog, _| backlog.consumers?.try_into().ok()))
        .panel("Consumers", "kind, reader")
        .alert(["WalserQueueHasNoConsumer", "warning", r#"${kind="queue"} == 0 and deriv(walser_backlog_waiting[10m]) > 0 and deriv(walser_backlog_oldest_age_seconds[10m]) > 0.5"#, "15m"],
            "A queue is growing and has no consumer. Run 'walser backlog' to see the queue."),
    gauge("walser_backlog_oldest_age_seconds", "The age of its oldest unsettled message.",
        |scrape, out| sample_backlogs(scrape, out, |backlog, now_ms| Some(backlog.oldest.map_or(0, |oldest_ms| now_ms.saturating_sub(oldest_ms) / 1000))))
        .panel("Age of the oldest message, seconds", "kind, reader")
        .alert(["WalserMessagesWaitLong", "warning", "$ > 3600 and walser_backlog_consumers > 0", "15m"],
            "A message has waited for an hour, although consumers are connected. Run 'walser message trace' to see which one holds it."),
];

/// Collects the node's metrics, and adds its backlogs and health findings.
#[env::boxed]
pub async fn scrape(agent: &Agent, view: ScrapeView) -> Result<Scrape> {
    let mut scrape = agent.scrape_metrics(view).await?;
    // The later views imitate Strimzi and kafka_exporter, which have no such metrics.
    if view <= ScrapeView::Partitions {
        let inspector = agent.gateway().extension::<Inspector>();
        let (readers, findings) = tokio::join!(
            inspector.backlogs_for_metrics(),
            health::local_findings(agent, &scrape.survey)
        );
        let visible_readers = readers.iter().filter(|reader| reader.is_visible_to(agent));
        let backlogs = merge_partial_backlogs(visible_readers.cloned().collect())
            .into_iter()
            .map(|reader| reader.backlog);
        let now_ms = inspector.internal_client.now_ms();
        scrape.collected = Some(Box::new(InsightMetrics {
            backlogs: backlogs.collect(),
            findings,
            now_ms,
        }));
    }
    Ok(scrape)
}

fn insight_metrics(scrape: &Scrape) -> Option<&InsightMetrics> {
    scrape.collected.as_ref()?.downcast_ref()
}

/// Adds one sample for each kind of health finding, with the number of its warnings and critical
/// findings.
fn sample_problems(scrape: &Scrape, out: &mut Samples<'_>) {
    let findings = insight_metrics(scrape)
        .into_iter()
        .flat_map(|metrics| &metrics.findings);
    let mut counts = BTreeMap::<_, u64>::new();
    for finding in findings.filter(|finding| finding.severity != Severity::Info) {
        *counts.entry(&*finding.id).or_default() += 1;
    }
    for (id, count) in counts {
        out.add(&[("id", id)], count);
    }
}

/// Adds one sample for each backlog in `scrape`. `value_of` gets the backlog and the current time
/// in milliseconds, and returns `None` to skip it.
fn sample_backlogs(
    scrape: &Scrape,
    out: &mut Samples<'_>,
    value_of: fn(&Backlog, i64) -> Option<i64>,
) {
    let Some(InsightMetrics {
        backlogs, now_ms, ..
    }) = insight_metrics(scrape)
    else {
        return;
    };
    for backlog in backlogs {
        let Some(value) = value_of(backlog, *now_ms) else {
            continue;
        };
        let topic = backlog.topic.as_deref().unwrap_or_default();
        out.add(
            &[
                ("kind", &backlog.kind),
                ("reader", &backlog.reader),
                ("topic", topic),
            ],
            value,
        );
    }
}
