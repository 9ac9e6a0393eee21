//! Keeps this node a live member of its cluster: asks to be unfenced after it was taken for dead, and hands its partitions over before
//! it stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use metadata::{Image, Operation};
use tokio::sync::Notify;

use replicas::{Node, Replicas};

/// How long other nodes have to take over from a node that stops.
const HAND_OVER_WAIT: Duration = Duration::from_secs(3);

/// The time between two attempts to be admitted again.
const READMISSION_EVERY: Duration = Duration::from_millis(200);

/// How often a node looks whether its disks still work.
const DISKS_CHECKED_EVERY: Duration = Duration::from_secs(1);

/// How long a removed node keeps serving before it checks whether it has lost its vote.
const REMOVAL_ANSWERED_AFTER: Duration = Duration::from_millis(500);

/// The membership of this node in its cluster.
#[derive(Debug)]
pub struct Membership {
    node: Arc<Node>,
    replicas: Arc<Replicas>,
    /// This node is stopping, and fenced on purpose.
    leaving: AtomicBool,
    fenced: Notify,
}

impl Membership {
    pub(crate) fn new(replicas: Arc<Replicas>) -> Membership {
        Membership {
            node: replicas.node.clone(),
            replicas,
            leaving: Default::default(),
            fenced: Default::default(),
        }
    }

    fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Acquire)
    }

    /// Wakes [`Membership::stay_admitted`] if `image` shows this node as fenced.
    pub(crate) fn watch_membership(&self, image: &Image) {
        if image.broker(self.node.id).is_some_and(|broker| broker.fenced) {
            self.fenced.notify_one();
        }
    }

    /// Asks the cluster to admit this node again after a freeze or a network cut, when the cluster took it for
    /// dead.
    pub(crate) async fn stay_admitted(self: Arc<Membership>) {
        loop {
            self.fenced.notified().await;
            while !self.is_leaving() {
                let image = self.node.image();
                let Some(epoch) = image
                    .broker(self.node.id)
                    .filter(|broker| broker.fenced)
                    .map(|broker| broker.epoch)
                else {
                    break;
                };

                if !self.node.is_cut_off() {
                    tracing::info!("the cluster counts this node as down; asking to be admitted");
                    let admission = Operation::UnfenceBroker { node: self.node.id, epoch };
                    if let Err(error) = self.node.submit(admission).await {
                        tracing::warn!(%error, "this node is not admitted to the cluster yet");
                    }
                }
                env::clock::sleep(READMISSION_EVERY).await;
            }
        }
    }

    /// Returns when every log directory has failed and other nodes can take over. The node should stop then:
    /// as a leader it refuses all writes, and as a follower it holds them up. A node that is alone stays, because
    /// its records can still be read.
    pub async fn disks_failed(&self) {
        while self.node.quorum.is_alone()
            || self.replicas.log_dirs.dirs().any(|dir| dir.fenced().is_none())
        {
            env::clock::sleep(DISKS_CHECKED_EVERY).await;
        }
    }

    /// Returns when going on could lose or falsify records, with the reason. The node has to stop.
    pub async fn halted(&self) -> String {
        self.node.quorum.halted().await.to_string()
    }

    /// Whether the cluster goes on without this node.
    pub(crate) fn is_removed(&self) -> bool {
        let image = self.node.image();
        image.broker(self.node.id).is_none() && image.brokers().next().is_some()
    }

    /// Returns when a person has removed this node from a cluster that goes on without it.
    pub async fn removed(&self) {
        let mut applied = self.node.applied.subscribe();

        // The sender lives as long as `self`.
        let _ = applied.wait_for(|_| self.is_removed()).await.map(drop);
        loop {
            // The request that removed it may still wait for its answer here.
            env::clock::sleep(REMOVAL_ANSWERED_AFTER).await;
            if self.node.is_cut_off()
                || self.node.quorum_status().voters.iter().all(|voter| voter.node != self.node.id)
            {
                return;
            }
        }
    }

    /// Hands the partitions that this node leads to other nodes, before it stops. It still serves clients
    /// meanwhile.
    #[env::boxed]
    pub async fn hand_over(&self) {
        self.leaving.store(true, Ordering::Release);
        let image = self.node.image();
        if self.node.quorum.is_alone() {
            return;
        }
        let Some(registered) = image.broker(self.node.id) else { return };

        let leave = Operation::HandOver { node: self.node.id, epoch: registered.epoch };
        match env::clock::timeout(HAND_OVER_WAIT, self.node.submit(leave)).await {
            Some(Ok(_)) => {}
            Some(Err(error)) => tracing::warn!(%error, "other nodes could not take over in time"),
            None => {
                tracing::warn!(
                    "no other node took over in time, perhaps because they stop as well"
                );
            }
        }
    }
}
