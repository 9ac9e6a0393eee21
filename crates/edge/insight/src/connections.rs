//! The connections of all nodes. Without the permission to describe the cluster, a user sees only
//! its own.

use std::cmp::Reverse;
use std::ops::Range;

use broker::NodeId;
use broker::access::{Action, Resource, principal_of};
use gateway::{Agent, Kind, Result, not_found, unavailable};
use serde::{Deserialize, Serialize};

use crate::limits::NODE_WAIT;
use crate::nodes::{
    ConnectionFilter, ConnectionReport, Listing, NodeRequest, NodeResponse, call_all_nodes,
    page_range, user_name_of,
};
use crate::rankings::read_page;

/// The names of the listeners' protocols.
const PROTOCOL_NAMES: [&str; 8] = [
    "kafka", "rocketmq", "remoting", "mqtt", "amqp", "stomp", "nats", "http",
];

/// Which connections to list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ViewQuery {
    /// `kafka`, `rocketmq`, `remoting`, `mqtt`, `amqp`, `stomp`, `nats` or `http`.
    pub protocol: Option<String>,
    /// The name of a user.
    pub user: Option<String>,
    /// A part of the client id or of the address, or the id of the connection.
    pub q: String,
    /// Sorts the busiest connections first, instead of the oldest.
    pub busiest: bool,
    /// The number of rows to skip.
    pub offset: usize,
    /// The maximum number of rows.
    pub limit: Option<usize>,
}

/// An open connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(
    feature = "http",
    derive(schemars::JsonSchema),
    schemars(rename = "Connection")
)]
pub struct OpenConnection {
    /// Its node, a dash and a number.
    pub id: String,
    /// The protocol of its listener.
    pub protocol: String,
    /// Null if the connection is not authenticated.
    pub user: Option<String>,
    /// The client id, if the protocol has client ids.
    pub client: Option<String>,
    /// Its virtual host in AMQP and STOMP.
    pub vhost: Option<String>,
    /// The client's address.
    pub address: String,
    /// When the connection was opened.
    pub since: i64,
    /// Bytes received from the client.
    pub bytes_in: u64,
    /// Bytes sent to the client.
    pub bytes_out: u64,
    /// The receive rate, measured over half a second.
    pub bytes_in_per_second: u64,
    /// The send rate, measured over half a second.
    pub bytes_out_per_second: u64,
    /// The last eight topics, queues or filters that the client asked to read.
    pub reads: Vec<String>,
    /// The last eight topics that the client wrote to. An exchange appears as `@VHOST/NAME`, as in ACLs.
    pub writes: Vec<String>,
}

/// Lists the connections of all nodes that match the query. Without Describe on the cluster, the
/// caller sees only its own.
#[env::boxed]
pub async fn list(agent: &Agent, query: ViewQuery) -> Result<Listing<OpenConnection>> {
    let rows = page_range(query.offset, query.limit)?;
    let filters = ViewQuery {
        offset: 0,
        limit: None,
        ..query
    };
    read_page(agent, filters.clone(), rows, move |rows| {
        rank(agent, filters, rows)
    })
    .await
}

