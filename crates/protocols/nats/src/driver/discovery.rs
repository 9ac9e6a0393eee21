//! Tells NATS clients where the nodes are, and sends them to the others when this one stops.

use std::sync::Arc;

use super::router::SubjectRouter;
use env::clock::sleep;

use super::sink::NodeEvent;

/// Whether a node that stops could still serve its clients.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeHealth {
    Serving,
    Unavailable,
}

impl SubjectRouter {
    /// Tells the cluster where NATS clients reach this node.
    pub(crate) fn advertise(&self, address: String) {
        self.set_address(&mut self.table.write(), Some(address));
        self.first_use.notify_one();
    }

    /// Returns the addresses at which NATS clients reach the live nodes, and whether this node is
    /// shutting down.
    pub(crate) fn advertised_addresses(&self) -> (Vec<String>, bool) {
        let table = self.table.read();
        (
            table
                .advertised_address
                .iter()
                .chain(table.remote_nodes.values().flat_map(|node| &node.address))
                .cloned()
                .collect(),
            table.is_shutting_down,
        )
    }

    /// Runs NATS's lame duck mode: warns the clients that this node stops, and closes their
    /// connections gradually in the second half of the period, so that they do not all reconnect at
    /// once.
    pub(crate) async fn drain_clients(self: &Arc<Self>, health: NodeHealth) {
        const STEPS: u32 = 20;
        let all_sinks = || {
            Vec::from_iter(
                self.table
                    .read()
                    .clients
                    .values()
                    .map(|client| client.sink.clone()),
            )
        };
        {
            let mut table = self.table.write();
            table.is_shutting_down = true;
            if table.advertised_address.is_some() {
                self.set_address(&mut table, None);
            }
        }

        for sink in &all_sinks() {
            sink.notify(NodeEvent::ClusterChanged);
        }

        // Without another node the clients have nowhere to go, and an unavailable node is of no use
        // to them. Then the period shrinks to a twentieth.
        let is_last_node = self.advertised_addresses().0.is_empty();
        if is_last_node {
            self.announce_shutdown_to_readers();
        }
        let is_graceful = !is_last_node && health == NodeHealth::Serving;
        let step =
            self.node().config().nats.lame_duck / if is_graceful { STEPS } else { 20 * STEPS };

        for steps_left in (1..=STEPS as usize).rev() {
            let sinks = all_sinks();
            let count = if steps_left > STEPS as usize / 2 {
                0
            } else {
                sinks.len().div_ceil(steps_left)
            };
            sinks
                .iter()
                .take(count)
                .for_each(|sink| sink.notify(NodeEvent::Close));
            if !sinks.is_empty() {
                sleep(step).await;
            }
        }
    }
}
