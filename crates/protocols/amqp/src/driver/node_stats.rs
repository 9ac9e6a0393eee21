//! Asks all nodes about their clients, their message counts and their process. The encoding
//! identifies variants by position, so new variants go to the end.
//!
//! All of it acts with the node's permissions, not a client's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use broker::NodeId;
use broker::topology::Limit;
use futures_util::future::join_all;
use gateway::link::{self};
use gateway::{Result, unavailable};
use serde::{Deserialize, Serialize};

use super::clients::{Client, ClientView};
use super::queue_manager::{ListenerInfo, QueueManager};
use super::traffic::{MessageStats, StatsSubject};

/// How long a node may take to respond. A new connection waits for the responses if a connection
/// limit applies to it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const SUBJECTS_PER_REQUEST: usize = 4_096;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum NodeStatsRequest {
    LimitUsage(Limit),
    /// Lists the connections with these ids, or all connections.
    Clients(Option<BTreeSet<String>>),
    MessageStats(Vec<StatsSubject>),
    Process,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum NodeStatsResponse {
    LimitUsage(usize),
    Clients(Vec<ClientView>),
    MessageStats(Vec<Option<MessageStats>>),
    Process(ProcessStats),
}

/// The resource usage of a node's process. A value is `None` if the system does not report it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ProcessStats {
    pub uptime: Duration,
    pub processors: Option<usize>,
    pub resident_bytes: Option<u64>,
    pub memory_bytes_max: Option<u64>,
    pub open_files: Option<usize>,
    pub open_files_max: Option<usize>,
    /// Some requests are waiting for memory from the node's budget.
    pub is_low_on_memory: bool,
    /// A disk accepts no records once its free space is below this.
    pub disk_reserve_bytes: Option<u64>,
    pub listeners: Vec<ListenerInfo>,
}

link::request!(NodeStatsRequest, "amqp.census", Read, Background => Result<NodeStatsResponse>);

/// Handles another node's request for this node's AMQP connections, message counters or process
/// statistics.
pub(super) async fn handle_node_stats_request(
    queue_manager: Arc<QueueManager>,
    request: NodeStatsRequest,
) -> Result<NodeStatsResponse> {
    let clients = || Vec::from_iter(queue_manager.connections.lock().values().cloned());
    Ok(match request {
        NodeStatsRequest::LimitUsage(limit) => NodeStatsResponse::LimitUsage(
            clients()
                .iter()
                .map(|client| client.limit_usage(&limit))
                .sum(),
        ),
        NodeStatsRequest::Clients(ids) => {
            let connections = clients();
            NodeStatsResponse::Clients(
                connections
                    .iter()
                    .filter_map(|client| client_view(&queue_manager, client, ids.as_ref()))
                    .collect(),
            )
        }
        NodeStatsRequest::MessageStats(subjects) => NodeStatsResponse::MessageStats(
            subjects
                .iter()
                .map(|subject| queue_manager.traffic.stats_of(subject))
                .collect(),
        ),
        NodeStatsRequest::Process => {
            let queue_manager = queue_manager.clone();
            NodeStatsResponse::Process(
                env::blocking(move || read_process_stats(&queue_manager))
                    .await
                    .map_err(unavailable)?,
            )
        }
    })
}

/// The connections to this node.
#[cfg(all(feature = "amqp", feature = "http"))]
pub(crate) fn local_clients(queue_manager: &QueueManager) -> Vec<ClientView> {
    let clients = Vec::from_iter(queue_manager.connections.lock().values().cloned());
    clients
        .iter()
        .filter_map(|client| client_view(queue_manager, client, None))
        .collect()
}

/// Describes a connection. `None` if it has not finished its handshake, or its id is not among
/// `ids`.
fn client_view(
    queue_manager: &QueueManager,
    client: &Client,
    ids: Option<&BTreeSet<String>>,
) -> Option<ClientView> {
    let connection_number = client.connection_number?;
    let id = format!("{}-{connection_number}", queue_manager.node().id);
    if ids.is_some_and(|ids| !ids.contains(&id)) {
        return None;
    }

    Some(ClientView {
        id,
        peer: queue_manager.all_connections.get(connection_number)?.peer,
        vhost: client.vhost.clone(),
        handshake: client.handshake.get()?.clone(),
        channels: client.channel_views(),
    })
}

/// Reads the uptime, memory, file and disk statistics of this process. It blocks, so it must not
/// run on an async thread.
pub(crate) fn read_process_stats(queue_manager: &QueueManager) -> ProcessStats {
    let env = &queue_manager.node().env;
    let replicas = &queue_manager.internal_client.replicas;
    ProcessStats {
        uptime: queue_manager.now().saturating_sub(queue_manager.started_at),
        processors: monitor::process::available_cores(),
        resident_bytes: monitor::process::resident_bytes(env),
        memory_bytes_max: monitor::process::memory_bytes_max(env),
        open_files: monitor::process::open_files(env),
        open_files_max: monitor::process::open_files_max(env),
        is_low_on_memory: replicas.budget.has_waiting_requests(),
        disk_reserve_bytes: replicas
            .log_dirs
            .dirs()
            .filter_map(|dir| dir.reserve_bytes())
            .max(),
        listeners: queue_manager.listeners.lock().clone(),
    }
}

