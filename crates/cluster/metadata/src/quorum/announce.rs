//! A new coordinator announces its version of the metadata, so that the old coordinator stops
//! answering first.
//!
//! The old coordinator's node may store the change of leader late, if its disk is slow or full. So
//! each node notes an announced version in memory, and its coordinators answer no read until it has
//! that version.
//!
//! Pings carry a version too. So after [`SESSION_TIMEOUT`], a node that missed the announcement has
//! either heard of the version, or has lost its [contact](super::contact).

use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use env::clock::{sleep, timeout};

use super::contact::SESSION_TIMEOUT;
use super::messages::Message;
use super::node::Node;
use super::peers::PeerError;
use super::{BoxFuture, Quorum};
use crate::ids::NodeId;
use crate::image::Image;

/// How long a node waits before it repeats a failed announcement.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

impl Quorum {
    /// Tells all live nodes this node's metadata version. A node that becomes a coordinator calls
    /// this first. The old coordinator's node then serves no reads until it has that version, and
    /// so knows of the change.
    ///
    /// Returns when each node has responded, or after the session timeout. By then a silent node
    /// knows that it has lost contact with the quorum.
    pub fn announce_version(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let node = &self.inner.node;
            let image = self.image();

            let mut requests = JoinSet::new();
            for other in node
                .other_nodes()
                .into_iter()
                .filter(|other| image.is_alive(*other))
            {
                requests.spawn(announce(node.clone(), other, image.version()));
            }
            // A node that was unregistered while it ran gets no announcement, so wait out its
            // session timeout.
            if let Some(elapsed) = node
                .removals
                .elapsed()
                .filter(|elapsed| *elapsed < SESSION_TIMEOUT)
            {
                requests.spawn(sleep(SESSION_TIMEOUT.saturating_sub(elapsed)));
            }
            let all_done = async { while requests.join_next().await.is_some() {} };
            let _ = timeout(SESSION_TIMEOUT, all_done).await;
        })
    }

    /// The newest image, unless this node has heard of a change that it lacks.
    #[must_use]
    pub fn current_image(&self) -> Option<Arc<Image>> {
        let node = &self.inner.node;
        drop(node.announcements.shutdown_lock.try_read().ok()?);
        let announced = node.announcements.newest_version(node.contact.now());
        Some(self.image()).filter(|image| image.version() >= announced)
    }

    /// Waits until this node has replayed every metadata version that other nodes have announced,
    /// and returns the newest image.
    pub async fn announced_image(&self) -> Arc<Image> {
        let node = &self.inner.node;
        // Wait for a controlled shutdown in progress, during which this node gets no announcements.
        drop(node.announcements.shutdown_lock.read().await);
        node.published
            .wait_for_version(node.announcements.newest_version(node.contact.now()))
            .await;
        self.image()
    }
}

/// Sends a metadata `version` to the node `other`, and retries until it has responded or its
/// process has ended.
async fn announce(node: Arc<Node>, other: NodeId, version: u64) {
    loop {
        let message = Message::Announce { version };
        match node.peers.call(other, message, SESSION_TIMEOUT).await {
            Ok(_) | Err(PeerError::NoListener(_)) => return,
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}
