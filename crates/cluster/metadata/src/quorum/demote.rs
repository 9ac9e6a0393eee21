//! What the leader does about slow nodes: it demotes them, and makes way if it is one itself.
//!
//! A leader makes way by sending no pings. That needs no disk, and ends its contact in time like
//! any other silence.

use std::sync::Arc;
use std::time::Duration;

use env::clock::sleep;

use super::contact::PING_INTERVAL;
use super::node::Node;
use super::outliers::{DemotionChange, OutlierDetector};
use crate::operation::Operation;
use crate::placement_control::PlacementCommand;

/// A leader that steps aside resumes its pings if nobody has replaced it after this time.
const STEP_DOWN_DURATION: Duration = Duration::from_secs(4);
/// The time until it tries to step aside again. That doubles with each failure, because all nodes
/// lose contact meanwhile.
const STEP_DOWN_BACKOFF: Duration = Duration::from_secs(60);

/// The quorum leader's task that demotes nodes that are much slower than the others, so that they
/// lose their leaderships, and ends demotions. Runs until dropped.
pub(super) async fn demote_outliers(node: Arc<Node>) {
    let mut outliers = OutlierDetector::default();
    loop {
        sleep(PING_INTERVAL).await;
        // Without a majority, this node may be the one that is cut off.
        if node.contact.is_lost() {
            continue;
        }

        if let Some(DemotionChange {
            node: slow_node,
            symptom,
        }) = outliers.next_demotion_change(&node.compare_latencies(), node.contact.now())
            && node
                .submit_as_leader(Operation::ManagePlacement(PlacementCommand::Demote(
                    slow_node, symptom,
                )))
                .await
                .is_ok()
        {
            match symptom {
                Some(cause) => {
                    tracing::warn!(node = %slow_node, %cause, "this node is much slower than the others, and is demoted");
                }
                None => tracing::info!(node = %slow_node, "this node is no longer demoted"),
            }
        }
    }
}

/// The quorum leader's task that gives up the leadership while this node is slow or its disk hangs.
/// It pauses its heartbeats, so that the other voters elect a new leader. Runs until dropped, which
/// happens when they have.
pub(super) async fn step_down_if_slow(node: Arc<Node>) {
    let mut backoff = STEP_DOWN_BACKOFF;
    let should_step_down =
        || node.is_unfit_to_lead() && super::pings::has_majority_without(&node, node.id);
    loop {
        sleep(PING_INTERVAL / 2).await;
        if !should_step_down() {
            continue;
        }

        tracing::warn!("this node is slow, so it lets another one lead the cluster metadata");
        let started_at = node.contact.now();
        // A leader with a hung disk can decide nothing, so it stays silent.
        while node.is_hung(node.id)
            || (node.is_unfit_to_lead() && node.contact.now() < started_at + STEP_DOWN_DURATION)
        {
            node.sessions
                .pause_until(node.contact.now() + PING_INTERVAL);
            sleep(PING_INTERVAL / 2).await;
        }

        // Nobody has taken over. Back off, because all nodes lose contact during each attempt.
        while node.is_unfit_to_lead()
            && !node.is_hung(node.id)
            && node.contact.now() < started_at + backoff
        {
            sleep(PING_INTERVAL).await;
        }
        if node.contact.now() >= started_at + backoff {
            backoff *= 2;
        }
    }
}
