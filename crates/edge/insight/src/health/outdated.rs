//! The findings about Kafka clients whose requests are too old to be served. They come from the nodes' last refusals.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use broker::refusals::OUTDATED;
use gateway::Agent;

use crate::limits::{OUTDATED_SHOWN_MS, SCRAPE_WAIT};
use crate::nodes::{Dropped, NodeReply, NodeRequest, ask_all_within};

/// Summarizes the recent refusals of outdated clients: once for each client and request, however many nodes have refused it.
pub(super) async fn summaries(agent: &Agent) -> BTreeSet<String> {
    let since_ms = agent.gateway().env().clock.wall_ms() - OUTDATED_SHOWN_MS;

    let mut summaries = BTreeSet::new();
    for (_, reply) in ask_all_within(agent, &NodeRequest::Drops, SCRAPE_WAIT).await.replies {
        let NodeReply::Drops(drops) = reply else { continue };
        let recent = drops.iter().filter(|it| it.reason == OUTDATED && it.time >= since_ms);
        summaries.extend(recent.map(summary));
    }
    summaries
}

fn summary(refusal: &Dropped) -> String {
    // Clients choose their id, and people read it in a terminal.
    let client = refusal.client.as_deref().unwrap_or_default().escape_debug();
    // Each attempt comes from another port.
    let address = refusal.address.as_deref().and_then(|it| it.parse::<SocketAddr>().ok());
    let place = address.map(|it| format!(" at {}", it.ip())).unwrap_or_default();
    format!("The Kafka client '{client}'{place} is too old: {}.", refusal.detail)
}
