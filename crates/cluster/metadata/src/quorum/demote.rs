//! What the leader does about slow nodes: it demotes them, and makes way if it is one itself.
//!
//! A leader makes way by sending no pings. That needs no disk, and ends its contact in time like any other silence.

use std::sync::Arc;
use std::time::Duration;

use env::clock::sleep;

use super::contact::PING_EVERY;
use super::node::Node;
use super::outliers::{Outliers, Verdict};
use crate::operation::Operation;
use crate::steering::Steer;

/// A leader that steps aside resumes its pings if nobody has replaced it after this time.
const SILENT_FOR: Duration = Duration::from_secs(4);
/// The time until it tries to step aside again. That doubles with each failure, because all nodes lose contact meanwhile.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// The leader's task that demotes slow nodes, and ends demotions. Runs until dropped.
pub(super) async fn demote_outliers(node: Arc<Node>) {
    let mut outliers = Outliers::default();
    loop {
        sleep(PING_EVERY).await;
        if node.contact.is_lost() {
            continue;
        }

        if let Some(Verdict { node: slow, symptom }) =
            outliers.judge(&node.compare(), node.contact.now())
            && node.decide(Operation::Steer(Steer::Demote(slow, symptom))).await.is_ok()
        {
            match symptom {
                Some(cause) => {
                    tracing::warn!(node = %slow, %cause, "this node is much slower than the others, and is demoted");
                }
                None => tracing::info!(node = %slow, "this node is no longer demoted"),
            }
        }
    }
}

/// The leader's task that pauses its pings while it is itself slow, so that the other voters elect a new leader. Runs until
/// dropped.
pub(super) async fn make_way_if_unfit(node: Arc<Node>) {
    let mut pause = TRY_AGAIN_AFTER;
    let is_due = || node.is_unfit_to_lead() && super::pings::has_majority_without(&node, node.id);
    loop {
        sleep(PING_EVERY / 2).await;
        if !is_due() {
            continue;
        }

        tracing::warn!("this node is slow, so it lets another one lead the cluster metadata");
        let began = node.contact.now();
        // A leader with a hung disk can decide nothing, so it stays silent.
        while node.is_hung(node.id)
            || (node.is_unfit_to_lead() && node.contact.now() < began + SILENT_FOR)
        {
            node.sessions.pause_until(node.contact.now() + PING_EVERY);
            sleep(PING_EVERY / 2).await;
        }

        while node.is_unfit_to_lead()
            && !node.is_hung(node.id)
            && node.contact.now() < began + pause
        {
            sleep(PING_EVERY).await;
        }
        if node.contact.now() >= began + pause {
            pause *= 2;
        }
    }
}
