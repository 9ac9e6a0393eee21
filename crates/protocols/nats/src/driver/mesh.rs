//! Replicates the interests (subscriptions) of all nodes to each node, and handles the signals of
//! other nodes.
//!
//! Each change of a node's interests has the next version, and is sent under the lock that made it.
//! A node that sees a gap keeps what it has, and asks for the whole table.

use gateway::link::{SignalReader, TrafficClass};
use std::sync::Arc;
use std::time::Duration;

use broker::{Image, NodeId};
use env::clock::{Deadline, sleep, timeout};
use futures_util::future::join_all;
use gateway::limits::SPREAD_WAIT;
use subjects::Peer;
use tokio::sync::oneshot;

use super::clients::Turns;
use super::router::SubjectRouter;
use super::signal::{Interest, InterestChange, NodeRequest, NodeResponse, Signal};
use super::sink::{DeliveryBatch, NodeEvent};
use super::table::{RemoteNode, RoutingTable, Subscriber};
use crate::limits::FLUSH_WAIT;

impl SubjectRouter {
    /// Returns the callback that decodes and handles the signals of the node `from`. Signals that
    /// arrive together share one delivery batch.
    pub(crate) fn signal_reader(self: Arc<SubjectRouter>, from: NodeId) -> SignalReader {
        let mut batch = DeliveryBatch::default();
        Box::new(move |bytes| {
            if let Ok(signal) = postcard::from_bytes(bytes) {
                self.handle_signal(from, signal, &mut batch);
            }
        })
    }

    /// Handles one signal, a one-way message from the NATS router of the node `from`: a change of
    /// its subscriptions, a forwarded message, actor traffic, or a request or response.
    fn handle_signal(
        self: &Arc<SubjectRouter>,
        NodeId(from): NodeId,
        signal: Signal<'_>,
        batch: &mut DeliveryBatch,
    ) {
        self.apply_metadata();
        let peer = |id| Peer { node: from, id };
        match signal {
            Signal::RequestSnapshot => self.send_snapshot(&self.table.read(), from),
            Signal::Snapshot(version, interests, address) => {
                self.apply_snapshot(from, version, interests, address);
            }
            Signal::AddInterest(version, interest) => {
                self.apply_if_in_sequence(from, version, 1, |table| {
                    self.send_last_value(table, from, &interest, batch);
                    self.add_remote_interest(table, from, interest);
                });
            }
            Signal::RemoveInterest(version, id) => {
                self.apply_if_in_sequence(from, version, 1, |table| {
                    self.remove_remote_interest(table, from, id);
                });
            }
            Signal::Heartbeat(version) => self.apply_if_in_sequence(from, version, 0, |_| {}),
            Signal::Message(forwarded) => self.deliver_forwarded(&forwarded, batch),
            Signal::TickResult(message) => {
                self.deliver_tick_result(&self.table.read(), message, batch);
            }
            Signal::LastValue(message) => self.adopt_last_value(&self.table.read(), message, batch),
            // A fenced node may forward calls that their callers have since repeated elsewhere.
            Signal::ActorCall(_, call) if !self.node().image().is_alive(NodeId(from)) => {
                self.reject_call(&call, batch);
            }
            Signal::ActorCall(shard_index, call) => {
                self.enqueue_local_call(shard_index, call, batch);
            }
            Signal::WorkerCall(id, message) => {
                if !self.deliver_to_local_worker(id, message, batch) {
                    self.send_control(from, &Signal::Undelivered(id, message.reply));
                }
            }
            Signal::Notice(id, message) => self.deliver_local_notice(id, message, batch),
            Signal::WorkerResponse(id, message) => {
                self.handle_worker_response(peer(id), message.subject, Some(message), batch);
            }
            Signal::Undelivered(id, subject) => {
                self.handle_worker_response(peer(id), subject, None, batch);
            }
            Signal::Disconnected(id) => {
                self.handle_disconnects(|connection| connection == peer(id));
            }
            Signal::Request(id, NodeRequest::HasInterestVersion(version)) => {
                self.apply_if_in_sequence(from, version, 0, |_| {});
                let is_in_sync = self
                    .table
                    .read()
                    .remote_nodes
                    .get(&from)
                    .is_some_and(|node| node.version.is_some());
                self.send_control(
                    from,
                    &Signal::Response(id, NodeResponse::Confirmed(is_in_sync)),
                );
            }
            Signal::Request(id, request) => {
                let router = self.clone();
                self.internal_client().spawn(async move {
                    router.send_control(
                        from,
                        &Signal::Response(id, router.handle_node_request(request).await),
                    );
                });
            }
            Signal::GroupProgress(partition, progress) => {
                self.merge_group_progress(partition, &progress);
            }
            Signal::Consume(topic, identity, message) => self.consume(topic, &identity, message),
            Signal::Response(id, response) => {
                drop(
                    self.pending_requests
                        .lock()
                        .remove(&id)
                        .map(|sender| sender.send(response)),
                );
            }
        }
    }
}

