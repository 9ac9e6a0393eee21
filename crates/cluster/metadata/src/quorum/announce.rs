//! A new coordinator announces its version of the metadata, so that the old coordinator stops answering first.
//!
//! The old coordinator's node may store the change of leader late, if its disk is slow or full. So each node notes an announced
//! version in memory, and its coordinators answer no read until it has that version.
//!
//! Pings carry a version too. So after [`SESSION_SILENCE`], a node that missed the announcement has either heard of the version, or
//! has lost its [contact](super::contact).

use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use env::clock::{sleep, timeout};

use super::contact::SESSION_SILENCE;
use super::messages::Message;
use super::node::Node;
use super::peers::AskError;
use super::{BoxFuture, Quorum};
use crate::ids::NodeId;
use crate::image::Image;

/// How long a node waits before it repeats a failed announcement.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

impl Quorum {
    /// Returns when each other node has heard of this node's version of the metadata, or is cut off. That takes a round trip, or
    /// 1.5 s if a node that is not fenced does not answer.
    pub fn announce_version(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let node = &self.inner.node;
            let image = self.image();

            let mut notices = JoinSet::new();
            for other in node.others().into_iter().filter(|other| image.is_alive(*other)) {
                notices.spawn(announce(node.clone(), other, image.version()));
            }
            // A node that was removed while it ran gets no announcement, and has to lose its contact.
            if let Some(elapsed) = node.removals.elapsed().filter(|it| *it < SESSION_SILENCE) {
                notices.spawn(sleep(SESSION_SILENCE.saturating_sub(elapsed)));
            }
            let all = async { while notices.join_next().await.is_some() {} };
            let _ = timeout(SESSION_SILENCE, all).await;
        })
    }

    /// The newest image, unless this node has heard of a change that it lacks.
    #[must_use]
    pub fn current_image(&self) -> Option<Arc<Image>> {
        let node = &self.inner.node;
        drop(node.announcements.own_fence.try_read().ok()?);
        let announced = node.announcements.newest(node.contact.now());
        Some(self.image()).filter(|image| image.version() >= announced)
    }

    /// Returns the newest image, once it has all changes that this node has heard of.
    pub async fn announced_image(&self) -> Arc<Image> {
        let node = &self.inner.node;
        drop(node.announcements.own_fence.read().await);
        node.published.replayed(node.announcements.newest(node.contact.now())).await;
        self.image()
    }
}

/// Repeats an announcement until `other` has it, or its process has ended.
async fn announce(node: Arc<Node>, other: NodeId, version: u64) {
    loop {
        let message = Message::Announce { version };
        match node.peers.ask(other, message, SESSION_SILENCE).await {
            Ok(_) | Err(AskError::Absent(_)) => return,
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}
