//! Keeps this node a live member of its cluster: requests to be unfenced after it was taken for
//! dead, and hands its partitions over before it stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use metadata::{Image, Operation};
use tokio::sync::Notify;

use replicas::{Node, Replicas};

/// How long other nodes have to take over from a node that stops.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);

/// The time between two attempts to be unfenced.
const UNFENCE_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How often a node looks whether its disks still work.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a removed node keeps serving before it checks whether it has lost its vote.
const REMOVAL_LINGER: Duration = Duration::from_millis(500);

/// The membership of this node in its cluster.
#[derive(Debug)]
pub struct Membership {
    node: Arc<Node>,
    replicas: Arc<Replicas>,
    /// This node is stopping, and fenced on purpose.
    is_stopping: AtomicBool,
    fenced_signal: Notify,
}

impl Membership {
    pub(crate) fn new(replicas: Arc<Replicas>) -> Membership {
        Membership {
            node: replicas.node.clone(),
            replicas,
            is_stopping: Default::default(),
            fenced_signal: Default::default(),
        }
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Wakes [`Membership::run_unfence_loop`] if `image` shows this node as fenced.
    pub(crate) fn notify_if_fenced(&self, image: &Image) {
        if image
            .broker(self.node.id)
            .is_some_and(|broker| broker.fenced)
        {
            self.fenced_signal.notify_one();
        }
    }

    /// Whenever the controller has fenced this node, as after a freeze or a network partition,
    /// requests to be unfenced until that succeeds. A node that is stopping stays fenced. Runs
    /// until the task is aborted.
    pub(crate) async fn run_unfence_loop(self: Arc<Membership>) {
        loop {
            self.fenced_signal.notified().await;
            while !self.is_stopping() {
                let image = self.node.image();
                let Some(broker_epoch) = image
                    .broker(self.node.id)
                    .filter(|broker| broker.fenced)
                    .map(|broker| broker.epoch)
                else {
                    break;
                };

                if !self.node.is_cut_off_from_quorum() {
                    tracing::info!("the cluster counts this node as down; asking to be admitted");
                    let unfence = Operation::UnfenceBroker {
                        node: self.node.id,
                        epoch: broker_epoch,
                    };
                    if let Err(error) = self.node.submit(unfence).await {
                        tracing::warn!(%error, "this node is not admitted to the cluster yet");
                    }
                }
                env::clock::sleep(UNFENCE_RETRY_INTERVAL).await;
            }
        }
    }

    /// Returns when every log directory has failed and other nodes can take over. The node should
    /// stop then: as a leader it rejects all writes, and as a follower it holds them up. A node
    /// that is alone stays, because its records can still be read.
    pub async fn wait_until_disks_failed(&self) {
        while self.node.quorum.is_alone()
            || self
                .replicas
                .log_dirs
                .dirs()
                .any(|dir| dir.fatal_error().is_none())
        {
            env::clock::sleep(DISK_CHECK_INTERVAL).await;
        }
    }

    /// Returns when going on could lose or falsify records, with the reason. The node has to stop.
    pub async fn wait_until_halted(&self) -> String {
        self.node.quorum.halted().await.to_string()
    }

    /// Whether the cluster goes on without this node.
    pub(crate) fn is_removed(&self) -> bool {
        let image = self.node.image();
        image.broker(self.node.id).is_none() && image.brokers().next().is_some()
    }

    /// Returns when an operator has removed this node from a cluster that goes on without it, and
    /// the quorum no longer needs its vote or cannot be reached.
    pub async fn wait_until_removed(&self) {
        let mut metadata_version = self.node.applied_version.subscribe();

        // The sender lives as long as `self`.
        let _ = metadata_version
            .wait_for(|_| self.is_removed())
            .await
            .map(drop);
        loop {
            // The request that removed it may still wait for its response here.
            env::clock::sleep(REMOVAL_LINGER).await;
            if self.node.is_cut_off_from_quorum()
                || self
                    .node
                    .quorum_status()
                    .voters
                    .iter()
                    .all(|voter| voter.node != self.node.id)
            {
                return;
            }
        }
    }

    /// Performs a controlled shutdown: hands the partitions that this node leads to other nodes,
    /// before it stops. It still serves clients meanwhile. Gives up with a warning after
    /// `HAND_OVER_TIMEOUT`.
    #[env::boxed]
    pub async fn hand_over_leadership(&self) {
        self.is_stopping.store(true, Ordering::Release);
        let image = self.node.image();
        if self.node.quorum.is_alone() {
            return;
        }
        let Some(broker) = image.broker(self.node.id) else {
            return;
        };

        let hand_over = Operation::ControlledShutdown {
            node: self.node.id,
            epoch: broker.epoch,
        };
        match env::clock::timeout(HAND_OVER_TIMEOUT, self.node.submit(hand_over)).await {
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
