//! Shows the messages that a reader has not settled, without taking them.

use broker::access::{Action, QuotaKind, Resource};
use futures_util::{StreamExt, stream};
use gateway::{Agent, Kind, Result};
use serde::{Deserialize, Serialize};

use crate::inspector::Inspector;
use crate::limits::{AT_ONCE, PEEKED_MAX, SEARCH_TIME};
use crate::nodes::{Listing, NodeRequest, NodeResponse, call_all_nodes};
use crate::protocol::{ReaderProgress, Unsettled};

/// Whose messages to show.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ViewQuery {
    /// The `reader` value from the list of backlogs: the name of a group, queue or session.
    pub reader: String,
    /// The kind of backlog, if several backlogs have the same name.
    pub kind: Option<String>,
    /// Only messages in this topic.
    pub topic: Option<String>,
    /// The maximum number of messages, up to 100.
    pub limit: Option<usize>,
}

/// Lists the oldest messages that a reader (a group, queue or session) has not settled, without
/// consuming them. The caller needs the permission to read their topics, and is charged to its
/// fetch quota.
#[env::boxed]
pub async fn list(agent: &Agent, query: ViewQuery) -> Result<Listing<Unsettled>> {
    let limit = query.limit.unwrap_or(PEEKED_MAX).clamp(1, PEEKED_MAX);
    let responses = call_all_nodes(agent, &NodeRequest::ReaderProgress(query.reader.clone())).await;
    let all_progress = responses
        .by_node
        .into_iter()
        .flat_map(|(_, reply)| match reply {
            NodeResponse::ReaderProgress(node_progress) => node_progress,
            _ => Vec::new(),
        });
    let matching = Vec::from_iter(all_progress.filter(|ReaderProgress { reader, .. }| {
        query
            .kind
            .as_ref()
            .is_none_or(|kind| *kind == reader.backlog.kind)
            && (query.topic.is_none() || query.topic == reader.backlog.topic)
            && reader.is_visible_to(agent)
    }));
    Kind::NotFound.ensure(
        !matching.is_empty(),
        format_args!("No reader '{}' has a backlog in a topic.", query.reader),
    )?;
    for topic in matching
        .iter()
        .filter_map(|progress| progress.reader.backlog.topic.as_deref())
    {
        agent.require(Action::Read, Resource::topic(topic))?;
    }

    let inspector = agent.gateway().extension::<Inspector>();
    let mut messages = Vec::new();
    let mut total = 0;
    let router = &inspector.internal_client.router;
    let inspector = &inspector;
    let deadline = router.now() + agent.wait_for_quota(QuotaKind::Fetch, SEARCH_TIME).await?;
    let scans = matching.into_iter().map(|progress| async move {
        inspector
            .scan_backlog(progress, limit, deadline.checked_sub(router.now())?)
            .await
    });

    let mut scans = stream::iter(Vec::from_iter(scans)).buffer_unordered(AT_ONCE);
    while let Some(scan) = scans.next().await {
        let scan = scan.ok_or_else(|| gateway::unavailable("A leader does not answer."))?;
        agent.charge_quota(
            QuotaKind::Fetch,
            scan.messages
                .iter()
                .flat_map(|message| &message.value)
                .map(String::len)
                .sum(),
        );
        total += usize::try_from(scan.waiting + scan.in_flight).unwrap_or(0);
        messages.extend(scan.messages);
        messages.sort_by_key(|message| (message.time, message.partition, message.offset));
        messages.truncate(limit);
    }
    Ok(Listing {
        total,
        ..Listing::paginate(agent, messages, 0..limit, responses.missing_nodes)
    })
}
