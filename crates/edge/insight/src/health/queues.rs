//! Finds the AMQP queues in which messages wait while no consumer is connected.

use broker::topology::Queue;
use gateway::Agent;
use monitor::Survey;

use crate::backlog::merge_partial_backlogs;
use crate::limits::SCRAPE_WAIT;
use crate::nodes::{NodeRequest, NodeResponse, call_all_nodes_with_timeout};
use crate::protocol::{Backlog, ReaderBacklog};

/// The queues without consumers that the caller may describe.
pub(super) struct IdleQueues {
    /// A sentence for each, the longest queue first.
    pub summaries: Vec<String>,
    /// Whether every node has counted its queues in time.
    pub is_complete: bool,
}

/// Finds the AMQP queues that have waiting messages and no consumers, as far as the caller may
/// describe them.
pub(super) async fn find_idle_queues(agent: &Agent) -> IdleQueues {
    let image = agent.gateway().image();
    if image.topology().queues().next().is_none() {
        // Without any queue, the nodes need not count their backlogs.
        return IdleQueues {
            summaries: Vec::new(),
            is_complete: true,
        };
    }

    let cluster_stats = agent.gateway().stats_collector().cluster_stats().await;
    let responses = call_all_nodes_with_timeout(agent, &NodeRequest::Backlogs, SCRAPE_WAIT).await;
    let mut partial_backlogs = Vec::new();
    for (_, reply) in responses.by_node {
        if let NodeResponse::Backlogs(readers) = reply {
            partial_backlogs.extend(
                readers
                    .into_iter()
                    .filter(|reader| reader.backlog.kind == "queue"),
            );
        }
    }

    let is_idle = |reader: &ReaderBacklog| {
        let backlog = &reader.backlog;
        let topic = backlog.topic.as_deref();
        let queue = topic.and_then(|name| image.topology().queue_of(image.topic(name)?.id));
        backlog.consumers == Some(0)
            && backlog.waiting > Some(0)
            && queue.is_some_and(|queue| expects_consumers(queue, &cluster_stats))
            && reader.is_visible_to(agent)
    };
    let mut backlogs = Vec::from_iter(
        merge_partial_backlogs(partial_backlogs)
            .into_iter()
            .filter(is_idle)
            .map(|reader| reader.backlog),
    );
    backlogs.sort_by_key(|backlog| std::cmp::Reverse(backlog.waiting));

    IdleQueues {
        summaries: backlogs.iter().map(describe_idle_queue).collect(),
        is_complete: responses.missing_nodes.is_empty(),
    }
}

/// Whether it is a problem if this queue has no consumers. Dead letters have a finding of their
/// own, and a queue that delays messages by their TTL needs no consumer.
fn expects_consumers(queue: &Queue, cluster_stats: &Survey) -> bool {
    let has_dead_letters = cluster_stats
        .topic(queue.topic)
        .open_dead_letters
        .is_some_and(|count| count > 0);
    let is_delay_queue =
        queue.arguments.message_ttl_ms.is_some() && queue.arguments.dead_letter_exchange.is_some();
    !has_dead_letters && !is_delay_queue
}

fn describe_idle_queue(backlog: &Backlog) -> String {
    let waiting = backlog.waiting.unwrap_or(0);
    format!(
        "The queue '{}' has a backlog of {waiting} and no consumers.",
        backlog.reader
    )
}
