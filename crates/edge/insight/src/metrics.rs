//! The backlogs and the health findings as metrics. A node reports the readers whose state it holds, so a sum over all nodes counts each message once.

use std::collections::BTreeMap;

use gateway::{Agent, Result};
use monitor::metrics::{Metric, Samples, Scrape, View, gauge};

use crate::backlog::joined;
use crate::health::{self, Finding, Severity};
use crate::inspector::Inspector;
use crate::protocol::Backlog;

/// What the rows of this crate show, as far as the caller may see it.
struct Collected {
    backlogs: Vec<Backlog>,
    findings: Vec<Finding>,
    now_ms: i64,
}

/// The rows for the table of metrics.
#[rustfmt::skip]
pub static METRICS: &[Metric] = &[
    gauge("walser_problems", "The problems and warnings that 'walser cluster status' shows, without those that only another node knows.", problems)
        .alert(["WalserClusterProblem", "warning", "$ > 0", "10m"],
            "The cluster has a problem. Run 'walser cluster status' to see the problem and its fix."),
    gauge("walser_backlog_waiting", "Messages that wait for a consumer of a reader.", |it, out| each(it, out, |backlog, _| backlog.waiting))
        .panel("Waiting messages", "kind, reader"),
    gauge("walser_backlog_in_flight", "Messages that its consumers have not settled.", |it, out| each(it, out, |backlog, _| backlog.in_flight))
        .panel("Unacknowledged messages", "kind, reader"),
    gauge("walser_backlog_consumers", "Its consumers.", |it, out| each(it, out, |backlog, _| backlog.consumers?.try_into().ok()))
        .panel("Consumers", "kind, reader")
        .alert(["WalserQueueHasNoConsumer", "warning", r#"${kind="queue"} == 0 and deriv(walser_backlog_waiting[10m]) > 0 and deriv(walser_backlog_oldest_age_seconds[10m]) > 0.5"#, "15m"],
            "A queue is growing and has no consumer. Run 'walser backlog' to see the queue."),
    gauge("walser_backlog_oldest_age_seconds", "The age of its oldest unsettled message.",
        |it, out| each(it, out, |backlog, now_ms| Some(backlog.oldest.map_or(0, |it| now_ms.saturating_sub(it) / 1000))))
        .panel("Age of the oldest message, seconds", "kind, reader")
        .alert(["WalserMessagesWaitLong", "warning", "$ > 3600 and walser_backlog_consumers > 0", "15m"],
            "A message has waited for an hour, although consumers are connected. Run 'walser message trace' to see which one holds it."),
];

/// [`Agent::scrape`] with the backlogs and the findings.
#[env::boxed]
pub async fn scrape(agent: &Agent, view: View) -> Result<Scrape> {
    let mut scrape = agent.scrape(view).await?;
    if view <= View::Partitions {
        let here = agent.gateway().part::<Inspector>();
        let (readers, findings) =
            tokio::join!(here.scraped(), health::of_this_node(agent, &scrape.survey));
        let shown = readers
            .iter()
            .filter(|it| it.need.is_met(agent, &it.backlog.reader, it.backlog.topic.as_deref()));
        let backlogs = joined(shown.cloned().collect()).into_iter().map(|it| it.backlog);
        let now_ms = here.remote.now_ms();
        scrape.collected =
            Some(Box::new(Collected { backlogs: backlogs.collect(), findings, now_ms }));
    }
    Ok(scrape)
}

fn collected(scrape: &Scrape) -> Option<&Collected> {
    scrape.collected.as_ref()?.downcast_ref()
}

fn problems(scrape: &Scrape, out: &mut Samples<'_>) {
    let findings = collected(scrape).into_iter().flat_map(|all| &all.findings);
    let mut counts = BTreeMap::<_, u64>::new();
    for finding in findings.filter(|finding| finding.severity != Severity::Info) {
        *counts.entry(&*finding.id).or_default() += 1;
    }
    for (id, count) in counts {
        out.add(&[("id", id)], count);
    }
}

/// Adds one sample for each backlog in `scrape`. `value` gets the backlog and the current time in milliseconds.
fn each(scrape: &Scrape, out: &mut Samples<'_>, value: fn(&Backlog, i64) -> Option<i64>) {
    let Some(Collected { backlogs: all, now_ms, .. }) = collected(scrape) else { return };
    for (backlog, value) in all.iter().filter_map(|it| Some((it, value(it, *now_ms)?))) {
        let topic = backlog.topic.as_deref().unwrap_or_default();
        out.add(&[("kind", &backlog.kind), ("reader", &backlog.reader), ("topic", topic)], value);
    }
}
