//! The last drops and refusals of all nodes. They name users and addresses, so they need the right to describe the cluster.

use std::cmp::Reverse;

use broker::access::{Action, Resource};
use gateway::{Agent, Result};
use serde::{Deserialize, Serialize};

pub use crate::nodes::Dropped;
use crate::nodes::{Listing, NodeReply, NodeRequest, ask_all, page};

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

/// Lists the recent drops and refusals that match the query, the newest first.
#[env::boxed]
pub async fn list(agent: &Agent, query: ViewQuery) -> Result<Listing<Dropped>> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    let page = page(query.offset, query.limit)?;
    let text = query.q.to_lowercase();
    let (mut all, missing) = of_visible_topics(agent).await;
    if !agent.may(Action::Alter, Resource::CLUSTER) {
        // These details name exchanges, keys, groups or MQTT topics, which an ACL may hide.
        let named = all.iter_mut().filter(|it| it.topic.is_none() && it.reason != "limit");
        named.for_each(|it| it.detail.clear());
    }

    all.retain(|it| {
        let texts = [&it.protocol, &it.topic, &it.user, &it.client].into_iter().flatten();
        texts.chain([&it.reason, &it.detail]).any(|it| it.to_lowercase().contains(&text))
    });
    all.sort_by_key(|it| Reverse(it.time));
    Ok(Listing::of(agent, all, page, missing))
}

/// Collects the recent drops of all nodes, except in topics that the caller may not describe. Also returns the nodes that did not answer.
pub(crate) async fn of_visible_topics(agent: &Agent) -> (Vec<Dropped>, Vec<i32>) {
    let answers = ask_all(agent, &NodeRequest::Drops).await;
    let all = answers.replies.into_iter().flat_map(|(_, reply)| match reply {
        NodeReply::Drops(of_node) => of_node,
        _ => Vec::new(),
    });
    let is_shown = |it: &Dropped| {
        it.topic.as_ref().is_none_or(|it| agent.may(Action::Describe, Resource::topic(it)))
    };
    (all.filter(is_shown).collect(), answers.missing)
}