impl QueueManager {
    /// Sends a request to every unfenced node and to this one, and returns each node's response. A
    /// response is `None` if the node fails or is late.
    async fn request_from_all_nodes(
        &self,
        request: &NodeStatsRequest,
    ) -> Vec<(NodeId, Option<NodeStatsResponse>)> {
        let image = self.node().image();
        let live_nodes = image
            .brokers()
            .filter(|broker| !broker.fenced || broker.id == self.node().id);
        let requests = live_nodes.map(|node| async move {
            (
                node.id,
                self.internal_client
                    .router
                    .call_node(node.id, request, RESPONSE_TIMEOUT)
                    .await
                    .ok(),
            )
        });
        join_all(Vec::from_iter(requests)).await
    }

    /// Checks a limit on connections or channels against their number on all nodes. Returns the
    /// configured maximum if it is exceeded, and otherwise `None`.
    ///
    /// The caller's own connection or channel is counted already, so concurrent callers cannot all
    /// pass. `u64::MAX` stands for no limit, and needs no count.
    pub(crate) async fn exceeded_limit(&self, limit: Limit) -> Option<u64> {
        let max = self
            .node()
            .image()
            .topology()
            .parameters()
            .limit(&limit)
            .filter(|max| *max < u64::MAX)?;

        let responses =
            Box::pin(self.request_from_all_nodes(&NodeStatsRequest::LimitUsage(limit.clone())))
                .await;
        let image = self.node().image();
        let mut last_usages = self.last_limit_usages.lock();
        let last_counts = last_usages.remove(&limit).unwrap_or_else(|| {
            // A new entry is the occasion to drop those of deleted limits.
            last_usages.retain(|limit, _| image.topology().parameters().limit(limit).is_some());
            BTreeMap::new()
        });
        // A node that does not respond still has its clients, so its last known count is used.
        let counts = BTreeMap::from_iter(responses.into_iter().map(
            |(node, response)| match response {
                Some(NodeStatsResponse::LimitUsage(count)) => (node, count as u64),
                _ => (node, last_counts.get(&node).copied().unwrap_or(0)),
            },
        ));
        let sum = counts.values().sum::<u64>();
        last_usages.insert(limit, counts);
        (sum > max).then_some(max)
    }
}

#[cfg_attr(not(all(feature = "amqp", feature = "http")), expect(dead_code))]
impl QueueManager {
    /// Lists the connections with these ids, or all connections, over all nodes. They are sorted by
    /// id.
    pub(crate) async fn list_cluster_clients(
        &self,
        ids: Option<BTreeSet<String>>,
    ) -> Vec<ClientView> {
        if ids.as_ref().is_some_and(BTreeSet::is_empty) {
            return Vec::new();
        }

        let mut clients = Vec::new();
        for (_, response) in self
            .request_from_all_nodes(&NodeStatsRequest::Clients(ids))
            .await
        {
            if let Some(NodeStatsResponse::Clients(node_clients)) = response {
                clients.extend(node_clients);
            }
        }
        clients.sort_unstable_by(|one, other| one.id.cmp(&other.id));
        clients
    }

    /// Sums the message counters of each subject (a virtual host, queue or exchange) over all
    /// nodes. Returns `None` if a live node does not respond, because monitoring would take a lower
    /// sum for a restart.
    pub(crate) async fn cluster_message_stats(
        &self,
        subjects: &[StatsSubject],
    ) -> Option<Vec<MessageStats>> {
        let mut sums = vec![MessageStats::default(); subjects.len()];
        let chunks = subjects
            .chunks(SUBJECTS_PER_REQUEST)
            .zip(sums.chunks_mut(SUBJECTS_PER_REQUEST));
        for (subjects, sums) in chunks {
            for (_, response) in self
                .request_from_all_nodes(&NodeStatsRequest::MessageStats(subjects.to_vec()))
                .await
            {
                let NodeStatsResponse::MessageStats(node_stats) = response? else {
                    return None;
                };
                for (sum, stats) in sums.iter_mut().zip(node_stats) {
                    sum.add(&stats.unwrap_or_default());
                }
            }
        }
        Some(sums)
    }

    /// Returns the process statistics of the nodes that respond.
    pub(crate) async fn cluster_process_stats(&self) -> BTreeMap<NodeId, ProcessStats> {
        let responses = self
            .request_from_all_nodes(&NodeStatsRequest::Process)
            .await
            .into_iter();
        let stats_by_node = responses.filter_map(|(node, response)| match response? {
            NodeStatsResponse::Process(process) => Some((node, process)),
            _ => None,
        });
        stats_by_node.collect()
    }
}
