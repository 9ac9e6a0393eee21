//! Lets a node take over a role from a node that is not fenced, so that the two never answer at the same time.
//!
//! The old owner may store the change much later than the new one, if its disk is slow or full. So the new owner first *announces*
//! its version of the metadata to the other nodes, which only note that in memory. A node that has heard of a version waits for it
//! before it answers from its own state.
//!
//! Pings carry a version too. So after [`SESSION_SILENCE`], a node that missed the announcement has either heard of the version, or
//! has lost its [contact](super::contact).

use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use env::clock::{sleep, timeout};
use parking_lot::Mutex;

use super::contact::SESSION_SILENCE;
use super::messages::Message;
use super::node::Node;
use super::peers::{AskError, Lane};
use super::{BoxFuture, Quorum};
use crate::ids::NodeId;
use crate::image::Image;
use crate::level::Level;

/// The pause before an announcement that failed is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The changes that this node knows to be on their way to it.
#[derive(Debug, Default)]
pub(super) struct Announcements {
    /// The versions that it has lately heard of, and did not have then. They expire, because a ping can name an entry that a
    /// later leader discards. A version that still matters is in the next ping.
    versions: Mutex<Vec<Announced>>,
    /// Locked for writing while the node has itself fenced. No announcement goes to a fenced node, although this one has contact.
    pub(super) own_fence: tokio::sync::RwLock<()>,
}

#[derive(Debug)]
struct Announced {
    version: u64,
    expires: Duration,
}

impl Node {
    /// Notes that another node has this version of the metadata.
    pub(super) fn note_version(&self, version: u64) {
        let now = self.contact.now();
        let own = self.published.image().version();
        let mut announced = self.announcements.versions.lock();
        announced.retain(|it| it.version > own && it.expires > now);
        if version > own {
            announced.push(Announced { version, expires: now + SESSION_SILENCE });
        }
    }

    /// The newest version that this node has lately heard of, if it did not have it then.
    fn announced_version(&self) -> Option<u64> {
        let announced = self.announcements.versions.lock();
        announced.iter().filter(|it| it.expires > self.contact.now()).map(|it| it.version).max()
    }
}

impl Quorum {
    /// Returns when each other node has heard of this node's version of the metadata, or is cut off. That takes a round trip, or
    /// 1.5 s if a node that is not fenced does not answer.
    pub fn announce_version(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let node = &self.inner.node;
            let image = self.image();
            // Earlier releases do not know the message.
            if !image.knows(Level::STREAMS) {
                return;
            }

            let mut notices = JoinSet::new();
            for other in node.others().into_iter().filter(|other| image.is_alive(*other)) {
                notices.spawn(announce(node.clone(), other, image.version()));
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
        let announced = node.announced_version().unwrap_or(0);
        Some(self.image()).filter(|image| image.version() >= announced)
    }

    /// Returns the newest image, once it has all changes that this node has heard of.
    pub async fn announced_image(&self) -> Arc<Image> {
        let node = &self.inner.node;
        drop(node.announcements.own_fence.read().await);
        if let Some(version) = node.announced_version() {
            node.published.replayed(version).await;
        }
        self.image()
    }
}

/// Repeats an announcement until `other` has it, or its process has ended.
async fn announce(node: Arc<Node>, other: NodeId, version: u64) {
    loop {
        let message = Message::Announce { version };
        match node.peers.ask(other, Lane::Pulse, message, SESSION_SILENCE).await {
            Ok(_) | Err(AskError::Absent(_)) => return,
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}
