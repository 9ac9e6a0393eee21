//! Measures this node's latencies, and exchanges them with each voter. So a new leader knows them
//! from the start.
//!
//! Nothing here needs a disk. A node that is alone has no timer.

use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use env::clock::sleep;

use super::latency_stats::REPORT_TTL;
use super::messages::{Message, Reply};
use super::node::Node;
use super::outliers::{LatencyComparison, NodeReport};
use crate::ids::NodeId;
use crate::latencies::Latencies;
use crate::placement_control::ServiceState;

/// The average time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(400);

impl Node {
    /// The latencies of a node: measured if it is this one, and otherwise from its last report.
    /// `None` without a recent report.
    pub(super) fn latencies_of(&self, node: NodeId) -> Option<Latencies> {
        let now = self.contact.now();
        if node == self.id {
            return Some(self.local_latencies(now));
        }
        self.latencies.of_peer(node, now)
    }

    /// The latencies that this node reports.
    pub(super) fn local_latencies(&self, now: Duration) -> Latencies {
        let mut latencies = self.latencies.local(now);
        if let Some((_, round_trip)) = self.slow_link(now) {
            latencies.round_trip = round_trip;
        }
        latencies
    }

    /// The other end and the round trip of a slow link for which this node gives way. An observer
    /// gives way to a voter, and a voter to one with a lower id. A demoted node needs no more room.
    pub(super) fn slow_link(&self, now: Duration) -> Option<(NodeId, Duration)> {
        let outranks = |voter: NodeId| {
            (voter < self.id || !self.is_voter(self.id))
                && self.published.image().demotion(voter).is_none()
        };
        self.latencies.slow_link(outranks, now)
    }

    /// Returns once another node is or was a member.
    pub(super) async fn until_in_cluster(&self) {
        while self.is_alone.load(std::sync::atomic::Ordering::Acquire) {
            self.published
                .wait_for_version(self.published.image().version() + 1)
                .await;
        }
    }

    /// Whether a node says that one of its disks hangs.
    pub(super) fn reports_hung_disk(&self, node: NodeId) -> bool {
        self.latencies_of(node)
            .is_some_and(|latencies| latencies.is_hung(*self.latencies.limits.lock()))
    }

    /// Whether a disk of `node` hangs, while those of a majority of the voters work.
    pub(super) fn is_hung(&self, node: NodeId) -> bool {
        self.reports_hung_disk(node) && self.compare_latencies().is_hung(node)
    }

    /// Whether another voter should lead the quorum.
    pub(super) fn is_unfit_to_lead(&self) -> bool {
        self.is_hung(self.id) || self.published.image().demotion(self.id).is_some()
    }

    /// Collects the latencies and the state of all voters and registered brokers, so that slow ones
    /// can be found by comparison.
    pub(super) fn compare_latencies(&self) -> LatencyComparison {
        let image = self.published.image();
        // The image of a starting node may lack members.
        let reports = self
            .other_nodes()
            .into_iter()
            .chain([self.id])
            .map(|node| NodeReport {
                node,
                rack: image.broker(node).and_then(|broker| broker.rack.clone()),
                is_voter: self.is_voter(node),
                is_serving: image.is_alive(node)
                    && image.service_state(node) == ServiceState::Serving
                    && image.unwritable_directories(node).is_empty(),
                is_demoted: image.demotion(node).is_some(),
                latencies: self.latencies_of(node),
            });
        let reports =
            reports.filter(|report| report.is_voter || image.broker(report.node).is_some());
        LatencyComparison {
            reports: reports.collect(),
            limits: *self.latencies.limits.lock(),
        }
    }
}

/// Exchanges latency reports with each voter periodically, so that any quorum leader can find slow
/// nodes. Also measures how late the timer fires, which shows a lack of CPU time. Runs until
/// dropped.
pub(super) async fn run(node: Arc<Node>) {
    let mut exchanges = JoinSet::supervised(&node.env.supervisor);
    let mut in_flight = Vec::new();
    loop {
        node.until_in_cluster().await;

        while let Some(Ok(voter)) = exchanges.try_join_next() {
            in_flight.retain(|other| *other != voter);
        }
        for voter in node
            .other_nodes()
            .into_iter()
            .filter(|other| node.is_voter(*other))
        {
            if !in_flight.contains(&voter) {
                in_flight.push(voter);
                exchanges.spawn(exchange_latencies(node.clone(), voter));
            }
        }

        // The pause is random, because a regular timer could keep step with a CPU quota and never
        // be late.
        let pause = REPORT_INTERVAL / 2 + node.jitter(REPORT_INTERVAL);
        let due = node.contact.now() + pause;
        sleep(pause).await;
        let now = node.contact.now();
        node.latencies.timer.end(now.saturating_sub(due), now);
    }
}

/// Exchanges latency reports with `voter`, and records the round trip. Returns `voter`, so that the
/// caller knows which exchange has ended.
///
/// A missing response is not recorded: the voter may be down, which says nothing about this node.
async fn exchange_latencies(node: Arc<Node>, voter: NodeId) -> NodeId {
    let sent_at = node.contact.now();
    let message = Message::Latencies(node.local_latencies(sent_at));
    if let Ok(Reply::Latencies(peer_latencies)) = node.peers.call(voter, message, REPORT_TTL).await
    {
        let now = node.contact.now();
        node.latencies.record_report(voter, peer_latencies, now);
        node.latencies
            .round_trips
            .lock()
            .entry(voter)
            .or_default()
            .end(now.saturating_sub(sent_at), now);
    }
    voter
}
