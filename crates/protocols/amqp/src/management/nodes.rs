//! The nodes, with their statistics, alarms and listeners.

use std::collections::BTreeMap;

use axum::response::Response;
use broker::NodeId;
use broker::access::{Action, Resource};
use http::error::{Code, Result};
use monitor::DiskStats;
use serde_json::{Value as Json, json};

use super::request::{ManagementRequest, json_ok, not_found};
use crate::driver::node_stats::ProcessStats;
use crate::naming::node_name;

/// Describes the listeners of all nodes in RabbitMQ's JSON.
pub(super) fn listeners_as_json(processes: &BTreeMap<NodeId, ProcessStats>) -> Vec<Json> {
    let node_listeners = processes.iter().flat_map(|(node, process)| {
        process
            .listeners
            .iter()
            .map(move |listener| (*node, listener))
    });
    let entries = node_listeners.map(|(node, listener)| {
        let is_tls = listener.protocol.ends_with("/ssl") || listener.protocol == "https";
        json!({ "node": node_name(node), "protocol": listener.protocol, "ip_address": listener.address.ip(), "port": listener.address.port(), "tls": is_tls })
    });
    entries.collect()
}

/// Adds the uptime, memory, file and disk limits of a node's process to its JSON, under RabbitMQ's
/// names.
fn add_process_stats(node: &mut Json, process: &ProcessStats) {
    node["uptime"] = json!(u64::try_from(process.uptime.as_millis()).ok());
    node["mem_used"] = json!(process.resident_bytes);
    node["mem_limit"] = json!(process.memory_bytes_max);
    node["processors"] = json!(process.processors);
    node["mem_alarm"] = json!(process.is_low_on_memory);
    node["fd_used"] = json!(process.open_files);
    node["fd_total"] = json!(process.open_files_max);
    node["disk_free_limit"] = json!(process.disk_reserve_bytes);
}

/// Adds the free disk space to the JSON of a node. RabbitMQ reports one disk, so the fullest one
/// stands for all.
fn add_disk_stats(node: &mut Json, disks: &[DiskStats]) {
    node["disk_free"] = json!(disks.iter().filter_map(|disk| disk.free_bytes).min());
    node["disk_free_alarm"] = json!(disks.iter().any(|disk| disk.is_full));
}

impl ManagementRequest {
    /// Describes all nodes in RabbitMQ's JSON. A node that does not respond is listed without its
    /// statistics.
    pub(super) async fn nodes_as_json(&self) -> Vec<Json> {
        let gateway = self.agent.gateway();
        let (cluster_stats, processes) = tokio::join!(
            gateway.stats_collector().cluster_stats(),
            self.agent.queue_manager.cluster_process_stats()
        );

        let image = gateway.image();
        let is_cut_off = self.agent.queue_manager.node().is_cut_off_from_quorum();
        let nodes = image.brokers().map(|broker| {
            // Without a majority, nobody can mark a node as down.
            let is_silent = is_cut_off && !processes.contains_key(&broker.id);
            let is_running = !broker.fenced && !is_silent;
            let mut node = json!({ "name": node_name(broker.id), "type": "disc", "running": is_running, "partitions": [] });
            if let Some(process) = processes.get(&broker.id) {
                add_process_stats(&mut node, process);
            }
            if let Some(node_stats) = cluster_stats.nodes.get(&broker.id).filter(|stats| !stats.disks.is_empty()) {
                add_disk_stats(&mut node, &node_stats.disks);
            }
            if let Some(fields) = node.as_object_mut() {
                fields.retain(|_, value| !value.is_null());
            }
            node
        });
        nodes.collect()
    }

    /// Responds with the node `name`, or (with `None`) with all nodes.
    pub(super) async fn list_nodes(&self, name: Option<&str>) -> Result<Response> {
        self.agent.require(Action::Describe, Resource::CLUSTER)?;
        let nodes = self.nodes_as_json().await;
        match name {
            Some(name) => self.respond_or_not_found(nodes.iter().find(|node| node["name"] == name)),
            None => Ok(self.respond_with_sorted_list(nodes)),
        }
    }

    /// Responds with the memory of a node. It has only the total, because RabbitMQ's breakdown is
    /// specific to Erlang.
    pub(super) async fn get_node_memory(&self, name: &str) -> Result<Response> {
        self.agent.require(Action::Describe, Resource::CLUSTER)?;
        let nodes = self.nodes_as_json().await;
        let node = nodes
            .iter()
            .find(|node| node["name"] == name)
            .ok_or_else(not_found)?;
        let bytes = node
            .get("mem_used")
            .ok_or_else(|| Code::Unavailable.with_message("The node does not tell its memory."))?;
        Ok(json_ok(
            json!({ "memory": { "strategy": "rss", "total": { "rss": bytes } } }),
        ))
    }
}
