//! The connections of all nodes. Without the right to describe the cluster, a user sees only its own.

use std::cmp::Reverse;

use broker::NodeId;
use broker::access::{Action, Resource, principal_of};
use gateway::{Agent, Kind, Result, no_such, unavailable};
use serde::{Deserialize, Serialize};

use crate::limits::NODE_WAIT;
use crate::nodes::{
    ConnectionFilter, ConnectionReport, Listing, NodeReply, NodeRequest, ask_all, page, user_of,
};

/// The names of the listeners' protocols.
const PROTOCOLS: [&str; 8] =
    ["kafka", "rocketmq", "remoting", "mqtt", "amqp", "stomp", "nats", "http"];

/// Which connections to list.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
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
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema), schemars(rename = "Connection"))]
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

/// Lists the connections of all nodes that match the query. Without Describe on the cluster, the caller sees only its own.
#[env::boxed]
pub async fn list(agent: &Agent, query: ViewQuery) -> Result<Listing<OpenConnection>> {
    let page = page(query.offset, query.limit)?;
    let sees_all = agent.may(Action::Describe, Resource::CLUSTER);
    let mut principal = query.user.as_deref().map(principal_of);
    let own_principal = agent.caller().principal();
    if !sees_all && principal.get_or_insert_with(|| own_principal.to_owned()) != own_principal {
        agent.require(Action::Describe, Resource::CLUSTER)?;
    }

    let protocol = query.protocol.map(|it| it.to_lowercase());
    let text = query.q.to_lowercase();
    let selection = ConnectionFilter {
        protocol: protocol.clone(),
        principal,
        text,
        is_by_rate: query.busiest,
        count: page.end,
    };

    let answers = ask_all(agent, &NodeRequest::Connections(selection)).await;
    let mut all = Vec::new();
    let mut total = 0;
    for (node, reply) in answers.replies {
        if let NodeReply::Connections(some, count) = reply {
            all.extend(some.into_iter().map(|it| row(agent, node, it)));
            total += count;
        }
    }

    // A protocol of a program that embeds the broker has a name of its own.
    let is_known = total > 0 || protocol.is_none_or(|it| PROTOCOLS.contains(&&*it));
    Kind::Invalid.unless(is_known, format_args!("The protocols are {}.", PROTOCOLS.join(", ")))?;

    if query.busiest {
        all.sort_by_key(|it| Reverse(it.bytes_in_per_second + it.bytes_out_per_second));
    } else {
        all.sort_by_key(|it| it.since);
    }
    Ok(Listing { total, ..Listing::of(agent, all, page, answers.missing) })
}

/// Converts a node's report of a connection into a row of the listing, without the topics that the caller may not describe.
fn row(agent: &Agent, node: NodeId, open: ConnectionReport) -> OpenConnection {
    let is_shown = |(name, is_topic): &(String, bool)| {
        !is_topic || agent.may(Action::Describe, Resource::topic(name))
    };
    OpenConnection {
        id: format!("{node}-{}", open.number),
        // In a protocol without client ids, the protocol's name stands in as the client id for quotas. Do not show that.
        client: open.client.filter(|it| *it != open.protocol),
        protocol: open.protocol,
        vhost: open.host,
        user: open.principal.as_deref().map(user_of),
        address: open.peer.to_string(),
        since: open.since_ms,
        bytes_in: open.traffic[0],
        bytes_out: open.traffic[1],
        bytes_in_per_second: open.rates[0],
        bytes_out_per_second: open.rates[1],
        reads: open.reads.into_iter().filter(is_shown).map(|it| it.0).collect(),
        writes: open.writes.into_iter().filter(is_shown).map(|it| it.0).collect(),
    }
}

/// Ends a connection as if its client had vanished.
#[env::boxed]
pub async fn close(agent: &Agent, id: &str) -> Result<()> {
    agent.require(Action::Alter, Resource::CLUSTER)?;
    let parts = id
        .trim()
        .split_once('-')
        .and_then(|(node, number)| Some((NodeId(node.parse().ok()?), number.parse().ok()?)));
    let (node, number) =
        parts.ok_or_else(|| Kind::Invalid.because("The id of a connection looks like 1-4711."))?;
    agent.gateway().image().broker(node).ok_or_else(|| no_such("connection", id))?;

    let router = &agent.gateway().remote().router;
    let ask = NodeRequest::Close(number);
    let reply = router.at_node(node, &ask, NODE_WAIT).await;
    match reply.map_err(|error| {
        unavailable(format_args!("Node {node} does not answer: {}", error.message))
    })? {
        NodeReply::Closed(Some(what)) => {
            agent.audit("CloseConnection", &format!("{id}: {what}"), Ok(()))
        }
        _ => Err(no_such("connection", id)),
    }
}
