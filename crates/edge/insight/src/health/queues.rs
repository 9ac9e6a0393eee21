//! Finds the AMQP queues in which messages wait while no consumer is connected.

use broker::topology::Queue;
use gateway::Agent;
use monitor::Survey;

use crate::backlog::joined;
use crate::limits::SCRAPE_WAIT;
use crate::nodes::{NodeReply, NodeRequest, ask_all_within};
use crate::protocol::{Backlog, Reader};

/// The queues without consumers that the caller may describe.
pub(super) struct IdleQueues {
    /// A sentence for each, the longest queue first.
    pub summaries: Vec<String>,
    /// Whether every node has counted its queues in time.
    pub is_complete: bool,
}

/// Finds the queues that have waiting messages and no consumers.
pub(super) async fn idle(agent: &Agent) -> IdleQueues {
    let image = agent.gateway().image();
    if image.topology().queues().next().is_none() {
        return IdleQueues { summaries: Vec::new(), is_complete: true };
    }

    let survey = agent.gateway().surveyor().survey().await;
    let answers = ask_all_within(agent, &NodeRequest::Readers, SCRAPE_WAIT).await;
    let mut parts = Vec::new();
    for (_, reply) in answers.replies {
        if let NodeReply::Readers(readers) = reply {
            parts.extend(readers.into_iter().filter(|it| it.backlog.kind == "queue"));
        }
    }

    let is_idle = |Reader { backlog, need, .. }: &Reader| {
        let topic = backlog.topic.as_deref();
        let queue = topic.and_then(|name| image.topology().queue_of(image.topic(name)?.id));
        backlog.consumers == Some(0)
            && backlog.waiting > Some(0)
            && queue.is_some_and(|it| expects_consumers(it, &survey))
            && need.is_met(agent, &backlog.reader, topic)
    };
    let mut backlogs =
        Vec::from_iter(joined(parts).into_iter().filter(is_idle).map(|it| it.backlog));
    backlogs.sort_by_key(|it| std::cmp::Reverse(it.waiting));

    IdleQueues {
        summaries: backlogs.iter().map(summary).collect(),
        is_complete: answers.missing.is_empty(),
    }
}

/// Whether it is a problem if this queue has no consumers. Dead letters have a finding of their own, and a queue that delays messages by
/// their TTL needs no consumer.
fn expects_consumers(queue: &Queue, survey: &Survey) -> bool {
    let holds_letters = survey.topic(queue.topic).open_letters.is_some_and(|count| count > 0);
    let delays = queue.rules.message_ttl_ms.is_some() && queue.rules.dead_letter_exchange.is_some();
    !holds_letters && !delays
}

fn summary(backlog: &Backlog) -> String {
    let waiting = backlog.waiting.unwrap_or(0);
    format!("The queue '{}' has a backlog of {waiting} and no consumers.", backlog.reader)
}
