//! The cluster as a whole: totals, nodes with their disks, and elections.

use std::sync::Arc;

use broker::BrokerImage;
use monitor::TimeSeries;
use schemars::JsonSchema;
use serde::Serialize;

use super::page::Page;
use crate::call::Call;
use crate::error::Result;
use crate::exchange::Json;
use crate::limits::PAGE_MAX;

#[derive(Serialize, JsonSchema)]
pub(crate) struct Cluster {
    id: String,
    version: &'static str,
    /// The node that answers.
    node: i32,
    controller: Option<i32>,
    /// An address for Kafka clients.
    bootstrap: String,
    nodes: usize,
    nodes_alive: usize,
    /// Topics, partitions, bytes and the rate leave out internal topics.
    topics: usize,
    partitions: usize,
    groups: usize,
    bytes: u64,
    lag: i64,
    /// Dead letters that are neither redriven nor discarded.
    open_letters: i64,
    under_replicated: usize,
    offline: usize,
    records_per_second: f64,
    history: History,
    as_of: i64,
    missing_nodes: Vec<i32>,
}

/// Pairs of time and value for the last hour.
#[derive(Serialize, JsonSchema)]
struct History {
    records_per_second: TimeSeries,
    bytes: TimeSeries,
    lag: TimeSeries,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Node {
    id: i32,
    address: String,
    rack: Option<String>,
    alive: bool,
    /// Its role in the metadata quorum.
    #[schemars(extend("enum" = ["leader", "voter", "observer"]))]
    role: &'static str,
    leaders: usize,
    replicas: usize,
    disks: Vec<Disk>,
}

#[derive(Serialize, JsonSchema)]
struct Disk {
    path: String,
    total_bytes: Option<u64>,
    free_bytes: Option<u64>,
    used_bytes: u64,
    error: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Elections {
    /// Partitions whose leader is not the preferred replica.
    not_preferred: usize,
    /// The last 200 leader changes since this node started, newest first.
    items: Vec<Election>,
}

#[derive(Serialize, JsonSchema)]
struct Election {
    time: i64,
    /// The topic. Null for an election of the controller.
    topic: Option<Arc<str>>,
    partition: Option<i32>,
    from: Option<i32>,
    to: Option<i32>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Elected {
    elected: usize,
}

fn first_address(node: &BrokerImage) -> String {
    node.endpoints
        .first()
        .map(broker::endpoint_address)
        .unwrap_or_default()
}

/// Describes the cluster: its nodes and topics from the metadata, and the totals and their history
/// from the statistics last collected from all nodes.
pub(crate) async fn describe_cluster(call: Call, (): ()) -> Result<Json<Cluster>> {
    let stats = call.gateway().stats_collector().cluster_stats().await;
    let gateway = call.gateway();
    let [records_per_second, bytes, lag] = call.gateway().stats_collector().history.lock().totals();
    let image = gateway.image();
    let health = gateway.cluster_health();
    let partition_counts: Vec<_> = image
        .topics_by_id()
        .filter(|topic| !topic.internal)
        .map(|topic| topic.partitions.len())
        .collect();
    Ok(Json(Cluster {
        id: image.cluster_id().to_owned(),
        version: env!("CARGO_PKG_VERSION"),
        node: gateway.node_id().0,
        controller: gateway.quorum_status().leader.map(|leader| leader.0),
        bootstrap: image
            .broker(gateway.node_id())
            .map(first_address)
            .unwrap_or_default(),
        nodes: image.brokers().count(),
        nodes_alive: image.brokers().filter(|node| health.is_up(node.id)).count(),
        topics: partition_counts.len(),
        partitions: partition_counts.iter().sum(),
        groups: stats.groups.len(),
        bytes: stats.total.bytes,
        lag: stats.lag(),
        open_letters: stats.total.open_dead_letters.unwrap_or(0),
        under_replicated: stats.partition_counts.under_replicated,
        offline: stats.partition_counts.offline,
        records_per_second: stats.total.records_per_second,
        history: History {
            records_per_second,
            bytes,
            lag,
        },
        as_of: stats.time_ms,
        missing_nodes: stats.missing_nodes.clone(),
    }))
}

/// Lists the nodes, each with its role in the metadata quorum, and with its partition counts and
/// disks from the statistics last collected from all nodes.
pub(crate) async fn list_nodes(call: Call, (): ()) -> Result<Json<Page<Node>>> {
    let stats = call.gateway().stats_collector().cluster_stats().await;
    let image = call.gateway().image();
    let quorum = call.gateway().quorum_status();
    let health = call.gateway().cluster_health();
    let to_disk = |monitor::DiskStats {
                       path,
                       total_bytes,
                       free_bytes,
                       used_bytes,
                       error,
                       ..
                   }| Disk {
        path,
        total_bytes,
        free_bytes,
        used_bytes,
        error,
    };

    let page = Page::build(
        &stats,
        &image.brokers().collect::<Vec<_>>(),
        0,
        Some(PAGE_MAX),
        |node| {
            let node_stats = stats.nodes.get(&node.id);
            Node {
                id: node.id.0,
                address: first_address(node),
                rack: node.rack.clone(),
                alive: health.is_up(node.id),
                role: match node.id {
                    id if quorum.leader == Some(id) => "leader",
                    id if quorum.voters.iter().any(|voter| voter.node == id) => "voter",
                    _ => "observer",
                },
                leaders: node_stats.map_or(0, |node_stats| node_stats.leader_partitions.partitions),
                replicas: node_stats.map_or(0, |node_stats| node_stats.replicas),
                disks: node_stats
                    .iter()
                    .flat_map(|node_stats| &node_stats.disks)
                    .cloned()
                    .map(to_disk)
                    .collect(),
            }
        },
    );
    page.map(Json)
}

/// Lists the recent changes of leaders, without the topics that the caller may not describe. An
/// election without a partition is one of the controller.
pub(crate) async fn list_elections(call: Call, (): ()) -> Result<Json<Elections>> {
    let not_preferred = call
        .gateway()
        .stats_collector()
        .cluster_stats()
        .await
        .partition_counts
        .not_preferred;
    let history = call.gateway().stats_collector().history.lock();
    let visible = history.leader_changes().filter(|election| {
        election
            .topic_partition
            .as_ref()
            .is_none_or(|(topic, _)| call.can_describe_topic(topic))
    });
    let items = visible.map(|election| {
        let (topic, partition) = election.topic_partition.clone().unzip();
        Election {
            time: election.time_ms,
            topic,
            partition,
            from: election.from.map(|node| node.0),
            to: election.to.map(|node| node.0),
        }
    });
    Ok(Json(Elections {
        not_preferred,
        items: items.collect(),
    }))
}

pub(crate) async fn elect_preferred_leaders(call: Call, (): ()) -> Result<Json<Elected>> {
    Ok(Json(Elected {
        elected: call.agent.elect_preferred_leaders().await?,
    }))
}
