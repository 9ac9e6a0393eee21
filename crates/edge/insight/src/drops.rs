//! The messages that the nodes have recently dropped, and the requests that they have rejected. The
//! entries name users and addresses, so they need the permission to describe the cluster.

use std::cmp::Reverse;

use broker::access::{Action, Resource};
use gateway::{Agent, Result};
use serde::{Deserialize, Serialize};

pub use crate::nodes::Dropped;
use crate::nodes::{Listing, NodeRequest, NodeResponse, call_all_nodes, page_range};

/// Which of them to list.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ViewQuery {
    /// A part of the protocol, the reason, the topic, the user, the client or the detail.
    pub q: String,
    /// The number of rows to skip.
    pub offset: usize,
    /// The maximum number of rows.
    pub limit: Option<usize>,
}

/// Lists the messages that any node has recently dropped and the requests that it has rejected, the
/// newest first. Only entries that contain the query's text are included.
#[env::boxed]
pub async fn list(agent: &Agent, query: ViewQuery) -> Result<Listing<Dropped>> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    let rows = page_range(query.offset, query.limit)?;
    let search_text = query.q.to_lowercase();
    let (mut events, missing_nodes) = collect_visible_drops(agent).await;
    if !agent.is_allowed(Action::Alter, Resource::CLUSTER) {
        // These details name exchanges, keys, groups or MQTT topics, which an ACL may hide.
        for event in &mut events {
            if event.topic.is_none() && event.reason != "limit" {
                event.detail.clear();
            }
        }
    }

    events.retain(|event| {
        let optional_fields = [&event.protocol, &event.topic, &event.user, &event.client]
            .into_iter()
            .flatten();
        optional_fields
            .chain([&event.reason, &event.detail])
            .any(|field| field.to_lowercase().contains(&search_text))
    });
    events.sort_by_key(|event| Reverse(event.time));
    Ok(Listing::paginate(agent, events, rows, missing_nodes))
}

/// Asks all nodes which messages they have recently dropped and which requests they have rejected.
/// Leaves out topics that the caller may not describe. Also returns the nodes that did not respond.
pub(crate) async fn collect_visible_drops(agent: &Agent) -> (Vec<Dropped>, Vec<i32>) {
    let responses = call_all_nodes(agent, &NodeRequest::Drops).await;
    let events = responses
        .by_node
        .into_iter()
        .flat_map(|(_, reply)| match reply {
            NodeResponse::Drops(node_events) => node_events,
            _ => Vec::new(),
        });
    let is_visible = |event: &Dropped| {
        event
            .topic
            .as_ref()
            .is_none_or(|topic| agent.is_allowed(Action::Describe, Resource::topic(topic)))
    };
    (events.filter(is_visible).collect(), responses.missing_nodes)
}
