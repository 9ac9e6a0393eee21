//! Shows the messages that a reader has not settled, without taking them.

use broker::access::{Action, QuotaKind, Resource};
use futures_util::{StreamExt, stream};
use gateway::{Agent, Kind, Result};
use serde::{Deserialize, Serialize};

use crate::inspector::Inspector;
use crate::limits::{AT_ONCE, PEEKED_MAX, SEARCH_TIME};
use crate::nodes::{Listing, NodeReply, NodeRequest, ask_all};
use crate::protocol::{Pending, Unsettled};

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

/// Lists the oldest messages that a reader has not settled. The caller needs the permission to read their topics.
#[env::boxed]
pub async fn list(agent: &Agent, query: ViewQuery) -> Result<Listing<Unsettled>> {
    let count = query.limit.unwrap_or(PEEKED_MAX).clamp(1, PEEKED_MAX);
    let answers = ask_all(agent, &NodeRequest::Pending(query.reader.clone())).await;
    let all = answers.replies.into_iter().flat_map(|(_, reply)| match reply {
        NodeReply::Pending(of_node) => of_node,
        _ => Vec::new(),
    });
    let shown = Vec::from_iter(all.filter(|Pending { reader, .. }| {
        query.kind.as_ref().is_none_or(|it| *it == reader.backlog.kind)
            && (query.topic.is_none() || query.topic == reader.backlog.topic)
            && reader.need.is_met(agent, &reader.backlog.reader, reader.backlog.topic.as_deref())
    }));
    Kind::NotFound.unless(
        !shown.is_empty(),
        format_args!("No reader '{}' has a backlog in a topic.", query.reader),
    )?;
    for topic in shown.iter().filter_map(|it| it.reader.backlog.topic.as_deref()) {
        agent.require(Action::Read, Resource::topic(topic))?;
    }

    let here = agent.gateway().part::<Inspector>();
    let mut found = Vec::new();
    let mut total = 0;
    let router = &here.remote.router;
    let here = &here;
    let until = router.now() + agent.throttle(QuotaKind::Fetch, SEARCH_TIME).await?;
    let scanning = shown
        .into_iter()
        .map(|it| async move { here.scan(it, count, until.checked_sub(router.now())?).await });

    let mut scanning = stream::iter(Vec::from_iter(scanning)).buffer_unordered(AT_ONCE);
    while let Some(scanned) = scanning.next().await {
        let scanned = scanned.ok_or_else(|| gateway::unavailable("A leader does not answer."))?;
        agent.charge(
            QuotaKind::Fetch,
            scanned.first.iter().flat_map(|it| &it.value).map(String::len).sum(),
        );
        total += usize::try_from(scanned.waiting + scanned.held).unwrap_or(0);
        found.extend(scanned.first);
        found.sort_by_key(|it| (it.time, it.partition, it.offset));
        found.truncate(count);
    }
    Ok(Listing { total, ..Listing::of(agent, found, 0..count, answers.missing) })
}
