//! What nodes ask of each other for the views. It travels by position, so new variants go to the end.

use std::net::SocketAddr;
use std::time::Duration;

use broker::NodeId;
use futures_util::future::join_all;
use gateway::link::{self, Effect};
use gateway::{Agent, Kind, PartitionId, Result};
use serde::{Deserialize, Serialize};

use crate::health::report::NodeReport;
use crate::limits::{NODE_WAIT, ROWS_MAX};
use crate::protocol::{DeliveryStatus, MessageLocation, Pending, Reader, ScanResult};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum NodeRequest {
    Connections(ConnectionFilter),
    Close(u64),
    Readers,
    Standings(MessageLocation),
    Drops,
    /// Asks a leader what follows each offset in its partition.
    Heads(Vec<(PartitionId, i64)>),
    /// Asks a leader for the state of an offset in the queue with this name.
    InQueue(String, PartitionId, i64),
    /// Asks for the progress of the readers with this name.
    Pending(String),
    /// Asks a leader to read a backlog, and to return up to this many messages.
    Scan(Box<Pending>, usize),
    Delayed,
    /// Asks for the readers that end when this principal's user is deleted.
    ReadersOf(String),
    Health,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum NodeReply {
    /// Some connections, and the number of all that match.
    Connections(Vec<ConnectionReport>, usize),
    /// A description of the closed connection, for the audit log. `None` if there was no such connection.
    Closed(Option<String>),
    Readers(Vec<Reader>),
    Standings(Vec<DeliveryStatus>),
    Drops(Vec<Dropped>),
    Heads(Vec<Option<Head>>),
    Pending(Vec<Pending>),
    Scanned(ScanResult),
    /// A topic and a count for each partition.
    Delayed(Vec<(String, i64)>),
    Health(Box<NodeReport>),
}

impl link::Request for NodeRequest {
    const NAME: &'static str = "insight";
    type Response = gateway::Result<NodeReply>;

    fn effect(&self) -> Effect {
        if matches!(self, NodeRequest::Close(_)) { Effect::IdempotentWrite } else { Effect::Read }
    }

    fn class(&self) -> link::TrafficClass {
        link::TrafficClass::Background
    }
}

/// Selects the first `count` connections of a node that match.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ConnectionFilter {
    pub protocol: Option<String>,
    pub principal: Option<String>,
    pub text: String,
    pub is_by_rate: bool,
    pub count: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ConnectionReport {
    pub number: u64,
    pub protocol: String,
    pub peer: SocketAddr,
    pub since_ms: i64,
    pub principal: Option<String>,
    pub client: Option<String>,
    pub host: Option<String>,
    pub traffic: [u64; 2],
    pub rates: [u64; 2],
    /// Each name, with whether it is a topic.
    pub reads: Vec<(String, bool)>,
    pub writes: Vec<(String, bool)>,
}

/// What a partition has from an offset on.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Head {
    pub offsets: i64,
    /// The timestamp of the first message.
    pub timestamp: Option<i64>,
    /// Whether some of those offsets may have no message.
    pub has_gaps: bool,
    /// Whether that message has waited long for the end of a transaction.
    pub is_held_up: bool,
}

/// Messages that a node has dropped, or requests that it has refused.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct Dropped {
    /// When the last drop or refusal happened.
    pub time: i64,
    /// The node.
    pub node: i32,
    /// The protocol. Null if the node acted without a client request.
    pub protocol: Option<String>,
    /// Such as `unroutable`, `expired`, `denied` or `limit`.
    pub reason: String,
    /// The number of messages or requests.
    pub count: u64,
    /// The topic, if there is one.
    pub topic: Option<String>,
    /// The partition, if the messages were stored.
    pub partition: Option<i32>,
    /// The first and last offset of the messages.
    pub offsets: Option<[i64; 2]>,
    /// The user of the connection.
    pub user: Option<String>,
    /// Its client id.
    pub client: Option<String>,
    /// Its address.
    pub address: Option<String>,
    /// Human-readable details.
    pub detail: String,
}

/// One page of a view.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema), schemars(rename = "{T}Listing"))]
pub struct Listing<T> {
    /// The rows.
    pub items: Vec<T>,
    /// The number of rows on all pages.
    pub total: usize,
    /// When the view was made.
    pub as_of: i64,
    /// Nodes that are down or did not answer, so that the view is incomplete.
    pub missing_nodes: Vec<i32>,
}

/// The answers of all nodes.
pub(crate) struct Answers {
    pub replies: Vec<(NodeId, NodeReply)>,
    pub missing: Vec<i32>,
}

impl<T> Listing<T> {
    /// Cuts the rows of `page` out of `all`, and stamps the listing with the current time.
    pub(crate) fn of(
        agent: &Agent,
        all: Vec<T>,
        page: std::ops::Range<usize>,
        missing_nodes: Vec<i32>,
    ) -> Listing<T> {
        let total = all.len();
        let as_of = agent.gateway().env().clock.wall_ms();
        let items = all.into_iter().skip(page.start).take(page.len()).collect();
        Listing { items, total, as_of, missing_nodes }
    }
}

/// The range of row numbers for a page. Fails if it is empty or ends after `ROWS_MAX`.
pub(crate) fn page(offset: usize, limit: Option<usize>) -> Result<std::ops::Range<usize>> {
    let end = offset.saturating_add(limit.unwrap_or(100));
    Kind::Invalid.unless(
        offset < end && end <= ROWS_MAX,
        format_args!("The limit is at least 1, and a list ends after {ROWS_MAX} rows. Narrow it with a filter."),
    )?;
    Ok(offset..end)
}

pub(crate) async fn ask_all(agent: &Agent, ask: &NodeRequest) -> Answers {
    ask_all_within(agent, ask, NODE_WAIT).await
}

/// Sends a request to all nodes at once. Nodes that are fenced, fail or do not answer within `time` are listed as missing.
pub(crate) async fn ask_all_within(agent: &Agent, ask: &NodeRequest, time: Duration) -> Answers {
    let gateway = agent.gateway();
    let image = agent.gateway().image();
    let asking = image.brokers().map(|node| async move {
        let is_up = !node.fenced || node.id == gateway.node();
        let asking = async {
            if !is_up {
                return None;
            }
            gateway.remote().router.at_node(node.id, ask, time).await.ok()
        };
        (node.id, asking.await)
    });

    let mut answers = Answers { replies: Vec::new(), missing: Vec::new() };
    for (node, reply) in join_all(Vec::from_iter(asking)).await {
        match reply {
            Some(reply) => answers.replies.push((node, reply)),
            None => answers.missing.push(node.0),
        }
    }
    answers
}

/// The name in a principal.
pub(crate) fn user_of(principal: &str) -> String {
    principal.strip_prefix("User:").unwrap_or(principal).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_rows_and_ends_within_the_limit() {
        assert_eq!(page(20, None).ok(), Some(20..120));
        assert_eq!(page(ROWS_MAX - 1, Some(1)).ok(), Some(ROWS_MAX - 1..ROWS_MAX));

        for (offset, limit) in [(0, 0), (ROWS_MAX, 1), (1, usize::MAX), (usize::MAX, 1)] {
            assert!(page(offset, Some(limit)).is_err(), "{limit} rows from {offset}");
        }
    }
}
