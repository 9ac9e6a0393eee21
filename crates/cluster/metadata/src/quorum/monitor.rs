//! Measures this node's latencies, and exchanges them with each voter. So a new leader knows them from the start.
//!
//! Nothing here needs a disk. A node that is alone has no timer.

use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use env::clock::sleep;

use super::messages::{Message, Reply};
use super::node::Node;
use super::outliers::{Comparison, Report};
use super::readings::REPORT_VALID_FOR;
use crate::ids::NodeId;
use crate::latencies::Latencies;
use crate::steering::Service;

/// The average time between two reports.
const REPORT_EVERY: Duration = Duration::from_millis(400);

impl Node {
    /// The latencies of a node: measured if it is this one, and otherwise from its last report. `None` without a recent report.
    pub(super) fn latencies_of(&self, node: NodeId) -> Option<Latencies> {
        let now = self.contact.now();
        if node == self.id {
            return Some(self.readings.own(now));
        }
        self.readings.of_other(node, now)
    }

    /// Returns once another node is or was a member.
    pub(super) async fn until_in_cluster(&self) {
        while self.alone.load(std::sync::atomic::Ordering::Acquire) {
            self.published.replayed(self.published.image().version() + 1).await;
        }
    }

    /// Whether a node says that one of its disks hangs.
    pub(super) fn reports_stall(&self, node: NodeId) -> bool {
        self.latencies_of(node).is_some_and(|it| it.is_hung(*self.readings.limits.lock()))
    }

    /// See [`Comparison::is_hung`].
    pub(super) fn is_hung(&self, node: NodeId) -> bool {
        self.reports_stall(node) && self.compare().is_hung(node)
    }

    /// Whether another voter should lead the quorum.
    pub(super) fn is_unfit_to_lead(&self) -> bool {
        self.is_hung(self.id) || self.published.image().demotion(self.id).is_some()
    }

    /// Collects the latencies and the state of all nodes, to compare them.
    pub(super) fn compare(&self) -> Comparison {
        let image = self.published.image();
        // The image of a starting node may lack members.
        let reports = self.others().into_iter().chain([self.id]).map(|node| Report {
            node,
            rack: image.broker(node).and_then(|broker| broker.rack.clone()),
            is_voter: self.is_voter(node),
            is_serving: image.is_alive(node)
                && image.service(node) == Service::Serving
                && image.ailing(node).is_empty(),
            is_demoted: image.demotion(node).is_some(),
            latencies: self.latencies_of(node),
        });
        let reports = reports.filter(|it| it.is_voter || image.broker(it.node).is_some());
        Comparison { reports: reports.collect(), limits: *self.readings.limits.lock() }
    }
}

/// Exchanges latencies with each voter periodically, and measures how late the timer fires. Runs until dropped.
pub(super) async fn run(node: Arc<Node>) {
    let mut exchanges = JoinSet::supervised(&node.env.supervisor);
    let mut asked = Vec::new();
    loop {
        node.until_in_cluster().await;

        while let Some(Ok(voter)) = exchanges.try_join_next() {
            asked.retain(|other| *other != voter);
        }
        for voter in node.others().into_iter().filter(|other| node.is_voter(*other)) {
            if !asked.contains(&voter) {
                asked.push(voter);
                exchanges.spawn(exchange(node.clone(), voter));
            }
        }

        // With less jitter, the timer could keep step with a CPU quota.
        let pause = REPORT_EVERY / 2 + node.jitter(REPORT_EVERY);
        let due = node.contact.now() + pause;
        sleep(pause).await;
        let now = node.contact.now();
        node.readings.timer.end(now.saturating_sub(due), now);
    }
}

/// Exchanges latencies with `voter`, records the round trip, and returns `voter`. A missing answer is not recorded: the voter may
/// be down, which says nothing about this node.
async fn exchange(node: Arc<Node>, voter: NodeId) -> NodeId {
    let sent = node.contact.now();
    let message = Message::Latencies(node.readings.own(sent));
    if let Ok(Reply::Latencies(theirs)) = node.peers.ask(voter, message, REPORT_VALID_FOR).await {
        let now = node.contact.now();
        node.readings.heard(voter, theirs, now);
        node.readings
            .round_trips
            .lock()
            .entry(voter)
            .or_default()
            .end(now.saturating_sub(sent), now);
    }
    voter
}
