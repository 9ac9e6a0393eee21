//! The requests between nodes for the views. They are encoded by position, so new variants go to
//! the end.

use std::net::SocketAddr;
use std::time::Duration;

use broker::NodeId;
use futures_util::future::join_all;
use gateway::link::{self, Effect};
use gateway::{Agent, Kind, PartitionId, Result};
use serde::{Deserialize, Serialize};

use crate::health::report::NodeReport;
use crate::limits::{NODE_WAIT, ROWS_MAX};
use crate::protocol::{DeliveryStatus, MessageLocation, ReaderBacklog, ReaderProgress, ScanResult};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum NodeRequest {
    Connections(ConnectionFilter),
    CloseConnection(u64),
    Backlogs,
    DeliveryStatuses(MessageLocation),
    Drops,
    /// Asks a leader how many messages follow each offset in its partition.
    Lags(Vec<(PartitionId, i64)>),
    /// Asks a leader for the state of an offset in the queue with this name.
    StatusInQueue(String, PartitionId, i64),
    /// Asks for the progress of the readers with this name.
    ReaderProgress(String),
    /// Asks a leader to read a backlog, and to return up to this many messages.
    ScanBacklog(Box<ReaderProgress>, usize),
    DelayedCounts,
    /// Asks for the readers that end when this principal's user is deleted.
    BacklogsOfUser(String),
    Health,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum NodeResponse {
    /// Some connections, and the number of all that match.
    Connections(Vec<ConnectionReport>, usize),
    /// A description of the closed connection, for the audit log. `None` if there was no such
    /// connection.
    Closed(Option<String>),
    Backlogs(Vec<ReaderBacklog>),
    DeliveryStatuses(Vec<DeliveryStatus>),
    Drops(Vec<Dropped>),
    Lags(Vec<Option<PartitionLag>>),
    ReaderProgress(Vec<ReaderProgress>),
    Scanned(ScanResult),
    /// A topic and a count for each partition.
    DelayedCounts(Vec<(String, i64)>),
    Health(Box<NodeReport>),
}

impl link::Request for NodeRequest {
    const NAME: &'static str = "insight";
    type Response = gateway::Result<NodeResponse>;

    fn effect(&self) -> Effect {
        if matches!(self, NodeRequest::CloseConnection(_)) {
            Effect::IdempotentWrite
        } else {
            Effect::Read
        }
    }

    fn class(&self) -> link::TrafficClass {
        link::TrafficClass::Background
    }
}

/// Selects the first `limit` connections of a node that match.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ConnectionFilter {
    pub protocol: Option<String>,
    pub principal: Option<String>,
    pub search_text: String,
    pub sorts_by_rate: bool,
    pub limit: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ConnectionReport {
    pub connection_id: u64,
    pub protocol: String,
    pub peer: SocketAddr,
    pub since_ms: i64,
    pub principal: Option<String>,
    pub client_id: Option<String>,
    pub vhost: Option<String>,
    /// The bytes received and sent.
    pub traffic: [u64; 2],
    /// The same per second.
    pub rates: [u64; 2],
    /// Each name, with whether it is a topic.
    pub reads: Vec<(String, bool)>,
    pub writes: Vec<(String, bool)>,
}

/// The messages of a partition from an offset on.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PartitionLag {
    pub message_count: i64,
    /// The timestamp of the first message.
    pub first_timestamp: Option<i64>,
    /// Whether the count includes offsets that may have no message.
    pub is_estimate: bool,
    /// Whether the first message has waited long for the end of a transaction.
    pub is_behind_transaction: bool,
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
#[cfg_attr(
    feature = "http",
    derive(schemars::JsonSchema),
    schemars(rename = "{T}Listing")
)]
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

/// The responses of all nodes.
pub(crate) struct NodeResponses {
    pub by_node: Vec<(NodeId, NodeResponse)>,
    pub missing_nodes: Vec<i32>,
}

impl<T> Listing<T> {
    /// Builds one page of a listing: takes the rows in the range `page` from `rows`, and adds the
    /// current time.
    pub(crate) fn paginate(
        agent: &Agent,
        rows: Vec<T>,
        page: std::ops::Range<usize>,
        missing_nodes: Vec<i32>,
    ) -> Listing<T> {
        let total = rows.len();
        let as_of = agent.gateway().env().clock.wall_ms();
        let items = rows.into_iter().skip(page.start).take(page.len()).collect();
        Listing {
            items,
            total,
            as_of,
            missing_nodes,
        }
    }
}

/// The range of row numbers for a page, by default of 100 rows. Fails if it is empty or ends after
/// `ROWS_MAX`.
pub(crate) fn page_range(offset: usize, limit: Option<usize>) -> Result<std::ops::Range<usize>> {
    let end = offset.saturating_add(limit.unwrap_or(100));
    Kind::Invalid.ensure(
        offset < end && end <= ROWS_MAX,
        format_args!("The limit is at least 1, and a list ends after {ROWS_MAX} rows. Narrow it with a filter."),
    )?;
    Ok(offset..end)
}

pub(crate) async fn call_all_nodes(agent: &Agent, request: &NodeRequest) -> NodeResponses {
    call_all_nodes_with_timeout(agent, request, NODE_WAIT).await
}

/// Sends a request to all nodes at once. Nodes that are fenced, fail or do not respond within
/// `timeout` are listed as missing.
pub(crate) async fn call_all_nodes_with_timeout(
    agent: &Agent,
    request: &NodeRequest,
    timeout: Duration,
) -> NodeResponses {
    let gateway = agent.gateway();
    let image = agent.gateway().image();
    let calls = image.brokers().map(|node| async move {
        // This node is running, even if the controller has fenced it.
        let is_up = !node.fenced || node.id == gateway.node_id();
        if !is_up {
            return (node.id, None);
        }
        (
            node.id,
            gateway
                .internal_client()
                .router
                .call_node(node.id, request, timeout)
                .await
                .ok(),
        )
    });

    let mut responses = NodeResponses {
        by_node: Vec::new(),
        missing_nodes: Vec::new(),
    };
    for (node, response) in join_all(Vec::from_iter(calls)).await {
        match response {
            Some(response) => responses.by_node.push((node, response)),
            None => responses.missing_nodes.push(node.0),
        }
    }
    responses
}

/// The user name in a principal.
pub(crate) fn user_name_of(principal: &str) -> String {
    principal
        .strip_prefix("User:")
        .unwrap_or(principal)
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_rows_and_ends_within_the_limit() {
        assert_eq!(page_range(20, None).ok(), Some(20..120));
        assert_eq!(
            page_range(ROWS_MAX - 1, Some(1)).ok(),
            Some(ROWS_MAX - 1..ROWS_MAX)
        );

        for (offset, limit) in [(0, 0), (ROWS_MAX, 1), (1, usize::MAX), (usize::MAX, 1)] {
            assert!(
                page_range(offset, Some(limit)).is_err(),
                "{limit} rows from {offset}"
            );
        }
    }
}