/// Forgets a request whose response nobody waits for any more.
struct PendingRequest<'a>(&'a SubjectRouter, u64);

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.0.pending_requests.lock().remove(&self.1);
    }
}

impl SubjectRouter {
    /// Adds a local interest, which is a subscription as other nodes see it, and sends it to all of
    /// them under the next version.
    pub(crate) fn announce_interest(
        self: &Arc<SubjectRouter>,
        table: &mut RoutingTable,
        interest: Interest,
    ) {
        let interest = Arc::new(interest);
        table.version += 1;
        table.remote_nodes.keys().for_each(|node| {
            self.send_control(*node, &Signal::AddInterest(table.version, interest.clone()));
        });
        self.track_local_interest(table, &interest, InterestChange::Added);
        table.local_interests.insert(interest.id, interest);
    }

    /// Removes a local interest, and tells all other nodes.
    pub(crate) fn withdraw_interest(self: &Arc<SubjectRouter>, table: &mut RoutingTable, id: u64) {
        let Some(interest) = table.local_interests.remove(&id) else {
            return;
        };
        table.version += 1;
        table
            .remote_nodes
            .keys()
            .for_each(|node| self.send_control(*node, &Signal::RemoveInterest(table.version, id)));
        self.track_local_interest(table, &interest, InterestChange::Removed);
    }

    /// Updates what depends on this node's subscriptions after one is added or removed: which user
    /// owns a reply inbox, if authentication is on, and which topics the node has to tail for its
    /// subscribers.
    fn track_local_interest(
        self: &Arc<SubjectRouter>,
        table: &mut RoutingTable,
        interest: &Interest,
        change: InterestChange,
    ) {
        if !self.auth().is_auth_disabled() {
            table.inbox_owners.track_interest(interest, change);
        }
        self.jetstream
            .watchers
            .on_interest_changed(&interest.filter);
        self.update_feed_demand(table, interest, change);
        table.count_group_member(interest, change);
        self.apply_group_changes(table);
    }

    /// Changes where clients reach this node.
    pub(crate) fn set_address(&self, table: &mut RoutingTable, address: Option<String>) {
        table.advertised_address = address;
        table
            .remote_nodes
            .keys()
            .for_each(|node| self.send_snapshot(table, *node));
    }

    /// Waits until all live nodes know this node's current subscriptions, and resends them to a
    /// node that does not. A node that does not confirm within `FLUSH_WAIT` is marked as
    /// unresponsive, and later flushes skip it.
    pub(crate) async fn flush_interests(self: &Arc<SubjectRouter>) {
        self.apply_metadata();
        let nodes = Vec::from_iter(
            self.table
                .read()
                .remote_nodes
                .iter()
                .filter(|(_, node)| !node.is_unresponsive)
                .map(|(id, _)| *id),
        );
        let flush_to = |node| async move {
            let confirmation = async {
                while !matches!(
                    self.request_sync_status(node).await,
                    Some(NodeResponse::Confirmed(true))
                ) {
                    sleep(FLUSH_WAIT / 50).await;
                    self.send_snapshot(&self.table.read(), node);
                }
            };
            if timeout(FLUSH_WAIT, confirmation).await.is_none() {
                self.table
                    .write()
                    .remote_nodes
                    .entry(node)
                    .and_modify(|remote_node| remote_node.is_unresponsive = true);
            }
        };
        join_all(nodes.into_iter().map(flush_to)).await;
    }

    async fn request_sync_status(&self, node: i32) -> Option<NodeResponse> {
        let (_pending, response) = {
            let table = self.table.read();
            self.start_request(node, NodeRequest::HasInterestVersion(table.version))
        };
        response.await.ok()
    }

    /// Waits up to `FLUSH_WAIT` for the subscriptions of all other nodes. Without them, a request
    /// would find no responders. Nodes that miss the deadline are marked as unresponsive.
    pub(crate) async fn wait_for_remote_interests(self: &Arc<SubjectRouter>) {
        self.apply_metadata();
        let deadline = Deadline::after(FLUSH_WAIT);
        let is_awaited = |node: &RemoteNode| node.version.is_none() && !node.is_unresponsive;
        while self.table.read().remote_nodes.values().any(is_awaited) {
            sleep(Duration::from_millis(2)).await;
            if deadline.has_passed() {
                self.table
                    .write()
                    .remote_nodes
                    .values_mut()
                    .for_each(|node| node.is_unresponsive |= node.version.is_none());
            }
        }
    }

