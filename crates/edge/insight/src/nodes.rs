//! What nodes ask of each other for the views. It travels by position, so new variants go to the end.

use std::net::SocketAddr;
use std::time::Duration;

use broker::{Level, NodeId};
use env::clock::timeout;
use futures_util::future::join_all;
use gateway::rpc::{Reply, Rpc};
use gateway::{Agent, Kind, PartitionId, Result};
use serde::{Deserialize, Serialize};

use crate::limits::{NODE_WAIT, ROWS_MAX};
use crate::protocol::{Pending, Reader, Scanned, Spot, Standing};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Ask {
    Connections(Selection),
    Close(u64),
    Readers,
    Standings(Spot),
    Drops,
    /// For a leader.
    Heads(Vec<(PartitionId, i64)>),
    /// For a leader, with the name of a queue and an offset.
    InQueue(String, PartitionId, i64),
    /// With the name of a reader.
    Pending(String),
    /// For a leader.
    Scan(Box<Pending>, usize),
    MixedGroups,
    /// Only for a cluster with a mirror, because older nodes do not know it.
    Stalled,
    /// This and the next begin with [`Level::PROVENANCE`].
    Delayed,
    /// The readers that end with this principal.
    ReadersOf(String),
    /// This and the next begin with [`Level::STREAMS`].
    StuckPartitions,
    /// The answer is [`Told::Stalled`].
    IncompleteMirrors,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Told {
    /// With the number of all that match.
    Connections(Vec<Open>, usize),
    /// What it was, for the audit log.
    Closed(Option<String>),
    Readers(Vec<Reader>),
    Standings(Vec<Standing>),
    Drops(Vec<Dropped>),
    Heads(Vec<Option<Head>>),
    Pending(Vec<Pending>),
    Scanned(Scanned),
    /// Each with how its members differ.
    MixedGroups(Vec<(String, String)>),
    Stalled(Vec<String>),
    /// A topic and a count for each partition.
    Delayed(Vec<(String, i64)>),
    /// The topic and the number of each.
    StuckPartitions(Vec<(String, i32)>),
}

impl Rpc for Ask {
    const ID: &'static [u8] = &[26];
    const LEVEL: Level = Level::FRAMES;
    type Reply = Told;
}

impl Reply for Told {
    const ID: &'static [u8] = &[12];
}

/// The first so many connections of a node that match.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Selection {
    pub protocol: Option<String>,
    pub principal: Option<String>,
    pub text: String,
    pub is_by_rate: bool,
    pub count: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Open {
    pub number: u64,
    pub protocol: String,
    pub peer: SocketAddr,
    pub since_ms: i64,
    pub principal: Option<String>,
    pub client: Option<String>,
    pub host: Option<String>,
    pub traffic: [u64; 2],
    pub rates: [u64; 2],
    /// Each with whether it is a topic.
    pub reads: Vec<(String, bool)>,
    pub writes: Vec<(String, bool)>,
}

/// What a partition has from an offset on.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Head {
    pub offsets: i64,
    /// That of the first message.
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
    /// When the last one happened.
    pub time: i64,
    /// The node.
    pub node: i32,
    /// Null if the node has acted by itself.
    pub protocol: Option<String>,
    /// Such as `unroutable`, `expired`, `denied` or `limit`.
    pub reason: String,
    /// How many there were.
    pub count: u64,
    /// The topic, if there is one.
    pub topic: Option<String>,
    /// The partition, if they were stored.
    pub partition: Option<i32>,
    /// Their first and last offset.
    pub offsets: Option<[i64; 2]>,
    /// The user of the connection.
    pub user: Option<String>,
    /// Its client id.
    pub client: Option<String>,
    /// Its address.
    pub address: Option<String>,
    /// More, for a person.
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
    pub told: Vec<(NodeId, Told)>,
    pub missing: Vec<i32>,
}

impl<T> Listing<T> {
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

/// The rows of a page.
pub(crate) fn page(offset: usize, limit: Option<usize>) -> Result<std::ops::Range<usize>> {
    let end = offset.saturating_add(limit.unwrap_or(100));
    Kind::Invalid.unless(
        offset < end && end <= ROWS_MAX,
        format_args!("The limit is at least 1, and a list ends after {ROWS_MAX} rows. Narrow it with a filter."),
    )?;
    Ok(offset..end)
}

pub(crate) async fn ask_all(agent: &Agent, ask: &Ask) -> Answers {
    ask_all_within(agent, ask, NODE_WAIT).await
}

pub(crate) async fn ask_all_within(agent: &Agent, ask: &Ask, time: Duration) -> Answers {
    let gateway = agent.gateway();
    let image = agent.gateway().image();
    let asking = image.brokers().map(|node| async move {
        let is_up = !node.fenced || node.id == gateway.node();
        let asking = async {
            is_up.then_some(())?;
            gateway.remote().router.at_node(node.id, ask).await.ok()
        };
        (node.id, timeout(time, asking).await.flatten())
    });

    let mut answers = Answers { told: Vec::new(), missing: Vec::new() };
    for (node, told) in join_all(Vec::from_iter(asking)).await {
        match told {
            Some(told) => answers.told.push((node, told)),
            None => answers.missing.push(node.0),
        }
    }
    answers
}

/// The name in a principal.
pub(crate) fn user_of(principal: &str) -> String {
    principal.strip_prefix("User:").unwrap_or(principal).to_owned()
}