/// Asks all nodes for the connections that match the query, sorts them, and returns these `rows`.
#[env::boxed]
async fn rank(
    agent: &Agent,
    query: ViewQuery,
    rows: Range<usize>,
) -> Result<Listing<OpenConnection>> {
    let may_describe_cluster = agent.is_allowed(Action::Describe, Resource::CLUSTER);
    let caller = agent.caller().principal();
    let principal = match query.user.as_deref().map(principal_of) {
        requested if may_describe_cluster => requested,
        None => Some(caller.to_owned()),
        Some(requested) => {
            if requested != caller {
                agent.require(Action::Describe, Resource::CLUSTER)?;
            }
            Some(requested)
        }
    };

    let protocol = query.protocol.map(|name| name.to_lowercase());
    let text = query.q.to_lowercase();
    let filter = ConnectionFilter {
        protocol: protocol.clone(),
        principal,
        search_text: text,
        sorts_by_rate: query.busiest,
        limit: rows.end,
    };

    let responses = call_all_nodes(agent, &NodeRequest::Connections(filter)).await;
    let mut connections = Vec::new();
    let mut total = 0;
    for (node, reply) in responses.by_node {
        if let NodeResponse::Connections(reports, match_count) = reply {
            connections.extend(
                reports
                    .into_iter()
                    .map(|report| to_listing_row(agent, node, report)),
            );
            total += match_count;
        }
    }

    // A program that embeds the broker can add protocols. So any name that matches a connection is
    // valid too.
    let is_valid_protocol =
        total > 0 || protocol.is_none_or(|name| PROTOCOL_NAMES.contains(&&*name));
    Kind::Invalid.ensure(
        is_valid_protocol,
        format_args!("The protocols are {}.", PROTOCOL_NAMES.join(", ")),
    )?;

    if query.busiest {
        connections.sort_by_key(|connection| {
            Reverse(connection.bytes_in_per_second + connection.bytes_out_per_second)
        });
    } else {
        connections.sort_by_key(|connection| connection.since);
    }
    Ok(Listing {
        total,
        ..Listing::paginate(agent, connections, rows, responses.missing_nodes)
    })
}

/// Converts a node's report of a connection into a row of the listing, without the topics that the
/// caller may not describe.
fn to_listing_row(agent: &Agent, node: NodeId, report: ConnectionReport) -> OpenConnection {
    let visible_names = |names: Vec<(String, bool)>| {
        let is_visible = |(name, is_topic): &(String, bool)| {
            !is_topic || agent.is_allowed(Action::Describe, Resource::topic(name))
        };
        names
            .into_iter()
            .filter(is_visible)
            .map(|(name, _)| name)
            .collect()
    };
    let [bytes_in, bytes_out] = report.traffic;
    let [bytes_in_per_second, bytes_out_per_second] = report.rates;
    OpenConnection {
        id: format!("{node}-{}", report.connection_id),
        // In a protocol without client ids, the protocol's name stands in as the client id for
        // quotas. Do not show that.
        client: report
            .client_id
            .filter(|client_id| *client_id != report.protocol),
        protocol: report.protocol,
        vhost: report.vhost,
        user: report.principal.as_deref().map(user_name_of),
        address: report.peer.to_string(),
        since: report.since_ms,
        bytes_in,
        bytes_out,
        bytes_in_per_second,
        bytes_out_per_second,
        reads: visible_names(report.reads),
        writes: visible_names(report.writes),
    }
}

/// Closes a client's connection on any node, as if the client had vanished, and writes that to the
/// audit log. `id` is `NODE-NUMBER`, as in the list of connections.
#[env::boxed]
pub async fn close(agent: &Agent, id: &str) -> Result<()> {
    agent.require(Action::Alter, Resource::CLUSTER)?;
    let parsed_id = id.trim().split_once('-').and_then(|(node, connection_id)| {
        Some((NodeId(node.parse().ok()?), connection_id.parse().ok()?))
    });
    let (node, connection_id) = parsed_id
        .ok_or_else(|| Kind::Invalid.error("The id of a connection looks like 1-4711."))?;
    agent
        .gateway()
        .image()
        .broker(node)
        .ok_or_else(|| not_found("connection", id))?;

    let router = &agent.gateway().internal_client().router;
    let request = NodeRequest::CloseConnection(connection_id);
    let reply = router.call_node(node, &request, NODE_WAIT).await;
    match reply.map_err(|error| {
        unavailable(format_args!(
            "Node {node} does not answer: {}",
            error.message
        ))
    })? {
        NodeResponse::Closed(Some(description)) => {
            agent.audit("CloseConnection", &format!("{id}: {description}"), Ok(()))
        }
        _ => Err(not_found("connection", id)),
    }
}