    /// Sends a request to the NATS router of a node, which may be this one. `None` if it does not
    /// respond in time.
    pub(crate) async fn call_node(
        self: &Arc<SubjectRouter>,
        node: i32,
        request: NodeRequest,
        time_limit: Duration,
    ) -> Option<NodeResponse> {
        if node == self.node_id {
            return timeout(time_limit, self.handle_node_request(request)).await;
        }
        let (_pending, response) = self.start_request(node, request);
        timeout(time_limit, response).await?.ok()
    }

    /// Sends a request to all live nodes, and leaves out those that do not respond.
    pub(crate) async fn call_all_nodes(
        self: &Arc<SubjectRouter>,
        request: NodeRequest,
    ) -> Vec<NodeResponse> {
        self.apply_metadata();
        let nodes = Vec::from_iter(
            self.table
                .read()
                .remote_nodes
                .keys()
                .copied()
                .chain([self.node_id]),
        );
        let calls = nodes
            .into_iter()
            .map(|node| self.call_node(node, request.clone(), SPREAD_WAIT));
        join_all(Vec::from_iter(calls))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Sends a request to a node. Returns a guard that forgets the request on drop, and the
    /// receiver of the response.
    fn start_request(
        &self,
        node: i32,
        request: NodeRequest,
    ) -> (PendingRequest<'_>, oneshot::Receiver<NodeResponse>) {
        let id = self.next_id();
        let (sender, receiver) = oneshot::channel();
        self.pending_requests.lock().insert(id, sender);
        self.send_control(node, &Signal::Request(id, request));
        (PendingRequest(self, id), receiver)
    }

    /// Tells all other nodes the version of this node's subscriptions, so that they notice lost
    /// changes. Asks each responsive node whose subscriptions are unknown to resend them.
    pub(crate) fn send_heartbeats(&self) {
        let table = self.table.read();
        for (node, remote_node) in &table.remote_nodes {
            self.send_control(*node, &Signal::Heartbeat(table.version));
            if remote_node.version.is_none() && !remote_node.is_unresponsive {
                self.send_control(*node, &Signal::RequestSnapshot);
            }
        }
    }

    /// Marks each other node as unreachable when the link to it fails. That shows a dead node long
    /// before the cluster fences it.
    pub(crate) async fn watch_links(&self) {
        let link = self.internal_client.router.link();
        let nodes = Vec::from_iter(self.table.read().remote_nodes.keys().copied());
        let watches = nodes.into_iter().map(|node| async move {
            link.disconnected(NodeId(node), TrafficClass::Data).await;
            self.table.write().mark_unreachable(node);
        });
        join_all(Vec::from_iter(watches)).await;
    }

    /// Brings the routing table's other nodes in line with the cluster metadata. Drops the
    /// subscriptions of nodes that were fenced or restarted, and returns their ids. Asks new nodes
    /// for theirs.
    pub(crate) fn reconcile_nodes(&self, table: &mut RoutingTable, image: &Image) -> Vec<i32> {
        let is_lost = |(node, remote_node): &(&i32, &RemoteNode)| {
            image
                .broker(NodeId(**node))
                .is_none_or(|broker| broker.fenced || broker.incarnation != remote_node.incarnation)
        };
        let lost_nodes = Vec::from_iter(
            table
                .remote_nodes
                .iter()
                .filter(is_lost)
                .map(|(node, _)| *node),
        );

        for node in &lost_nodes {
            self.remove_node_interests(table, *node);
            // Clients need a new `INFO` without that node's address.
            if table
                .remote_nodes
                .remove(node)
                .is_some_and(|node| node.address.is_some())
            {
                table
                    .clients
                    .values()
                    .for_each(|client| client.sink.notify(NodeEvent::ClusterChanged));
            }
        }

        for node in image
            .brokers()
            .filter(|broker| !broker.fenced && broker.id.0 != self.node_id)
        {
            table.remote_nodes.entry(node.id.0).or_insert_with(|| {
                self.send_control(node.id.0, &Signal::RequestSnapshot);
                RemoteNode {
                    incarnation: node.incarnation,
                    ..RemoteNode::default()
                }
            });
        }
        lost_nodes
    }

    /// Sends a node a snapshot of this node's subscriptions, with their version and this node's
    /// address for clients.
    fn send_snapshot(&self, table: &RoutingTable, node: i32) {
        self.send_control(
            node,
            &Signal::Snapshot(
                table.version,
                table.local_interests.values().cloned().collect(),
                table.advertised_address.clone(),
            ),
        );
    }

    /// Replaces the interests (subscriptions) of another node, and its address for clients, by the
    /// snapshot that it has sent. Local clients are told of a new address. If `version` is the one
    /// that is known already, the interests stay.
    fn apply_snapshot(
        self: &Arc<SubjectRouter>,
        node: i32,
        version: u64,
        interests: Vec<Arc<Interest>>,
        address: Option<String>,
    ) {
        let mut table = self.table.write();
        let Some(remote_node) = table.remote_nodes.get_mut(&node) else {
            return;
        };
        let previous_version = remote_node.version.replace(version);
        let is_unchanged = previous_version == Some(version);
        remote_node.is_unresponsive = false;
        remote_node.is_unreachable = false;
        if remote_node.address != address {
            remote_node.address = address;
            table
                .clients
                .values()
                .for_each(|client| client.sink.notify(NodeEvent::ClusterChanged));
        }
        if !is_unchanged {
            self.remove_node_interests(&mut table, node);
            for interest in interests {
                self.add_remote_interest(&mut table, node, interest);
            }
            // This comes last, so that a group with members before and after keeps its progress.
            self.apply_group_changes(&mut table);
        }
    }

    /// Applies a message from `node` about its subscriptions, by calling `apply`, if no earlier one
    /// was lost. If one was, this requests a full snapshot from that node instead.
    ///
    /// None was lost if `version` is the last known version plus `increment`, which is 1 for a
    /// change and 0 for a heartbeat.
    fn apply_if_in_sequence(
        self: &Arc<SubjectRouter>,
        node: i32,
        version: u64,
        increment: u64,
        apply: impl FnOnce(&mut RoutingTable),
    ) {
        let mut table = self.table.write();
        let Some(remote_node) = table.remote_nodes.get_mut(&node) else {
            return;
        };
        remote_node.is_unreachable = false;
        let last_version = remote_node.version;
        let was_unresponsive = std::mem::take(&mut remote_node.is_unresponsive);
        let is_in_sequence = last_version.is_some_and(|previous| previous + increment == version);
        remote_node.version = is_in_sequence.then_some(version);
        match remote_node.version {
            Some(_) => {
                apply(&mut table);
                self.apply_group_changes(&mut table);
            }
            // An unresponsive node may have missed the earlier request.
            None if last_version.is_some() || was_unresponsive => {
                self.send_control(node, &Signal::RequestSnapshot);
            }
            // The version was unknown before, so a snapshot has been requested already.
            None => {}
        }
    }

    fn remove_node_interests(&self, table: &mut RoutingTable, node: i32) {
        let ids = table
            .remote_nodes
            .get(&node)
            .map(|remote_node| Vec::from_iter(remote_node.interests.keys().copied()));
        ids.into_iter()
            .flatten()
            .for_each(|id| self.remove_remote_interest(table, node, id));
    }

    /// Adds an interest (a subscription) of another node, so that matching messages are routed
    /// there. With authentication on, it also tracks who owns a reply inbox.
    fn add_remote_interest(&self, table: &mut RoutingTable, node: i32, interest: Arc<Interest>) {
        let id = interest.id;
        let member = Subscriber::Remote(node, interest.clone(), Turns::default());
        self.jetstream
            .watchers
            .on_interest_changed(&interest.filter);
        table.count_group_member(&interest, InterestChange::Added);
        table.subject_tree.insert(
            &interest.filter,
            interest.queue.as_deref(),
            Peer { node, id },
            member,
        );
        if !self.auth().is_auth_disabled() {
            table
                .inbox_owners
                .track_interest(&interest, InterestChange::Added);
        }
        table
            .remote_nodes
            .entry(node)
            .and_modify(|remote_node| drop(remote_node.interests.insert(id, interest)));
    }

    /// Removes an interest (a subscription) of another node, so that its messages are no longer
    /// routed there. Does nothing if it is unknown.
    fn remove_remote_interest(&self, table: &mut RoutingTable, node: i32, id: u64) {
        if let Some(interest) = table
            .remote_nodes
            .get_mut(&node)
            .and_then(|remote_node| remote_node.interests.remove(&id))
        {
            table.subject_tree.remove(
                &interest.filter,
                interest.queue.as_deref(),
                Peer { node, id },
            );
            table
                .inbox_owners
                .track_interest(&interest, InterestChange::Removed);
            table.count_group_member(&interest, InterestChange::Removed);
            self.jetstream
                .watchers
                .on_interest_changed(&interest.filter);
        }
    }
}
