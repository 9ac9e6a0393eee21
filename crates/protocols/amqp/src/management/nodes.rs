//! The nodes, with their figures, alarms and listeners.

use std::collections::BTreeMap;

use axum::response::Response;
use broker::NodeId;
use broker::access::{Action, Resource};
use http::error::{Code, Result};
use monitor::Disk;
use serde_json::{Value as Json, json};

use super::request::{Request, missing, ok};
use crate::driver::census::Process;
use crate::naming::node_name;

/// The listeners of all nodes.
pub(super) fn listeners(processes: &BTreeMap<NodeId, Process>) -> Vec<Json> {
    let ports =
        processes.iter().flat_map(|(node, it)| it.ports.iter().map(move |port| (*node, port)));
    let listeners = ports.map(|(node, port)| {
        let is_tls = port.protocol.ends_with("/ssl") || port.protocol == "https";
        json!({ "node": node_name(node), "protocol": port.protocol, "ip_address": port.address.ip(), "port": port.address.port(), "tls": is_tls })
    });
    listeners.collect()
}

fn add_process(node: &mut Json, process: &Process) {
    node["uptime"] = json!(u64::try_from(process.uptime.as_millis()).ok());
    node["mem_used"] = json!(process.resident_bytes);
    node["mem_limit"] = json!(process.memory_bytes_max);
    node["processors"] = json!(process.processors);
    node["mem_alarm"] = json!(process.lacks_memory);
    node["fd_used"] = json!(process.open_files);
    node["fd_total"] = json!(process.open_files_max);
    node["disk_free_limit"] = json!(process.disk_reserve_bytes);
}

/// Adds the disk figures to the JSON of a node. RabbitMQ reports one disk, so the fullest one stands for all.
fn add_disks(node: &mut Json, disks: &[Disk]) {
    node["disk_free"] = json!(disks.iter().filter_map(|disk| disk.free_bytes).min());
    node["disk_free_alarm"] = json!(disks.iter().any(|disk| disk.is_full));
}

impl Request {
    /// Describes all nodes in RabbitMQ's JSON. A node that does not answer is listed without its figures.
    pub(super) async fn described_nodes(&self) -> Vec<Json> {
        let gateway = self.agent.gateway();
        let (survey, processes) =
            tokio::join!(gateway.surveyor().survey(), self.agent.routing.processes());

        let image = gateway.image();
        let is_cut_off = self.agent.routing.node().is_cut_off();
        let nodes = image.brokers().map(|broker| {
            // Without a majority, nobody can mark a node as down.
            let is_silent = is_cut_off && !processes.contains_key(&broker.id);
            let is_running = !broker.fenced && !is_silent;
            let mut node = json!({ "name": node_name(broker.id), "type": "disc", "running": is_running, "partitions": [] });
            if let Some(process) = processes.get(&broker.id) {
                add_process(&mut node, process);
            }
            if let Some(figures) = survey.nodes.get(&broker.id).filter(|it| !it.disks.is_empty()) {
                add_disks(&mut node, &figures.disks);
            }
            if let Some(fields) = node.as_object_mut() {
                fields.retain(|_, value| !value.is_null());
            }
            node
        });
        nodes.collect()
    }

    pub(super) async fn nodes(&self, name: Option<&str>) -> Result<Response> {
        self.agent.require(Action::Describe, Resource::CLUSTER)?;
        let all = self.described_nodes().await;
        match name {
            Some(name) => self.found(all.iter().find(|it| it["name"] == name)),
            None => Ok(self.whole_list(all)),
        }
    }

    /// Answers with the memory of a node. It has only the total, because RabbitMQ's breakdown is specific to Erlang.
    pub(super) async fn memory(&self, name: &str) -> Result<Response> {
        self.agent.require(Action::Describe, Resource::CLUSTER)?;
        let all = self.described_nodes().await;
        let node = all.iter().find(|it| it["name"] == name).ok_or_else(missing)?;
        let bytes = node
            .get("mem_used")
            .ok_or_else(|| Code::Unavailable.says("The node does not tell its memory."))?;
        Ok(ok(json!({ "memory": { "strategy": "rss", "total": { "rss": bytes } } })))
    }
}
